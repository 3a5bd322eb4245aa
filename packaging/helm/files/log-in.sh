#!/bin/sh
# Precedes the script of a job that acts as an administrator, unless the cluster has its own CA.
# It tries two passwords, so that an upgrade can change either of them.
set -eu

log_in() {
  [ -e "$2" ] && HSTORE_PASSWORD=$(cat "$2") && export HSTORE_USER="$1" HSTORE_PASSWORD && hstore-cli user list >/dev/null
}

enabled=$(hstore-cli auth status --output raw)
[ "$enabled" = false ] || log_in hstore-chart /etc/hstore/secret || log_in root /etc/passwords/root || {
  echo "error: cannot log in; put root's current password in the Secret of auth.users.root"
  exit 1
}
