# shellcheck shell=bash
# Runs kubeadm's static pod, the chart and the plain manifest under a real kubelet.
# shellcheck source=/dev/null
. "${0%/*}/common.sh" || exit

expect_cluster() {
  eventually has_voters "$1" on $(($1 - 1))
  await_pods "$1"
  prints bar on $(($1 - 1)) hstore-cli get foo
}

stop_nodes() {
  pause_new_pods
  kubectl delete pods -l app.kubernetes.io/name=hstore
  for n in $(seq 0 $(($1 - 1))); do eventually offline "$n" true; done
}

# Until the file `stop` exists, writes through the Service on new connections and without retries.
keep_writing() {
  local address
  address=$(status service '{.spec.clusterIP}')
  until [ -e stop ]; do
    curl -sS --max-time 10 --cacert app/ca.pem --cert app/cert.pem --key app/key.pem -w ' status %{http_code}\n' \
      --resolve "hstore:2379:$address" -H 'Connection: close' --rate 20/s -X PUT -d 1 'https://hstore:2379/api/[1-20]' || true
  done
}

step "kubeadm's unchanged static pod"
# shellcheck source=/dev/null
. "${0%/*}/control-plane.sh" ipv4
pki=/etc/kubernetes/pki/etcd
tls=(--cacert "$pki/ca.crt" --cert "$pki/healthcheck-client.crt" --key "$pki/healthcheck-client.key")
etcdctl --endpoints https://127.0.0.1:2379 "${tls[@]}" snapshot save etcd.db
eventually kubectl -n kube-system exec etcd-sandbox -- hstore-cli -h 127.0.0.1 "${tls[@]}" status

step 'install the chart of the previous release, and connect through the Service'
install_released --set image=localhost/hstore:local,monitoring.dashboard=true,resources.requests.cpu=200m
await_pods 3
on 0 hstore-server credentials app --role root --dir /tmp/app
mkdir -m 700 app && kubectl cp -c hstore hstore-0:/tmp/app app
kubectl create secret generic app --from-file app
eventually on 0 hstore-cli -h hstore.default.svc --cacert /tmp/app/ca.pem --cert /tmp/app/cert.pem --key /tmp/app/key.pem set foo bar
on 0 hstore-cli snapshot save /tmp/saved.snap
kubectl cp -c hstore hstore-0:/tmp/saved.snap saved.snap

step 'a rolling upgrade to this chart keeps the secret and fails no write, and a lost volume is replaced'
secret=$(status secret '{.data}')
keep_writing &>/var/log/writes.log &
upgrade 'env[0].name=HSTORE_QUOTA_BYTES,env[0].value=4GiB'
kubectl rollout status statefulset hstore --timeout 10m
touch stop
wait $!
awk '/ status / { all++; failed += $NF != 200 } END { print failed, "of", all, "writes failed"; exit failed || all < 50 }' /var/log/writes.log
[ "$(status secret '{.data}')" = "$secret" ]
prints '^10001$' status statefulset '{..fsGroup}'
kubectl delete pvc/data-hstore-0 pod/hstore-0
expect_cluster 3

step 'an upgrade that would cost the quorum is refused'
eventually on 1 hstore-server stop hstore-0 --standby
refuses check-quorum upgrade podAnnotations.changed=yes
prints 'hstore-0 is not ready' kubectl logs job/hstore-check-quorum
on 1 hstore-server restart hstore-0
expect_cluster 3

step 'the members return after a scale-down that Kubernetes rejects'
refuses Forbidden upgrade replicas=1,persistence.size=5Gi
helm rollback hstore 2 --force-conflicts
for n in 1 2; do
  eventually prints 3 on $n cat /etc/cluster/replicas
  eventually on $n killall sleep
done
expect_cluster 3

step 'kubectl scale adds no member, and helm does'
kubectl scale statefulset hstore --replicas 5
eventually prints 'helm upgrade' kubectl logs hstore-4 -c prepare
kubectl scale statefulset hstore --replicas 3
upgrade replicas=5
expect_cluster 5

step 'the budget counts the members that kubectl scale stops'
kubectl scale statefulset hstore --replicas 3
await_pods 3
refuses 'disruption budget' evict hstore-1
kubectl scale statefulset hstore --replicas 5
expect_cluster 5

step 'with a member down, evictions and scaling down are refused'
pause_new_pods
eventually evict hstore-1
eventually prints maintenance kubectl logs hstore-1 -c prepare
refuses 'disruption budget' evict hstore-2
refuses 'scale-down' upgrade replicas=3
prints 'hstore-1 is not ready' kubectl logs job/hstore-scale-down
resume
expect_cluster 5

step 'scale from five to one, and back onto the old volumes'
upgrade replicas=1
expect_cluster 1
upgrade replicas=5
expect_cluster 5

step 'recover from the last pod'
stop_nodes 5
offline 4 hstore-server recover --data data --yes
for n in 0 1 2 3; do offline $n mv data lost; done
resume
expect_cluster 5

step 'a rollback scales down'
helm rollback hstore 2
expect_cluster 3

step 'restore'
on 0 hstore-cli set foo changed
stop_nodes 3
for n in 0 1 2; do offline $n mv data old; done
kubectl cp -c prepare saved.snap hstore-0:/tmp/saved.snap
offline 0 hstore-server restore /tmp/saved.snap --data data --name hstore-0
resume
expect_cluster 3

step 'uninstalling keeps the data, and kubernetes.yaml runs on it'
helm uninstall hstore --cascade foreground
kubectl wait --for delete --timeout 5m statefulset/hstore service/hstore{,-peers} pdb/hstore secret/hstore
refuses 'a cluster of 3' helm install hstore "$SOURCE/packaging/helm" --set replicas=1
kubectl create secret generic hstore --from-literal=secret="$(openssl rand -hex 32)"
sed 's|image: |&localhost/|' "$SOURCE/packaging/kubernetes.yaml" | kubectl apply -f -
expect_cluster 3

step 'kubeadm upgrades the control plane to another image of the store'
tag etcd-tools localhost/etcd:99.0.0-etcd-tools
sed -i 's/imageTag: [^}]*/imageTag: 99.0.0-etcd-tools/' kubeadm.yaml
mkdir -p /var/lib/kubelet && cp kubelet.yaml /var/lib/kubelet/config.yaml
phase upload-config all
kubectl annotate node sandbox kubeadm.alpha.kubernetes.io/cri-socket=unix:///run/containerd/containerd.sock
kubeadm upgrade node phase control-plane --kubeconfig "$KUBECONFIG" --certificate-renewal=false
eventually prints statefulsets/default/hstore kubectl -n kube-system exec etcd-sandbox -- \
  etcdctl "${tls[@]}" get /registry/statefulsets --prefix --keys-only
