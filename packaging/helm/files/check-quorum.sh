#!/bin/sh
# Fails if a rolling restart would cost the quorum. The restart begins with the last pod, and does
# not wait for earlier ones that are down.
set -eu

# The job for the users would fail with this image, after the pods have restarted.
[ -z "${JOBS_ENROLL:-}" ] || hstore-server enroll --help >/dev/null 2>&1 || {
  echo "error: the image is older than the chart; set image to the chart's version, or use helm rollback"
  exit 1
}

fetch() { timeout 7 wget -qO- "http://$NAME-$1.$DOMAIN:2381/$2" 2>/dev/null; }

may_stop() {
  if fetch "$1" 'readyz/may_stop?exclude=may_stop' >/dev/null; then
    fetch "$1" readyz/may_stop >/dev/null
  else
    # The pod runs a release without this check.
    [ "$ready" -ne $((voters / 2 + 1)) ]
  fi
}

ready=0 voters=9 ordinal=0 last=0 down='' skipped=''
while [ "$ordinal" -lt "$voters" ]; do
  if fetch "$ordinal" readyz >/dev/null; then
    voters=$(fetch "$ordinal" metrics | sed -n 's/^hstore_voters //p')
    [ "$voters" -ge 1 ] 2>/dev/null || {
      echo "error: cannot parse hstore_voters in the metrics of $NAME-$ordinal; check the quorum yourself, and add --no-hooks"
      exit 1
    }
    ready=$((ready + 1)) last=$ordinal skipped=$down
  else
    down=$NAME-$ordinal
  fi
  ordinal=$((ordinal + 1))
done
echo "ready pods: $ready"
# A restart always interrupts fewer than three voters. Last pods that are down are replaced first.
if [ -z "$skipped" ] && { [ "$voters" -lt 3 ] || [ -n "$down" ]; }; then
  exit 0
fi
if ! may_stop "$last"; then
  echo "error: ${skipped:-a member} is not ready, so a restart would stop the cluster; repair it, or accept that with --no-hooks"
  exit 1
fi
