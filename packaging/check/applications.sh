# shellcheck shell=bash
# Runs CoreDNS on the chart under a real kubelet, with users from values and in each mode of TLS.
# Throughout, an anonymous client polls every pod.
# shellcheck source=/dev/null
. "${0%/*}/common.sh" || exit

secret() { kubectl create secret generic "$@" --dry-run=client -o yaml | kubectl apply -f -; }
passwords() { secret passwords --from-literal "root=$1" --from-literal "dns=$2" && root=$1; }
admin() { on 0 env HSTORE_USER=root "HSTORE_PASSWORD=$root" "$@"; }
resolves() { on 0 nslookup -type=a "$1.test" "$(kubectl get pod dns -o 'jsonpath={.status.podIP}'):5353" | grep -F "$2"; }

chart=$SOURCE/packaging/helm
small=(--set 'image=localhost/tools:local,resources.requests.cpu=50m')
deploy() { helm upgrade --install hstore "$chart" --force-conflicts --wait --timeout 10m "${small[@]}" "$@"; }
manifests() { helm template hstore "$chart" "${small[@]}" --set managedScaling=false,existingSecret=hstore,tls.enabled=false "$@"; }
apply() { manifests "$@" | kubectl apply -f -; }

uninstall() {
  kubectl delete pod/dns configmap/dns --now
  helm uninstall hstore --cascade foreground --wait
  kubectl delete pvc --all
  was_closed
}

# An address is allocated before its pod starts, and is not reused soon.
pod_addresses() { find /var/lib/cni/networks/pods -name '10.*' -printf '%f\n' 2>/dev/null || true; }

poll_anonymously() {
  while sleep 0.2; do
    curl -sk --parallel --max-time 1 --data '{"key": "Zm9v"}' --write-out '%{stderr}%{remote_ip} %{http_code}\n' \
      "{http,https}://{$(pod_addresses | paste -sd,)}:2379/v3/kv/range" >/dev/null || true
  done 2>>/var/log/anonymous.log
}

# The poll was refused by several pods, and served by none outside the file `open-pods`.
was_closed() {
  (($(awk '$2 >= 400 {print $1}' /var/log/anonymous.log | sort -u | wc -l) >= 3))
  refuses '^0$' grep -cvxFf open-pods <(awk '$2 == 200 {print $1}' /var/log/anonymous.log)
  : >/var/log/anonymous.log
}

# start_dns SCHEME DIRECTIVE: starts CoreDNS as the user dns, with the Secret `client` in /tls.
start_dns() {
  kubectl create configmap dns --from-literal "Corefile=test:5353 {
    etcd {
      endpoint $1://hstore.default.svc:2379
      credentials dns {\$dns}
      $2
    }
    errors
  }"
  kubectl create -f - <<EOF
apiVersion: v1
kind: Pod
metadata: {name: dns}
spec:
  securityContext: {runAsNonRoot: true, runAsUser: 53, seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: dns
      image: localhost/programs:local
      command: [coredns, -conf, /config/Corefile]
      envFrom: [secretRef: {name: passwords}]
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      volumeMounts: [{name: config, mountPath: /config}, {name: tls, mountPath: /tls}]
  volumes: [{name: config, configMap: {name: dns}}, {name: tls, secret: {secretName: client}}]
EOF
  expect_dns 1
}

expect_dns() {
  eventually admin hstore-cli set "/skydns/test/host$1" "{\"host\": \"192.0.2.$1\"}"
  eventually resolves "host$1" "192.0.2.$1"
}

# issue NAME SERIAL HOST...: writes a Secret as cert-manager does.
issue() {
  mkdir -p "$1" && cp ca.crt "$1"
  openssl req -x509 -CA ca.crt -CAkey ca.key -newkey rsa:2048 -noenc -subj "/CN=$1" -set_serial "$2" -out "$1/tls.crt" -keyout "$1/tls.key" \
    -addext basicConstraints=CA:FALSE -addext extendedKeyUsage=serverAuth,clientAuth -addext "subjectAltName=$(printf 'DNS:%s,' "${@:3}")DNS:$1"
  secret "$1" --from-file "$1"
}

serial() { { openssl s_client -connect "$1" </dev/null || true; } | openssl x509 -noout -serial; }

scale() {
  for size in 1,readReplicas.count=0 3,readReplicas.count=1; do
    deploy --reuse-values --set replicas=$size
    eventually prints "^$((${size%%,*} + ${size#*=}))$" admin sh -c 'hstore-cli member list --output raw | wc -l'
  done
  expect_dns 2
}

cat >users.yaml <<EOF
auth:
  roles:
    dns: [{access: read, prefix: /skydns/}, {access: read, key: "\$(NAME) '"}]
  users:
    root: {passwordSecret: {name: passwords, key: root}}
    dns: {roles: [dns], passwordSecret: {name: passwords, key: dns}}
    former: {roles: [dns]}
serviceAccount: {create: true}
EOF

step 'a control plane'
# shellcheck source=/dev/null
. "${0%/*}/control-plane.sh" ipv4
passwords first first
touch open-pods
poll_anonymously &

step 'upgrade the previous chart to one with users'
install_released --wait "${small[@]}"
deploy --reuse-values --values users.yaml
prints '^hstore$' status statefulset '{..serviceAccountName}'
prints "[$][(]NAME[)] '" admin hstore-cli role show dns
secret client --from-literal "ca.crt=$(on 0 cat data/tls/ca.pem)"
start_dns https 'tls /tls/ca.crt'
refuses 'other TLS values' upgrade tls.enabled=false

