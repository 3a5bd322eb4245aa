# shellcheck shell=bash
# Runs CoreDNS on the chart under a real kubelet, with users from values and in each mode of TLS.
# shellcheck source=/dev/null
. "${0%/*}/common.sh" || exit

secret() { kubectl create secret generic "$@" --dry-run=client -o yaml | kubectl apply -f -; }
passwords() { secret passwords --from-literal "root=$1" --from-literal "dns=$2" && root=$1; }
admin() { on 0 env HSTORE_USER=root "HSTORE_PASSWORD=$root" "$@"; }
resolves() { on 0 nslookup -type=a "$1.test" "$(kubectl get pod dns -o 'jsonpath={.status.podIP}'):5353" | grep -F "$2"; }

deploy() {
  helm upgrade --install hstore "$SOURCE/packaging/helm" --force-conflicts --wait --wait-for-jobs --timeout 10m \
    --set image=localhost/tools:local,resources.requests.cpu=50m "$@"
}

uninstall() {
  kubectl delete pod/dns configmap/dns --now
  helm uninstall hstore --cascade foreground --wait
  kubectl delete pvc --all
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

step 'upgrade the chart of 0.3.0 to one with users'
git -c safe.directory="$SOURCE" -C "$SOURCE" archive --prefix released/ 93ac19b9:packaging/helm | tar -x
helm install hstore ./released --set image=localhost/hstore:local,resources.requests.cpu=50m --wait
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
kubectl delete --timeout 2m pvc/data-hstore-0 pod/hstore-0
eventually has_voters 3 on 0
uninstall

step 'a missing Secret leaves no cluster open, and its job does not outlast the next upgrade'
deploy --values users.yaml --set tls.enabled=false,auth.users.late.passwordSecret.name=late --wait-for-jobs=false
refuses user_empty on 1 hstore-cli get foo
eventually prints auth.users.late kubectl logs -l app.kubernetes.io/name=hstore-users
kubectl get jobs -o json | jq '.items[0] | {apiVersion, kind, metadata: {name: "old"}, spec: {template: {spec: .spec.template.spec}}}' >old.json
deploy --values users.yaml --set tls.enabled=false
secret late --from-literal password=late
kubectl create -f old.json
kubectl wait --for condition=complete --timeout 5m job/old
refuses user_not_found admin hstore-cli user show late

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
