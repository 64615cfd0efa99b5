# shellcheck shell=bash
# A one-node Kubernetes cluster with a real kubelet, without Docker or an image registry. Sourced after lib.sh and image/containers.sh.
#
# The cluster runs in its own user, network, mount and PID namespaces, and ends with them. Outside a user namespace the kubelet changes
# machine-wide sysctls. There is no kube-proxy and there are no cgroups, so Service addresses and resource limits have no effect.

NODE_ADDRESS=10.244.1.1

has_own_user_namespace() { [ "$(readlink "/proc/$1/ns/user")" != "$(readlink /proc/self/ns/user)" ]; }

# isolated COMMAND…: runs the command as PID 1 of the namespaces, with every user ID mapped to itself.
isolated() {
  local holder
  unshare --user sleep infinity &
  holder=$!
  eventually has_own_user_namespace $holder
  echo '0 0 65536' >"/proc/$holder/uid_map"
  echo '0 0 65536' >"/proc/$holder/gid_map"
  nsenter --target $holder --user unshare --net --mount --pid --uts --ipc --fork --mount-proc --kill-child "$@"
  kill $holder
  wait $holder || true
}

prepare_node() {
  local path
  hostname node
  ip link set lo up
  ip address add $NODE_ADDRESS/32 dev lo
  for path in /proc/sys/vm /proc/sys/kernel $(findmnt -n -l -o TARGET -t cgroup,cgroup2); do
    mount --bind "$path" "$path"
    mount -o remount,bind,ro "$path"
  done
  for path in /run /var/lib /var/log; do mount -t tmpfs tmpfs $path; done
  mount --make-rshared /
}

# Needs ca.pem, cert.pem and key.pem in the current directory. Exports $KUBECONFIG.
start_control_plane() {
  local token
  token=$(openssl rand -hex 16)
  echo "$token,admin,admin,system:masters" >users.csv
  export KUBECONFIG=$PWD/kubeconfig
  kubectl config set-cluster test --server=https://localhost:6443 --certificate-authority=ca.pem
  kubectl config set-credentials admin --token="$token"
  kubectl config set-context test --cluster=test --user=admin --namespace=vault
  kubectl config use-context test
  etcd --data-dir /var/lib/etcd --log-level error 2>etcd.log &
  kube-apiserver --etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --endpoint-reconciler-type=none \
    --kubelet-preferred-address-types=InternalIP --service-cluster-ip-range=10.96.0.0/24 \
    --tls-cert-file=cert.pem --tls-private-key-file=key.pem --token-auth-file=users.csv --authorization-mode=RBAC \
    --service-account-issuer=https://kubernetes.default.svc --service-account-key-file=cert.pem --service-account-signing-key-file=key.pem 2>api.log &
  eventually curl -fs -m 10 -o /dev/null --cacert ca.pem https://localhost:6443/readyz
  kube-scheduler --kubeconfig="$KUBECONFIG" --secure-port=0 --leader-elect=false 2>scheduler.log &
  kube-controller-manager --kubeconfig="$KUBECONFIG" --secure-port=0 --leader-elect=false --flex-volume-plugin-dir=/var/lib/flex \
    --service-account-private-key-file=key.pem --root-ca-file=ca.pem 2>controllers.log &
}

# start_containerd SANDBOX-IMAGE ARCHIVE…
start_containerd() {
  local archive
  mkdir cni
  cat >cni/pods.conflist <<'JSON'
{"cniVersion": "1.0.0", "name": "pods", "plugins": [
  {"type": "ptp", "ipam": {"type": "host-local", "subnet": "10.244.0.0/24", "routes": [{"dst": "10.244.1.0/24"}]}}
]}
JSON
  printf '#!/bin/sh\nexec runc --rootless=true "$@"\n' >rootless-runc
  chmod +x rootless-runc
  cat >containerd.toml <<TOML
version = 2
[plugins."io.containerd.internal.v1.opt"]
path = "/var/lib/containerd-opt"
[plugins."io.containerd.grpc.v1.cri"]
disable_cgroup = true
disable_apparmor = true
restrict_oom_score_adj = true
sandbox_image = "$1"
cni = { bin_dir = "/usr/lib/cni", conf_dir = "$PWD/cni" }
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options = { BinaryName = "$PWD/rootless-runc" }
TOML
  containerd --config containerd.toml 2>containerd.log &
  eventually test -S /run/containerd/containerd.sock
  for archive in "${@:2}"; do ctr --namespace k8s.io images import "$archive"; done
}

start_kubelet() {
  cat >kubelet.yaml <<YAML
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
featureGates: { KubeletInUserNamespace: true }
cgroupsPerQOS: false
enforceNodeAllocatable: []
failSwapOn: false
makeIPTablesUtilChains: false
oomScoreAdj: 0
resolvConf: ""
volumePluginDir: /var/lib/flex
clusterDomain: cluster.local
clusterDNS: [$NODE_ADDRESS]
authentication: { anonymous: { enabled: true }, webhook: { enabled: false } }
authorization: { mode: AlwaysAllow }
YAML
  kubelet --config kubelet.yaml --kubeconfig "$KUBECONFIG" --node-ip $NODE_ADDRESS 2>kubelet.log &
}

# Serves the records of headless Services from their EndpointSlices, as cluster DNS does.
start_dns() {
  local dns
  : >hosts
  dnsmasq --keep-in-foreground --conf-file=/dev/null --user=root --group=root --pid-file --no-resolv --no-hosts --addn-hosts="$PWD/hosts" \
    --local=/#/ --bind-interfaces --listen-address=$NODE_ADDRESS --log-facility=- 2>dns.log &
  dns=$!
  kubectl get endpointslices --watch -o name | while read -r _; do
    kubectl get endpointslices -l service.kubernetes.io/headless -o json | jq -r '.items[] |
      "\(.metadata.labels["kubernetes.io/service-name"]).\(.metadata.namespace).svc.cluster.local" as $service |
      .endpoints[]? | select(.conditions.ready) | "\(.addresses[0]) \(.hostname).\($service) \($service)"' >hosts.new
    mv hosts.new hosts
    kill -HUP $dns
  done &
}

# create_volumes COUNT
create_volumes() {
  local i
  for ((i = 0; i < $1; i++)); do
    mkdir -m 777 "volume-$i"
    kubectl apply -f - <<YAML
apiVersion: v1
kind: PersistentVolume
metadata: { name: volume-$i }
spec: { capacity: { storage: 10Gi }, accessModes: [ReadWriteOnce], hostPath: { path: $PWD/volume-$i } }
YAML
  done
}
