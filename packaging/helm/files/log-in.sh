#!/bin/sh
# Precedes the script of a job that acts as an administrator.
set -eu

try_password() {
  [ -e "$2" ] && HSTORE_PASSWORD=$(cat "$2") && export HSTORE_USER="$1" HSTORE_PASSWORD || return 1
  # Only exit code 6 shows that the password is wrong.
  error=$(hstore-cli user list 2>&1 >/dev/null) || { [ $? -eq 6 ] || { echo "$error" >&2; exit 1; }; return 1; }
}

# The certificate is in memory, and is deleted when the script ends.
enroll() {
  [ -z "${HSTORE_CERT:-}" ] || return 0
  hstore-server enroll --help >/dev/null 2>&1 || {
    echo "error: the image is older than the chart; set image to the chart's version, or use helm rollback"
    return 1
  }
  certificates=${certificates:-$(mktemp -d)} || return 1
  trap 'rm -rf "$certificates"' EXIT
  hstore-server enroll "$HSTORE_HOST" --secret-file "$HSTORE_SECRET_FILE" --dir "$certificates" >/dev/null || {
    echo "cannot enroll; if the chart's secret has changed, restart the pods so that they read it"
    return 1
  }
  export HSTORE_CACERT="$certificates/ca.pem" HSTORE_CERT="$certificates/admin.pem" HSTORE_KEY="$certificates/admin.pem"
}

# Without the cluster's own CA, the job tries two passwords, so that an upgrade can change either.
log_in() {
  [ -z "${HSTORE_SECRET_FILE:-}" ] || { enroll; return; }
  enabled=$(hstore-cli auth status --output raw) || exit 1
  [ "$enabled" = false ] || try_password hstore-chart /etc/hstore/secret || try_password root /etc/passwords/root || {
    echo "cannot log in; put root's current password in the Secret of auth.users.root"
    return 1
  }
}
