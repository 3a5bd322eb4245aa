# shellcheck shell=bash
# Evaluates the alerts and the dashboard with a real Prometheus that scrapes three nodes.
# shellcheck source=/dev/null
. "${0%/*}/common.sh" || exit

files=package/usr/share/hstore

has_samples() {
  echo "query: $1"
  curl -sS localhost:9090/api/v1/query --data-urlencode "query=$1" | jq -e '.data.result | any(.value[1] != "NaN")'
}

# An alert is active from the start of its `for` period.
alerts() { eventually has_samples "ALERTS{alertname='Hstore$1'}"; }

step 'every rule fires on its fault, and not otherwise'
cp $files/alerts.yaml "${0%/*}/alerts-test.yaml" .
promtool test rules alerts-test.yaml

step 'every metric exists, and every panel has data'
mount --mkdir -t tmpfs -o size=1g none small
HSTORE_SECRET=$(openssl rand -hex 32)
export HSTORE_SECRET HSTORE_RUNTIME_DIR=/run/hstore
start() {
  daemon hstore-server start --name "n$1" --data "small/$1" --listen "127.0.0.$1:2379" --peer-listen "127.0.0.$1:2380" \
    --listen-metrics-urls "http://127.0.0.$1:2381" --bootstrap-expect 3 --seeds 127.0.0.1,127.0.0.2,127.0.0.3 \
    --quota-bytes 1GiB --heartbeat 100ms "${@:2}"
  nodes[$1]=$!
}
for n in 1 2 3; do start $n; done
cat >prometheus.yml <<EOF
global: {scrape_interval: 2s, evaluation_interval: 2s}
rule_files: [alerts.yaml]
scrape_configs: [{job_name: store, static_configs: [{targets: [$(printf '"127.0.0.%s:2381",' 1 2 3)]}]}]
EOF
daemon prometheus --config.file prometheus.yml --storage.tsdb.path samples
eventually has_voters 3
hstore-server config set backup "$PWD/backup/archive"
daemon sh -c 'while sleep 1; do hstore-cli set foo bar; done'
{
  # The metrics of a takeover exist only during one.
  grep -ohE '(hstore|etcd)_\w+' alerts.yaml | grep -v '^hstore_takeover_' | sort -u
  jq -r '.panels[].targets[].expr | gsub("\\$job"; "store") | gsub("\\$__rate_interval"; "1m")' $files/dashboard.json
} >queries
while read -r query; do eventually has_samples "$query"; done <queries
eventually has_samples 'absent(ALERTS)'

step 'real faults raise their alerts'
mount -t tmpfs -o ro none backup
alerts BackupDegraded
kill "${nodes[3]}"
wait "${nodes[3]}"
alerts VoterMissing
start 3 --certificate-lifetime 24h
alerts CertificateExpiring
alerts BackupStale
fallocate --length $(($(df --output=avail -m small | tail -1) - 100))M small/filler
alerts DiskLow
kill "${nodes[@]:2}"
alerts NoQuorum
kill "${nodes[1]}"
alerts ClusterDown
curl -fsS localhost:9090/api/v1/rules | jq -e '.data.groups[0].rules | all(.health == "ok")'
