# sandbox.sh SOURCES SECONDS COMMAND...
# Runs one test as the first process of new mount, network and PID namespaces. Its files and its
# processes disappear with them.
set -eu
sources=$1
shift
ip link set lo up
mount -t tmpfs -o size=4g tmpfs "$TMPDIR"
# etcd's tests write to their working directory, and find these files relative to it.
mkdir -p "$TMPDIR/tests/e2e"
cd "$TMPDIR/tests/e2e"
cp -r "$sources/usr/share/gocode/src/go.etcd.io/etcd/tests/fixtures" ..
cp "$sources/etcd.conf.yml.sample" ../..
# Linux divides the CPU among sessions, and etcd's tests start one for every process. In the
# caller's session, all tests and Kubernetes' servers together would get the share of one etcdctl.
exec setsid timeout --foreground --signal=KILL "$@"
