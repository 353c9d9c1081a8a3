#!/usr/bin/env bash
# A real Kubernetes with two nodes on this machine, without a registry and without virtual machines. $CLUSTER names its folder.
#
#   cluster.sh up BINARIES         starts it, with an image of the programs in this folder as astromesh:latest
#   cluster.sh enter COMMAND...    runs a command in the network of the cluster, where kubectl and helm reach it
#   cluster.sh power-off NODE      ends node-1 or node-2 at once
#   cluster.sh down                ends everything, and removes the folder
#
# The control plane and each node are a process with namespaces of its own (machine.sh). Their addresses, routes, firewall rules and mounts
# exist only there, and no link leads to the network of this machine. Docker only builds the images.
#
# Needs root, cgroup v1, Docker with its containerd and runc, and the programs that `.ci/run cluster` installs.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=tests/support/runner.sh
source "$here/../support/runner.sh"
: "${CLUSTER:?set it to a folder for the cluster}"
name=astromesh-cluster-$(cksum <<<"$CLUSTER" | cut -d ' ' -f 1)
export KUBECONFIG=$CLUSTER/admin.conf KUBECACHEDIR=$CLUSTER/cache

# Prints the folder of this cluster in each hierarchy of control groups, below the group of the caller and its limits.
find_control_groups() {
    local controllers path
    while IFS=: read -r _ controllers path; do
        [ -n "$controllers" ] || continue
        local root=/sys/fs/cgroup/${controllers#name=}
        # In a container, the group of the caller may be mounted as the root.
        [ -d "$root$path" ] || path=''
        [ ! -d "$root" ] || echo "$root${path%/}/$name"
    done </proc/self/cgroup
}

make_control_group() {
    mkdir "$1"
    if [ -e "$1/cpuset.cpus" ]; then
        cat "$1/../cpuset.cpus" >"$1/cpuset.cpus"
        cat "$1/../cpuset.mems" >"$1/cpuset.mems"
    fi
}

# in_network MACHINE COMMAND...
in_network() {
    nsenter --target "$(<"$CLUSTER/$1/pid")" --net "${@:2}"
}

start_machine() {
    local group
    mkdir "$CLUSTER/$1"
    (
        while read -r group; do
            make_control_group "$group/$1"
            echo "$BASHPID" >"$group/$1/cgroup.procs"
        done <"$CLUSTER/control-groups"
        exec setsid unshare --net --mount --uts --ipc --cgroup --pid --fork --kill-child --mount-proc "$here/machine.sh" "$1"
    ) </dev/null >"$CLUSTER/$1/boot.log" 2>&1 &
    echo $! >"$CLUSTER/$1/pid"
    disown
    within 60 test -e "$CLUSTER/$1/has-namespaces"
}

# start_node NUMBER: connects it to the switch of the control plane, which also routes between the pods of different nodes.
start_node() {
    start_machine "node-$1"
    in_network control ip link add "node-$1" up master switch type veth peer name eth0 netns "$(<"$CLUSTER/node-$1/pid")"
    in_network control ip route add "10.244.$1.0/24" via "172.30.0.1$1"
}

# All programs of Kubernetes use the token of the administrator.
write_credentials() {
    local token
    token=$(openssl rand -hex 16)
    echo "$token" >"$CLUSTER/token"
    echo "$token,admin,admin,system:masters" >"$CLUSTER/tokens.csv"
    openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=kubernetes \
        -addext subjectAltName=IP:172.30.0.1 -keyout "$CLUSTER/api.key" -out "$CLUSTER/api.crt" 2>/dev/null
    cat >"$KUBECONFIG" <<END
apiVersion: v1
kind: Config
current-context: test
contexts: [{name: test, context: {cluster: test, user: admin}}]
clusters: [{name: test, cluster: {server: "https://172.30.0.1:6443", certificate-authority: "$CLUSTER/api.crt"}}]
users: [{name: admin, user: {token: "$token"}}]
END
    chmod 600 "$KUBECONFIG"
}

# Writes the image of the nodes, and one with busybox that only waits: Kubernetes runs it in each pod.
save_images() {
    local programs=$CLUSTER/programs pause=$CLUSTER/pause program
    mkdir -p "$programs" "$pause/bin"
    for program in astromeshd astromeshctl; do
        strip -o "$programs/$program" "$1/$program"
    done
    "$here/../../recipes/container/offline.sh" --binaries "$programs" --tag "$name:node" >/dev/null
    cp "$(command -v busybox)" "$pause/bin/"
    tar -C "$pause" -c . | docker import --change 'ENTRYPOINT ["/bin/busybox", "sleep", "inf"]' - "$name:pause" >/dev/null
    docker save "$name:node" "$name:pause" >"$CLUSTER/images.tar"
    docker rmi "$name:node" "$name:pause" >/dev/null
    # The second name is that in the manual.
    printf '%s\n' "$name:node docker.io/library/astromesh:latest" "$name:node registry.example.com/astromesh:0.3.0" \
        "$name:pause docker.io/library/pause:local" >"$CLUSTER/image-names"
}

up() {
    local group node
    [ ! -e "$KUBECONFIG" ] || fail "$CLUSTER has a cluster: run cluster.sh down first"
    mkdir -p "$CLUSTER/scripts" "$CLUSTER/shared"
    chmod 700 "$CLUSTER"
    cp "$here"/*.py "$here/../containers/batch_survives.py" "$here/../lab/model_server.py" "$CLUSTER/scripts/"
    write_credentials
    find_control_groups >"$CLUSTER/control-groups"
    while read -r group; do
        make_control_group "$group"
        # On a busy machine, the whole cluster would otherwise get as much processor time as one process.
        [ ! -e "$group/cpu.shares" ] || echo 4096 >"$group/cpu.shares"
    done <"$CLUSTER/control-groups"
    start_machine control
    save_images "$1"
    within 300 test -e "$CLUSTER/control/is-ready"
    start_node 1
    start_node 2
    for node in node-1 node-2; do
        in_network control kubectl wait --for=create "node/$node" --timeout=300s
        in_network control kubectl wait --for=condition=Ready "node/$node" --timeout=300s
    done
}

# The end of its first process ends all others in a machine.
power_off() {
    local pid
    pid=$(<"$CLUSTER/$1/pid")
    # After a machine has ended by itself, another process may have its id.
    ! grep -qsF "/$name/$1" "/proc/$pid/cgroup" || kill -KILL "$pid"
    rm "$CLUSTER/$1/pid"
}

remove_control_group() {
    [ ! -d "$1" ] || find "$1" -depth -type d -exec rmdir {} +
}

down() {
    local machine group
    [ -e "$KUBECONFIG" ] || return 0
    for machine in node-1 node-2 control; do
        [ ! -e "$CLUSTER/$machine/pid" ] || power_off "$machine"
    done
    while read -r group; do
        within 120 remove_control_group "$group"
    done <"$CLUSTER/control-groups"
    docker rmi "$name:node" "$name:pause" >/dev/null 2>&1 || true
    rm -rf "$CLUSTER"
}

case ${1:-} in
    up) up "${2:?up takes the folder with astromeshd and astromeshctl}" ;;
    enter) in_network control "${@:2}" ;;
    power-off) power_off "${2:?power-off takes the name of a node}" ;;
    down) down ;;
    *) fail 'usage: cluster.sh up BINARIES | enter COMMAND... | power-off NODE | down' ;;
esac