step 'an upgrade changes only the users that differ'
before=$(admin hstore-cli auth status)
deploy --reuse-values
[ "$(admin hstore-cli auth status)" = "$before" ]
deploy --reuse-values --set auth.users.former=false
refuses user_not_found admin hstore-cli user show former

step 'the jobs follow a change of the secret, and its rollback'
secret other --from-literal "secret=$(openssl rand -hex 32)"
deploy --reuse-values --set 'existingSecret=other,auth.users.added.roles={dns}'
admin hstore-cli user show added
helm rollback hstore --force-conflicts --wait --timeout 10m
refuses user_not_found admin hstore-cli user show added
kubectl delete --timeout 2m pvc/data-hstore-0 pod/hstore-0
eventually has_voters 3 on 0
uninstall

step 'with kubectl apply, a cluster is closed even if its job is refused'
secret hstore --from-literal "secret=$(openssl rand -hex 32)"
kubectl create quota no-jobs --hard count/jobs.batch=0
eventually prints jobs kubectl get quota no-jobs -o 'jsonpath={.status.used}'
refuses 'exceeded quota' apply --values users.yaml
await_pods 3
admin hstore-cli user add manual --no-password
kubectl delete quota no-jobs

step 'every kubectl apply sets the users, also to earlier values and to none'
has_root() { admin hstore-cli user show dns | grep -w root; }
for _ in 1 2; do
  apply --values users.yaml --set 'auth.users.dns.roles={root}'
  eventually has_root
  apply --values users.yaml
  eventually refuses '' has_root
done
admin hstore-cli user show former
apply --values users.yaml --set auth.users.late.passwordSecret.name=late
eventually prints auth.users.late kubectl logs -l app.kubernetes.io/name=hstore-users
apply
secret late --from-literal password=late
kubectl rollout status statefulset hstore --timeout 5m
eventually prints '^0$' kubectl get jobs -o 'go-template={{len .items}}'
prints '^manual root $' admin sh -c 'hstore-cli user list --output raw | tr "\n" " "'
manifests --values users.yaml | kubectl delete --ignore-not-found --cascade=foreground -f -
kubectl delete pvc,secret --all
was_closed

step "upgrade an open cluster from the previous chart, while root's Secret is missing"
secret client --from-literal unused=
install_released --wait "${small[@]}" --set tls.enabled=false
on 0 hstore-cli set foo bar
pod_addresses >open-pods
eventually prints ' 200$' tail /var/log/anonymous.log
refuses 'post-upgrade hooks failed' deploy --reuse-values --values users.yaml --wait=hookOnly --timeout 45s
eventually refuses 'requires authentication' on 2 hstore-cli get foo
prints auth.users.root kubectl logs -l app.kubernetes.io/name=hstore-users
passwords first first
kubectl rollout status statefulset hstore --timeout 5m
deploy --reuse-values --values users.yaml
prints bar admin hstore-cli get foo

step 'a rollback restores the users'
deploy --reuse-values --set 'auth.users.dns.roles={root},auth.users.former=false'
has_root
helm rollback hstore --force-conflicts
refuses '' has_root
admin hstore-cli user show former

step 'the pods stay ready without DNS'
pkill -STOP -xf coredns
for _ in {1..15}; do
  sleep 2
  prints '^3$' status statefulset '{.status.readyReplicas}'
done
pkill -CONT -xf coredns

step 'plaintext, with etcdctl and etcdutl in the image'
start_dns http ''
refuses 'user name is empty' on 1 etcdctl get foo
refuses 'permission denied' on 1 etcdctl --user dns:first put /skydns/foo bar
admin hstore-cli snapshot save /tmp/etcd.db --format etcd --disable-auth
on 0 etcdutl snapshot status /tmp/etcd.db

step "scale in plaintext, and change root's password"
passwords second first
scale
refuses auth_failed on 0 hstore-cli --user root:first status
uninstall

step 'supplied certificates'
openssl req -x509 -newkey rsa:2048 -noenc -subj /CN=ca -out ca.crt -keyout ca.key
hosts=(hstore.default.svc '*.hstore'{,-read}-peers.default.svc)
issue server 1 "${hosts[@]}"
issue client 2 dns
deploy --values users.yaml --set tls.secret=server,readReplicas.count=1
start_dns https 'tls /tls/tls.crt /tls/tls.key /tls/ca.crt'

step "a client's certificate admits no peer, and a renewed certificate is served without a restart"
pod=$(kubectl get pod hstore-0 -o 'jsonpath={.status.podIP}')
peer() { curl -sSk --http2 --cert "$1/tls.crt" --key "$1/tls.key" "https://$pod:2380/version"; }
peer server
refuses 'curl: ' peer client
issue server 3 "${hosts[@]}"
for port in 2379 2380; do eventually prints =03 serial "$pod:$port"; done
prints '^0$' kubectl get pod hstore-0 -o 'jsonpath={.status.containerStatuses[0].restartCount}'

step 'scale with supplied certificates'
scale

step 'passwords without client certificates'
deploy --reuse-values --set tls.clientCertAuth=false
kubectl delete pod/dns configmap/dns --now
start_dns https 'tls /tls/ca.crt'
refuses 'user name is empty' on 1 etcdctl --endpoints https://hstore.default.svc:2379 --cacert /etc/tls/client/ca.crt get foo
was_closed
