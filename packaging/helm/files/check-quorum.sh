#!/bin/sh
# Fails if a rolling restart would cost the quorum. The restart begins with the last pod, and does
# not wait for earlier ones that are down.
set -eu

fetch() { timeout 7 wget -qO- "http://$NAME-$1.$DOMAIN:2381/$2" 2>/dev/null; }

ready=0 voters=9 ordinal=0 down='' skipped=''
while [ "$ordinal" -lt "$voters" ]; do
  if fetch "$ordinal" readyz >/dev/null && metrics=$(fetch "$ordinal" metrics); then
    voters=$(echo "$metrics" | sed -n 's/^hstore_voters //p')
    ready=$((ready + 1)) skipped=$down
  else
    down=$NAME-$ordinal
  fi
  ordinal=$((ordinal + 1))
done
echo "ready pods: $ready"
if [ -n "$skipped" ] && [ "$ready" -eq $((voters / 2 + 1)) ]; then
  echo "error: $skipped is not ready, so a restart would stop the cluster; repair it, or accept that with --no-hooks"
  exit 1
fi
