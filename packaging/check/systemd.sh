# shellcheck shell=bash
# Runs hstore.service on three machines under systemd-nspawn, and then Debian's etcd.service.
# The third machine has the RPM, and the others have the Debian package.
# shellcheck source=/dev/null
. "${0%/*}/common.sh" || exit

boot() {
  mkdir "m$1"{,.upper,.overlay}
  mount -t overlay -o "lowerdir=$DEBIAN,upperdir=m$1.upper,workdir=m$1.overlay" none "m$1"
  : >"m$1/etc/machine-id"
  echo "m$1" >"m$1/etc/hostname"
  cp /etc/{hosts,resolv.conf} "m$1/etc"
  cp secret "m$1"
  printf '[Match]\nName=host0\n[Network]\nAddress=10.0.0.%s/24\n' "$1" >"m$1/etc/systemd/network/10-host0.network"
  systemctl --root "m$1" enable systemd-networkd
  systemctl --root "m$1" disable etcd
  systemctl --root "m$1" mask timers.target
  (
    for root in /sys/fs/cgroup{,/systemd,/unified}; do
      [ -e "$root/cgroup.procs" ] || continue
      mkdir "$root/m$1"
      echo 0 >"$root/m$1/cgroup.procs"
    done
    exec systemd-nspawn --boot --directory "m$1" --register=no --keep-unit --network-bridge=machines \
      --resolv-conf=off --link-journal=no --console=read-only --rlimit="NOFILE=1024:$(ulimit -Hn)" \
      --bind-ro="$PACKAGE:/hstore.deb" --bind-ro="$RPM:/hstore.rpm"
  ) &>"/var/log/m$1.log" &
  machines[$1]=$!
  eventually on "$1" systemctl is-active multi-user.target
}

# on MACHINE SCRIPT...
on() {
  nsenter --all --target "$(pgrep -xP "${machines[$1]}" systemd)" \
    env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin bash -ec "${*:2}"
}

on_all() { for n in 1 2 3; do on $n "$@"; done; }

# override UNIT LINE...: like `systemctl edit` on machine 1.
override() {
  printf '%s\n' '[Service]' "${@:2}" | install -D -m 644 /dev/stdin "m1/etc/systemd/system/$1.service.d/override.conf"
  on 1 systemctl daemon-reload
}

expect_cluster() {
  eventually has_voters 3 on 3
  prints bar on 3 hstore-cli get foo
}

step 'install'
ip link add machines up type bridge
openssl rand -hex 32 >secret
trap 'on_all journalctl -u hstore -u etcd >/var/log/journal.log' EXIT
for n in 1 2 3; do
  boot $n
  # RPM's database does not know what Debian has installed.
  if [ $n -eq 3 ]; then on $n rpm --install --nodeps --excludedocs hstore.rpm; else on $n dpkg -i hstore.deb; fi
  on $n 'grep -q NOTICE /usr/share/licenses/hstore/crates.txt'
  prints '600 root' on $n "stat -c '%a %U' /etc/hstore/hstore.env"
  on $n 'install -D -m 600 secret /etc/credstore/hstore.secret'
  refuses inactive on $n systemctl is-active hstore
  grep '^HSTORE_' "$SOURCE/docs/guide/deploy.md" | sed -E "/NAME|ADVERTISE/s/1$/$n/" >>m$n/etc/hstore/hstore.env
done
on_all systemctl enable --now --no-block hstore
eventually has_voters 3 on 1
on 1 hstore-cli set foo bar
on 1 'bash -c ": </dev/tcp/::1/2379 </dev/tcp/::1/2380"'

step 'rolling restart, kill and a wiped node'
on 1 systemd-run --pipe -p EnvironmentFile=/etc/hstore/hstore.env hstore-server config check --data /var/lib/hstore/data
on_all 'systemctl restart hstore; hstore-cli get foo'
on 2 systemctl kill --signal KILL hstore
eventually prints 1 on 2 systemctl show -P NRestarts hstore
expect_cluster
on 3 'systemctl stop hstore; systemctl clean --what=state hstore; systemctl start hstore'
expect_cluster

