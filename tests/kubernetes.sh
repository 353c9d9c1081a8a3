#!/usr/bin/env bash
# Tests the manifests of recipes/kubernetes/ without a cluster. They must match the schema of Kubernetes, and three daemons with
# their configuration must form a mesh. The daemons use DNS like pods: a resolv.conf with search domains, and a server on port
# 53 with the records of a headless service. This needs root, for a separate network and resolv.conf.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
source recipes/container/suite/runner.sh
manifest=recipes/kubernetes/maia.yaml

# The Python package contains the schemas.
the_manifests_match_the_schema() {
    local own=target/kubernetes-validate
    [ -x "$own/bin/kubernetes-validate" ] \
        || { python3 -m venv "$own" && "$own/bin/pip" -q install kubernetes-validate==1.37.0; }
    "$own/bin/kubernetes-validate" --strict "$manifest"
    # A manifest with a mistake must be rejected.
    sed 's/terminationGracePeriodSeconds/terminationGraceSeconds/' "$manifest" >"$scratch/wrong.yaml"
    ! "$own/bin/kubernetes-validate" --strict "$scratch/wrong.yaml"
}

# kubectl adds the key to the manifests. It needs no cluster for this.
the_manifests_with_a_key_match_the_schema() {
    mkdir "$scratch/kubernetes"
    cp recipes/kubernetes/*.yaml "$scratch/kubernetes/"
    "$binaries/astromeshctl" key new >"$scratch/kubernetes/mesh.key"
    kubectl kustomize "$scratch/kubernetes" >"$scratch/with-key.yaml"
    target/kubernetes-validate/bin/kubernetes-validate --strict "$scratch/with-key.yaml"
    grep -F 'value: /run/secrets/maia/mesh.key' "$scratch/with-key.yaml"
}

# A DNS server with the records of a headless service that has three pods.
serve_names() {
    python3 -c '
import socket, struct
ZONE = "maia-nodes.demo.svc.cluster.local"
PODS = {f"maia-{n}.{ZONE}": f"127.0.0.{n + 1}" for n in range(3)}
def name(text):
    return b"".join(bytes([len(l)]) + l.encode() for l in text.split(".")) + b"\0"
def record(kind, data):
    return b"\xc0\x0c" + struct.pack("!HHIH", kind, 1, 5, len(data)) + data
server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
server.bind(("127.0.0.1", 53))
print("serving", flush=True)
while True:
    query, client = server.recvfrom(4096)
    at, labels = 12, []
    while query[at]:
        labels.append(query[at + 1:at + 1 + query[at]].decode().lower())
        at += query[at] + 1
    question, (kind,) = query[12:at + 5], struct.unpack("!H", query[at + 1:at + 3])
    host = ".".join(labels)
    print(host, kind, flush=True)
    found = []
    if host == f"_maia._tcp.{ZONE}":
        found = [record(33, struct.pack("!HHH", 0, 33, 8000) + name(pod)) for pod in PODS] if kind == 33 else []
    elif host in PODS:
        found = [record(1, socket.inet_aton(PODS[host]))] if kind == 1 else []
    known = host in PODS or host == f"_maia._tcp.{ZONE}"
    head = query[:2] + struct.pack("!HHHHH", 0x8580 | (0 if known else 3), 1, len(found), 0, 0)
    server.sendto(head + question + b"".join(found), client)
' >"$scratch/queries" &
    children+=($!)
    within 10 grep -q serving "$scratch/queries"
}

# Runs in separate namespaces, because it changes resolv.conf and the network.
three_pods() {
    local n ready
    children=()
    trap 'kill "${children[@]}" 2>/dev/null; wait' EXIT
    ip link set lo up
    printf 'nameserver 127.0.0.1\nsearch demo.svc.cluster.local svc.cluster.local cluster.local\noptions ndots:5\n' \
        >"$scratch/resolv.conf"
    mount --bind "$scratch/resolv.conf" /etc/resolv.conf
    serve_names
    for n in 0 1 2; do
        env -i ASTROMESH_NODE_NAME="maia-$n" "$binaries/astromeshd" --config "$scratch/runtime.yaml" \
            --host "127.0.0.$((n + 1))" 2>"$scratch/maia-$n.log" &
        children+=($!)
    done
    for n in 1 2 3; do
        "$binaries/astromeshctl" --url "http://127.0.0.$n:8000" --timeout 30 mesh status --wait 3 --check \
            || fail "$(cat "$scratch"/*.log "$scratch/queries")"
        ready=$(curl -s -o /dev/null -w '%{http_code}' "http://127.0.0.$n:8000/readyz")
        [ "$ready" = 200 ] || fail "maia-$((n - 1)) is not ready: $ready"
    done
    "$binaries/astromeshctl" --url http://127.0.0.1:8000 --json mesh status | grep -F '"srv://_maia._tcp.maia-nodes"'
    grep -F '_maia._tcp.maia-nodes.demo.svc.cluster.local 33' "$scratch/queries"
}

daemons_with_this_configuration_form_a_mesh() {
    sed -n '/^  runtime.yaml: |/,/^---/{/^    /s/^    //p}' "$manifest" >"$scratch/runtime.yaml"
    export scratch binaries
    export -f three_pods serve_names within fail
    unshare --net --mount bash -euc three_pods
}

cargo build --locked -q --bin astromeshd --bin astromeshctl
binaries=$(cd "${CARGO_TARGET_DIR:-target}/debug" && pwd)
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

run_test 'the manifests match the schema of Kubernetes' the_manifests_match_the_schema
if command -v kubectl >/dev/null; then
    run_test 'the manifests with a key match the schema' the_manifests_with_a_key_match_the_schema
else
    not_run 'the test of the manifests with a key: it needs kubectl'
fi
if [ "$(id -u)" -eq 0 ] && command -v ip >/dev/null && unshare --net --mount true 2>/dev/null; then
    run_test 'three daemons with this configuration form a mesh through DNS' daemons_with_this_configuration_form_a_mesh
else
    not_run 'the test of the configuration with real daemons: it needs root, iproute2 and namespaces'
fi
conclude
