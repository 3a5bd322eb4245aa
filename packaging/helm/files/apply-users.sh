#!/bin/sh
# Applies the users and roles in $ACCOUNTS. The nodes enable authentication themselves.
set -eu
trap 'exit 1' TERM

# The job of a failed sync may outlast the next one. These files can lag for a minute after the start.
is_current() { [ "$(cat /etc/passwords/.job 2>/dev/null)" = "${JOB:?}" ]; }

has_passwords() {
  missing=
  for user in ${PASSWORD_USERS?}; do
    [ -e "/etc/passwords/$user" ] || missing="$missing auth.users.$user.passwordSecret"
  done
  [ -z "$missing" ] || echo "error: a Secret or its key does not exist; see$missing"
  [ -z "$missing" ]
}

is_ready() { timeout 7 wget -qO/dev/null "http://$NAME-0.$DOMAIN:2381/readyz"; }

# If the upgrade changes the secret, this fails until the pod has restarted.
is_enrolled() { [ -z "${HSTORE_SECRET_FILE:-}" ] || enroll; }

if [ -e /etc/passwords/.maintenance ]; then
  echo "warning: the nodes are in maintenance, so the users are not applied; upgrade once more afterward"
  exit 0
fi

# After this time, the job logs the reason and starts again.
deadline=$(($(date +%s) + 75))
until is_current && { has_passwords || exit 1; } && is_ready && is_enrolled >/dev/null 2>&1; do
  if [ "$(date +%s)" -ge "$deadline" ]; then
    is_current || exit 0
    if is_ready; then is_enrolled; else echo "error: $NAME-0 is not ready"; fi
    exit 1
  fi
  sleep 1
  has_waited=true
done
if [ "${has_waited:-}" ] && [ ! -e /etc/passwords/.replaces-job ]; then
  echo "the cluster is ready; starting again, to see whether a later sync has replaced this job"
  exit 1
fi

# Without declared users, the chart has an account only if an earlier sync has left one.
if [ -n "$PASSWORD_USERS" ]; then log_in; else log_in >/dev/null || exit 0; fi
printf %s "${ACCOUNTS:?}" | hstore-cli auth apply /dev/stdin