step 'an upgrade keeps the settings, and does not restart the node'
for install in '1 dpkg -i hstore.deb' '3 rpm --upgrade --nodeps --replacepkgs hstore.rpm'; do
  n=${install%% *}
  pid=$(on "$n" systemctl show -P MainPID hstore)
  on "$n" "${install#* }; grep -q ^HSTORE_SEEDS /etc/hstore/hstore.env; systemctl is-enabled hstore"
  prints "$pid" on "$n" systemctl show -P MainPID hstore
done

step 'root manages the nodes by name, also after a trial'
on 1 'hstore-server start --detach --name trial --listen 127.0.0.1:7000; hstore-server stop --all; rm -r hstore-data'
on 1 'hstore-cli get foo; hstore-server status; hstore-server logs n1'
eventually on 1 hstore-server stop n3 --standby
prints standby on 3 hstore-server list
on 3 hstore-server restart n3
expect_cluster

step 'recover'
on_all systemctl stop hstore
for n in 2 3; do on $n systemctl clean --what=state hstore; done
prints 'its service' on 1 'hstore-server recover --data /var/lib/hstore/data --yes 2>&1'
on_all systemctl start hstore
expect_cluster

step 'restore'
on 1 hstore-cli snapshot save saved.snap
on_all 'systemctl stop hstore; mv /var/lib/hstore/{data,old}'
prints ' /var/lib/hstore/data' on 1 'hstore-server restore saved.snap --data /var/lib/hstore/data --name n1 2>&1'
on_all systemctl start hstore
expect_cluster

step 'erasing the RPM stops the node and keeps its data'
on 3 'rpm --erase hstore; test -s /var/lib/hstore/data/identity'
refuses inactive on 3 systemctl is-active hstore

step 'a backup directory'
for n in 3 2; do on 1 hstore-server remove n$n --yes; done
eventually on 1 hstore-server config set backup /var/tmp/backup
eventually prints ReadWritePaths on 1 'hstore-cli doctor || true'
on 1 'systemctl stop hstore; useradd --uid 10001 hstore; install -d -o hstore -m 700 /mnt/backup'
override hstore ReadWritePaths=/mnt/backup
on 1 systemctl start hstore
eventually on 1 hstore-server config set backup /mnt/backup
eventually on 1 hstore-server backup verify /mnt/backup

step "root's first password"
on 1 'echo first >/etc/credstore/hstore.root; sed -i "s/^#\(HSTORE_ROOT_PASSWORD_FILE\)/\1/" /etc/hstore/hstore.env'
on 1 systemctl restart hstore
prints bar on 1 hstore-cli --user root:first get foo

step "Debian's etcd.service: takeover and restore"
on 1 'systemctl stop hstore; systemctl start etcd; etcdctl put foo old; etcdctl snapshot save etcd.db'
on 1 'systemctl stop etcd; hstore-server migrate --check /var/lib/etcd/default'
[ -z "$(on 1 find /var/lib/etcd -user root)" ]
on 1 ln -s /usr/bin/hstore-server /usr/local/bin/etcd
override etcd ExecStart= "ExecStart=/usr/local/bin/etcd \$DAEMON_ARGS"
on 1 systemctl restart etcd
prints hstore_info on 1 curl -fsS localhost:2379/metrics >/dev/null
prints old on 1 etcdctl get foo
on 1 'etcdctl put foo new; systemctl stop etcd; mv /var/lib/etcd/{default,old}'
on 1 'hstore-server restore etcd.db --data-dir /var/lib/etcd/default; systemctl start etcd'
prints old on 1 etcdctl get foo

if [ -z "$(dpkg-deb --field "$PACKAGE" Depends)" ]; then
  step 'static binaries load no NSS module'
  on 1 'echo hosts: missing >/etc/nsswitch.conf; echo 127.0.0.1 store.test >>/etc/hosts'
  on 1 'hstore-cli -h store.test:2379 get foo; hstore-server list -h store.test:2379'
fi

step 'purging stops the node and keeps its data'
on 1 'systemctl stop etcd; systemctl start hstore; dpkg --purge hstore; test -s /var/lib/hstore/data/identity'
refuses inactive on 1 systemctl is-active hstore
