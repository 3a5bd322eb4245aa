#!/bin/sh
# Applies the users and roles in $ACCOUNTS.
set -eu
printf %s "${ACCOUNTS:?}" | hstore-cli auth apply /dev/stdin
