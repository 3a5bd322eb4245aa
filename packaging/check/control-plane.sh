# shellcheck shell=bash
# Starts a one-node Kubernetes. Its store is kubeadm's static pod with hstore's etcd image. The other
# images are built from local programs, so that none is pulled.
# The argument is the cluster's only address family.
case $1 in
  ipv4) address=10.0.0.1 prefix=24 pods=10.1.0.0/24 services=10.96.0.0/12 loopback=127.0.0.1 ;;
  ipv6) address=fd00::1 prefix=64 pods=fd01::/64 services=fd02::/112 loopback='[::1]' ;;
esac
config=/etc/kubernetes
export KUBECONFIG=$config/super-admin.conf

phase() { kubeadm init phase "$@" --config kubeadm.yaml; }

on() { kubectl exec "hstore-$1" -c hstore -- "${@:2}"; }
offline() { kubectl exec "hstore-$1" -c prepare -- "${@:2}"; }
upgrade() { helm upgrade hstore "$SOURCE/packaging/helm" --reuse-values --force-conflicts --set "$1"; }
status() { kubectl get "$1" hstore -o "jsonpath=$2"; }
pause_new_pods() { kubectl create configmap hstore-maintenance --from-literal maintenance=on; }
resume() { kubectl delete configmap hstore-maintenance; }

# Installs the chart of the previous release, with these arguments.
install_released() {
  local commit
  commit=$(grep -oP 'commit: "\K\w+' "$SOURCE/xtask/src/releases.rs" | tail -n 1)
  git -c safe.directory="$SOURCE" -C "$SOURCE" archive --prefix released/ "$commit:packaging/helm" | tar -x
  helm install hstore ./released "$@"
}

evict() {
  echo '{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "'"$1"'"}}' \
    | kubectl create --raw "/api/v1/namespaces/default/pods/$1/eviction" -f -
}

await_pods() { eventually prints "^$1/$1$" status statefulset '{.status.readyReplicas}/{.status.replicas}'; }

build_images
trap 'kubectl get pods,events -A &>/var/log/objects.log' EXIT
sysctl net.ipv6.conf.default.accept_dad=0
ip link add node up type bridge
ip address add "$address/$prefix" dev node
ip route add "$services" dev node
# The kubelet requires these machine-wide settings, so it sees private files in their place.
for setting in vm/{overcommit_memory=1,panic_on_oom=0} kernel/{panic=10,panic_on_oops=1}; do
  echo "${setting#*=}" >"/run/${setting#*/}"
  mount --bind "/run/${setting#*/}" "/proc/sys/${setting%=*}"
done

mkdir -p pause /etc/cni/net.d
cat >/etc/cni/net.d/pods.conflist <<EOF
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "isDefaultGateway": true,
  "hairpinMode": true, "ipam": {"type": "host-local", "subnet": "$pods"}}]}
EOF
cat >containerd.toml <<EOF
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:local"
restrict_oom_score_adj = true
disable_apparmor = true
cni.bin_dir = "/usr/lib/cni"
EOF
daemon containerd --config containerd.toml
cp "$(command -v catatonit)" pause
printf 'FROM scratch\nCOPY . /\nENTRYPOINT ["/catatonit", "-P"]\n' | podman build --tag pause:local --file - pause
mkdir programs
command -v kube-{apiserver,controller-manager,scheduler} coredns | xargs cp -t programs
printf 'FROM debian:bookworm-slim\nCOPY . /usr/bin/\n' | podman build --pull=never --tag programs:local --file - programs
podman save --multi-image-archive --output images.tar localhost/{pause,programs,hstore,etcd,tools,etcd-tools}:local
eventually ctr version
ctr --namespace k8s.io images import images.tar
tag() { ctr --namespace k8s.io images tag "localhost/$1:local" "${@:2}"; }
tag programs localhost/kube-{apiserver,controller-manager,scheduler}:"$(kubeadm version -o short)"
version=$(grep -oP 'tag etcd:\K\S+' "$SOURCE/Dockerfile")
tag etcd "localhost/etcd:$version"

cat >kubeadm.yaml <<EOF
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: "$address"}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $(kubeadm version -o short)
networking: {serviceSubnet: "$services"}
imageRepository: localhost
controllerManager: {extraArgs: [{name: flex-volume-plugin-dir, value: /var/lib/volume-plugins}, {name: leader-elect, value: "false"}]}
scheduler: {extraArgs: [{name: leader-elect, value: "false"}]}
etcd: {local: {imageTag: $version}}
EOF
cat >kubelet.yaml <<EOF
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
staticPodPath: $config/manifests
volumePluginDir: /var/lib/volume-plugins
protectKernelDefaults: true
failSwapOn: false
oomScoreAdj: 0
maxOpenFiles: $(ulimit -Hn)
syncFrequency: 10s
clusterDNS: ["$address"]
clusterDomain: cluster.local
evictionHard: {nodefs.available: 1%}
imageGCHighThresholdPercent: 100
authentication: {x509: {clientCAFile: $config/pki/ca.crt}}
EOF
for name in certs kubeconfig control-plane; do phase $name all; done
# The pods of the checks need all of the processors that a small machine can reserve.
sed -i '/cpu: /d' $config/manifests/kube-*
phase etcd local
daemon kubelet --config kubelet.yaml --kubeconfig $config/kubelet.conf --node-ip "$address"
eventually curl -fsS "$loopback:2381/readyz"
eventually kubectl get --raw /readyz
kubectl create clusterrolebinding admins --clusterrole cluster-admin --group kubeadm:cluster-admins \
  --user kube-apiserver-kubelet-client
daemon kube-proxy --kubeconfig $KUBECONFIG --oom-score-adj=0 \
  --conntrack-{max-per-core,tcp-timeout-established,tcp-timeout-close-wait}=0
printf '. {\nbind %s\nkubernetes cluster.local {\nkubeconfig %s\n}\n}\n' "$address" $KUBECONFIG >Corefile
daemon coredns

for n in {1..16}; do
  mkdir -p "/var/lib/volumes/$n"
  cat <<EOF
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$n}
spec:
  capacity: {storage: 10Gi}
  accessModes: [ReadWriteOnce]
  local: {path: /var/lib/volumes/$n}
  nodeAffinity: {required: {nodeSelectorTerms: [matchExpressions: [{key: kubernetes.io/os, operator: Exists}]]}}
EOF
done | kubectl create -f -
kubectl label namespace default pod-security.kubernetes.io/enforce=restricted
