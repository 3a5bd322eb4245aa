# shellcheck shell=bash
# Runs the chart with read replicas under a real kubelet, with only IPv6 and an assigned UID.
# shellcheck source=/dev/null
. "${0%/*}/common.sh" || exit

pods() { kubectl get pods -l "$1" -o json | jq -r "[.items[] | $2] | sort | join(\" \")"; }
members() { on 0 hstore-cli member list --output json | jq -r '[.members[] | .name + if .learner then "(learner)" else "" end] | sort | join(" ")'; }
claims() { kubectl get pvc -l app.kubernetes.io/name=hstore-read -o name | xargs; }
equals() { "${@:2}" | diff - <(echo "$1"); }

endpoints() {
  kubectl get endpointslices -l "kubernetes.io/service-name=$1" -o json \
    | jq -r '[.items[].endpoints[]? | select(.conditions.ready).targetRef.name] | sort | join(" ")'
}

# request SERVICE ARGUMENT...: accesses the key foo, and verifies the certificate for the Service's name.
request() {
  curl -fsS --max-time 10 --cacert app/ca.pem --cert app/cert.pem --key app/key.pem "${@:2}" "https://$1.default.svc:2379/api/foo" \
    --resolve "$1.default.svc:2379:[$(kubectl get service "$1" -o 'jsonpath={.spec.clusterIP}')]"
}

voters='hstore-0 hstore-1 hstore-2'
expect_replicas() {
  eventually equals "$(seq -f hstore-read-%g 0 $(($1 - 1)) | xargs)" endpoints hstore-read
  eventually equals "$(seq -f 'hstore-read-%g(learner)' 0 $(($1 - 1)) | xargs echo "$voters")" members
  eventually equals "$voters" endpoints hstore
}

step 'a control plane with IPv6'
# shellcheck source=/dev/null
. "${0%/*}/control-plane.sh" ipv6

step 'the scheduler spreads voters over zones, although one has more and larger machines'
# These machines have no kubelet, so their pods are only scheduled.
for machine in a1=64 a2=64 a3=64 b1=1 c1=1; do
  kubectl create -f - <<EOF
apiVersion: v1
kind: Node
metadata:
  name: ${machine%=*}
  labels: {kubernetes.io/os: none, kubernetes.io/hostname: ${machine%=*}, topology.kubernetes.io/zone: ${machine::1}}
status: {capacity: {cpu: ${machine#*=}, memory: ${machine#*=}Gi, pods: 9}}
EOF
done
helm install zones "$SOURCE/packaging/helm" --set 'zoneSpread.required=true,tolerations[0].operator=Exists'
eventually prints '^a. b1 c1$' pods app.kubernetes.io/name=zones-hstore .spec.nodeName
helm uninstall zones
kubectl delete nodes -l kubernetes.io/os=none

step 'install with an assigned UID, labels, a pull policy and a replaced variable'
cat >values.yaml <<EOF
image: localhost/hstore:local
imagePullPolicy: Never
assignedUser: true
# In place of OpenShift's admission controller.
podSecurityContext: {runAsUser: 1000660000, fsGroup: 1000660000}
podLabels: {team: storage}
env: [{name: HSTORE_LISTEN_METRICS_URLS, value: "http://[::]:2381"}]
readReplicas: {count: 1, resources: {limits: {memory: 512Mi}, requests: {cpu: 200m}}}
EOF
helm install hstore "$SOURCE/packaging/helm" --values values.yaml
await_pods 3
prints 'uid=1000660000 gid=0' on 0 id
prints 'METRICS_URLS=http://\[::\]:2381' on 0 env
equals 'Never1Gi Never1Gi Never1Gi Never512Mi' pods team=storage '.spec.containers[] | .imagePullPolicy + .resources.limits.memory'
on 0 hstore-server credentials app --role root --dir /tmp/app
mkdir -m 700 app && kubectl cp -c hstore hstore-0:/tmp/app app
eventually request hstore -X PUT -d 1

step 'a replica serves writes and reads through its own Service'
expect_replicas 1
eventually request hstore-read -X PUT -d '"bar"'
for service in hstore hstore-read; do prints bar request $service; done

step 'scale up, and replace a lost volume'
template=$(status statefulset '{.status.updateRevision}')
upgrade readReplicas.count=2
kubectl delete pvc/data-hstore-read-0 pod/hstore-read-0
expect_replicas 2
prints data-hstore-read-1 claims

step "replicas do not count in the voters' disruption budget"
pause_new_pods
eventually evict hstore-read-1
eventually equals '3 1 1 0' kubectl get pdb hstore hstore-read -o 'jsonpath={..currentHealthy} {..disruptionsAllowed}{"\n"}'
eventually evict hstore-2
refuses 'disruption budget' evict hstore-1
eventually prints hstore-maintenance kubectl logs hstore-read-1 -c prepare

step 'scale down a stopped replica and a running one, without restarting a voter'
upgrade readReplicas.count=1
resume
expect_replicas 1
upgrade readReplicas.count=0
expect_replicas 0
eventually equals '' claims
[ "$(status statefulset '{.status.updateRevision}')" = "$template" ]

step 'both return under their old names'
upgrade readReplicas.count=2
expect_replicas 2
prints bar on read-1 hstore-cli get foo

step 'the replicas follow a recovery'
pause_new_pods
kubectl delete pods -l 'app.kubernetes.io/name in (hstore, hstore-read)'
for pod in 1 2 read-0 read-1; do eventually offline $pod mv data old; done
eventually offline 0 true
offline 0 hstore-server recover --data data --yes
resume
expect_replicas 2
eventually prints bar request hstore-read

step 'a new installation cannot leave out the replicas'
helm uninstall hstore
refuses readReplicas.count=2 helm install hstore "$SOURCE/packaging/helm"
