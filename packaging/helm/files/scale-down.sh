#!/bin/sh
# Removes the voters from ordinal $REPLICAS on and the read replicas from $READ_REPLICAS on, while
# their pods still run.
set -eu

has_final_size() {
  timeout 10 wget -qO/dev/null "http://$NAME-0.$DOMAIN:2381/readyz" &&
    [ "$(timeout 10 wget -qO- "http://$NAME-0.$DOMAIN:2381/metrics" | grep -cxE "hstore_(voters $REPLICAS|learners $READ_REPLICAS)")" -eq 2 ]
}

# A rollback to another secret has no credentials, and needs none unless it changes the size.
if ! log_in; then
  has_final_size || exit 1
  echo "the cluster has no surplus members"
  exit 0
fi

members=$(hstore-cli member list --output json)

# ordinals STATEFULSET DOMAIN: prints the ordinals of its members, highest first.
ordinals() {
  echo "$members" | tr , '\n' | sed -n "s/.*\"client_address\": *\"$1-\([0-9]\+\)\.$2:2379\".*/\1/p" | sort -nru
}

# The image has no JSON parser. The node that responded is a member, so the pattern must find it.
ordinals "$NAME" "$DOMAIN" | grep -qx 0 || {
  echo "error: cannot parse the address of $NAME-0 in the member list; remove the surplus members yourself, and add --no-hooks"
  echo "$members"
  exit 1
}

for surplus in $(ordinals "$NAME" "$DOMAIN"); do
  [ "$surplus" -ge "$REPLICAS" ] || break
  for kept in $(seq 0 $((REPLICAS - 1))); do
    timeout 10 wget -qO/dev/null "http://$NAME-$kept.$DOMAIN:2381/readyz" || {
      echo "error: $NAME-$kept is not ready; repair it before you scale down"
      exit 1
    }
  done
  hstore-server remove --yes --host "$HSTORE_HOST" "$NAME-$surplus.$DOMAIN:2379"
done
for surplus in $(ordinals "$NAME-read" "$READ_DOMAIN"); do
  [ "$surplus" -ge "$READ_REPLICAS" ] || break
  hstore-server remove --yes --host "$HSTORE_HOST" "$NAME-read-$surplus.$READ_DOMAIN:2379"
done
