#!/bin/sh
# Runs once in each new pod, before the node starts.
set -eu
trap 'exit 1' TERM

pause() {
  [ "$1" = "${reason:-}" ] || echo "waiting: $1"
  reason=$1
  sleep 1
}

while :; do
  if [ -e /etc/cluster/maintenance ]; then
    pause "to end the maintenance, delete the ConfigMap ${HSTORE_NAME%-*}-maintenance"
  elif [ -e /etc/cluster/managed ] && [ "${HSTORE_NAME##*-}" -ge "$(cat /etc/cluster/replicas)" ]; then
    pause "the disruption budget does not cover this pod; scale with helm upgrade --set replicas=N"
  else
    break
  fi
done

# Scaling down keeps the volume, but a removed member can only return empty.
if [ -e data/tls/REMOVED ]; then
  echo "this member was removed; moving its files to $PWD/removed"
  rm -rf removed
  mv data removed
fi
