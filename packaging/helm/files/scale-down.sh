#!/bin/sh
# Removes the members from ordinal $REPLICAS on, while their pods still run.
set -eu
export HSTORE_HOST="https://$NAME-0.$DOMAIN:2379"
export HSTORE_CACERT=/tls/ca.pem HSTORE_CERT=/tls/admin.pem HSTORE_KEY=/tls/admin.pem

members=$(hstore-cli member list --output json)
ordinals=$(echo "$members" | grep -o "[0-9]*\.$DOMAIN:" | cut -d. -f1 | sort -nru)
for surplus in $ordinals; do
  [ "$surplus" -ge "$REPLICAS" ] || break
  for kept in $(seq 0 $((REPLICAS - 1))); do
    timeout 10 wget -qO/dev/null "http://$NAME-$kept.$DOMAIN:2381/readyz" || {
      echo "error: $NAME-$kept is not ready; repair it before you scale down"
      exit 1
    }
  done
  hstore-server remove --yes --host "$HSTORE_HOST" "$NAME-$surplus.$DOMAIN:2379"
done
