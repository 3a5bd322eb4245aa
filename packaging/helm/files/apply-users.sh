#!/bin/sh
# Applies the users and roles in $ACCOUNTS.
set -eu
printenv ACCOUNTS | hstore-cli auth apply /dev/stdin
[ "$(hstore-cli auth status --output raw)" = true ] || hstore-cli auth enable
