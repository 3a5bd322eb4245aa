# shellcheck shell=bash
# Helpers for the scripts that `run` starts. The first failed command ends a script.
set -Eeuo pipefail
[[ $HOSTNAME = sandbox && -v DEBIAN ]] || {
  echo "error: this script rewrites /etc; start it with cargo xtask deploy-check" >&2
  exit 1
}
trap 'echo "failed at ${BASH_SOURCE[0]##*/}:$LINENO: $BASH_COMMAND" >&2' ERR

step() {
  echo "== $1"
  printf '%4d s  %s\n' "$SECONDS" "$1" >&3
}

daemon() {
  "$@" &>>"/var/log/$1.log" &
}

eventually() {
  local deadline=$((SECONDS + 300))
  until "$@" &>/dev/null; do
    ((SECONDS < deadline)) || { "$@"; return; }
    sleep 2
  done
}

# prints PATTERN COMMAND...: the command succeeds with matching output.
prints() {
  local output
  output=$("${@:2}") && echo "$output" && grep -qE -- "$1" <<<"$output"
}

# refuses PATTERN COMMAND...: the command fails with matching output.
refuses() {
  local output
  ! output=$("${@:2}" 2>&1) && echo "$output" && grep -qE -- "$1" <<<"$output"
}

# has_voters COUNT PREFIX...: the cluster consists of that many healthy voters.
has_voters() {
  "${@:2}" hstore-cli nodes --output json \
    | jq -e --argjson count "$1" '.nodes | map({name, voter, health}) | debug | length == $count and all(.voter and .health == "ok")'
}

# Builds each image as localhost/TARGET:local, with local stand-ins for Debian's images.
build_images() {
  mkdir /etc/containers
  echo '{"default": [{"type": "insecureAcceptAnything"}]}' >/etc/containers/policy.json
  cat >/etc/containers/containers.conf <<EOF
[containers]
default_ulimits = ["nofile=$(ulimit -Hn):$(ulimit -Hn)", "nproc=4096:4096"]
log_driver = "k8s-file"
[network]
network_backend = "netavark"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "runc"
pull_policy = "never"
EOF
  export STORAGE_DRIVER=overlay BUILDAH_FORMAT=docker
  tar -cC "$DEBIAN" --exclude=./usr/{bin/'etcd*',share/{locale,man}} --exclude=./{etc/apt/sources.list,var/lib/apt/lists} . \
    | podman import --change 'ENV PATH=/usr/sbin:/usr/bin' - localhost/debian:bookworm-slim
  printf 'FROM debian:bookworm-slim\nCOPY etcdctl etcdutl /usr/bin/\n' \
    | podman build --pull=never --tag debian:trixie-slim --file - "$(dirname "$(command -v etcdutl)")"
  # Binaries from an ordinary build need this machine's libraries.
  mkdir libraries
  ldd package/usr/bin/* | grep -o '\s/\S*' | sort -u | xargs -r cp --parents -t libraries || true
  local target
  for target in hstore etcd tools etcd-tools; do
    podman build --pull=never --build-context prefix=package/usr --target $target --tag $target:local "$SOURCE"
    [ -z "$(ls libraries)" ] || printf 'FROM %s\nCOPY . /\n' $target:local \
      | podman build --pull=never --tag $target:local --file - libraries
  done
  podman images
}
