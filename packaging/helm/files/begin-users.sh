#!/bin/sh
# Begins the job that applies the users. It waits for the cluster, and closes it before anything else can fail.
set -eu
trap 'exit 1' TERM

# Helm leaves the job of a failed upgrade behind. The file can lag for a minute.
is_current() { [ "$(cat /etc/passwords/.job 2>/dev/null)" = "${JOB:?}" ]; }
outdated=0
until enabled=$(hstore-cli auth status --output raw) && is_current; do
  is_current || [ $((outdated += 1)) -lt 90 ] || exit 0
  sleep 1
done

for user in ${PASSWORD_USERS?}; do
  [ -e "/etc/passwords/$user" ] || echo "error: the Secret or the key in auth.users.$user.passwordSecret does not exist"
done
if [ "$enabled" = false ]; then
  if [ ! -d /volume ]; then
    hstore-cli user add root </etc/passwords/root || hstore-cli user password root </etc/passwords/root
    hstore-cli user grant root root
  fi
  hstore-cli auth enable
fi
