#!/usr/bin/env bash
# The first process of a machine of the cluster: `control`, `node-1` or `node-2`. cluster.sh starts it in new namespaces.
#
# The machines are in 172.30.0.0/24, the pods of node N in 10.244.N.0/24, and the services in 10.96.0.0/16.
set -euo pipefail
# shellcheck source=tests/support/runner.sh
source "$(dirname "${BASH_SOURCE[0]}")/../support/runner.sh"
machine=$1
own=$CLUSTER/$machine
control=172.30.0.1

# A machine ends by itself, in case the test is killed before it can do that.
LIFETIME=2h

if (($$ != 1)); then
    fail 'machine.sh changes mounts and addresses, so only cluster.sh may start it'
fi

# start PROGRAM ARGUMENT...: runs it in the background, with a log, and again if it ends.
start() {
    while true; do
        "$@" || true
        sleep 1
    done >>"$own/${1##*/}.log" 2>&1 &
}

run_control_plane() {
    ip link add switch up type bridge
    ip address add "$control/24" dev switch
    start etcd --data-dir "$own/etcd" --unsafe-no-fsync
    start kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address "$control" \
        --tls-cert-file "$CLUSTER/api.crt" --tls-private-key-file "$CLUSTER/api.key" --cert-dir "$own" \
        --token-auth-file "$CLUSTER/tokens.csv" --authorization-mode RBAC --kubelet-preferred-address-types InternalIP \
        --service-cluster-ip-range 10.96.0.0/16 --service-account-issuer https://kubernetes.default.svc \
        --service-account-key-file "$CLUSTER/api.key" --service-account-signing-key-file "$CLUSTER/api.key"
    until kubectl get --raw /readyz; do
        ((SECONDS < 300)) || fail 'the API server is not ready'
        sleep 2
    done
    touch "$own/is-ready"
    start kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 --root-ca-file "$CLUSTER/api.crt" \
        --service-account-private-key-file "$CLUSTER/api.key" --flex-volume-plugin-dir "$own/plugins"
    start kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0
    # Many clusters cache answers for 30 s.
    cat >"$own/Corefile" <<END
cluster.local {
    errors
    kubernetes cluster.local {
        kubeconfig $KUBECONFIG test
        ttl 30
    }
    cache 30
}
END
    start coredns -conf "$own/Corefile"
}

# Gives the kubelet the control groups below that of this machine, and keeps it from changing the host.
isolate_node() {
    local controllers setting file
    mount -t sysfs sysfs /sys
    mount -t tmpfs cgroup /sys/fs/cgroup
    while IFS=: read -r _ controllers _; do
        [ -n "$controllers" ] || continue
        mkdir "/sys/fs/cgroup/${controllers#name=}"
        mount -t cgroup -o "$controllers" cgroup "/sys/fs/cgroup/${controllers#name=}"
    done </proc/self/cgroup
    # The programs may be below a folder that is hidden next.
    mkdir "$own/tools"
    mount --bind "$(dirname "$(command -v kubelet)")/.." "$own/tools"
    PATH=$own/tools/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
    mount -t tmpfs run /run
    for file in lib log; do
        mkdir "$own/$file"
        mount --bind "$own/$file" "/var/$file"
    done
    # These settings have no namespace. The kubelet changes them unless it reads these values.
    for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
        [ -e "/proc/sys/${setting%=*}" ] || continue
        file=$(mktemp -p /run)
        echo "${setting#*=}" >"$file"
        mount --bind "$file" "/proc/sys/${setting%=*}"
    done
    mount --make-rshared /
}

# configure_node NUMBER
configure_node() {
    mkdir "$own/cni"
    # Each pod has a link to its node, so all its packets pass the firewall in which policies.py writes its rules.
    cat >"$own/cni/pods.conflist" <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [
  {"type": "ptp", "ipam": {"type": "host-local", "subnet": "10.244.$1.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
    cat >"$own/containerd.toml" <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "docker.io/library/pause:local"
  # In a container, root may not lower this value.
  restrict_oom_score_adj = true
  cni = {bin_dir = "$own/tools/lib/cni", conf_dir = "$own/cni"}
END
    touch "$own/resolv.conf"
    cat >"$own/kubelet.yaml" <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
# Only the machines of this cluster can reach the port.
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
cgroupDriver: cgroupfs
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
clusterDNS: [$control]
clusterDomain: cluster.local
resolvConf: $own/resolv.conf
volumePluginDir: $own/plugins
failSwapOn: false
# The disk of the host may be nearly full.
evictionHard: {memory.available: 100Mi}
imageGCHighThresholdPercent: 100
END
}

# run_node NUMBER
run_node() {
    local image new_name
    within 60 ip link set eth0 up
    ip address add "172.30.0.1$1/24" dev eth0
    ip route add default via "$control"
    isolate_node
    configure_node "$1"
    start containerd --config "$own/containerd.toml"
    within 120 ctr version
    ctr --namespace k8s.io images import "$CLUSTER/images.tar"
    while read -r image new_name; do
        ctr --namespace k8s.io images tag "docker.io/library/$image" "$new_name"
    done <"$CLUSTER/image-names"
    start kubelet --config "$own/kubelet.yaml" --kubeconfig "$KUBECONFIG" --node-ip "172.30.0.1$1"
    # With 0, it leaves the size of the host's table of connections as it is.
    start kube-proxy --kubeconfig "$KUBECONFIG" --proxy-mode iptables --cluster-cidr 10.244.0.0/16 --conntrack-max-per-core 0
    start "$CLUSTER/scripts/policies.py" "https://$control:6443" "$CLUSTER/api.crt" "$CLUSTER/token"
}

cd "$own"
hostname "$machine"
ip link set lo up
echo 1 >/proc/sys/net/ipv4/ip_forward
touch "$own/has-namespaces"
case $machine in
    control) run_control_plane ;;
    *) run_node "${machine#node-}" ;;
esac
sleep "$LIFETIME"
