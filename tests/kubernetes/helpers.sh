# shellcheck shell=bash
# What the checks in checks.sh do with the cluster and with a mesh. Pods are found by their labels.

declare -g namespace workload # of the mesh that a check is about; from checks.sh

PODS=app.kubernetes.io/name=astromesh
# The deadline of each wait, in seconds. The machine may be busy.
TIMEOUT=300

k() {
    kubectl --namespace "$namespace" "$@"
}

# expect TEXT PART: fails unless the text contains the part.
expect() {
    [[ $1 == *"$2"* ]] || fail "expected: $2"$'\n'"in: $1"
}

# prints PART COMMAND...: whether the output of the command contains the part.
prints() {
    [[ $("${@:2}" 2>&1) == *"$1"* ]]
}

# eventually COMMAND...: like `within`, but each try costs the cluster processor time, so it pauses longer.
eventually() {
    local deadline=$((SECONDS + TIMEOUT)) output
    until output=$("$@" 2>&1); do
        ((SECONDS < deadline)) || fail "not within $TIMEOUT s: $*"$'\n'"$output"
        sleep 2
    done
}

# from_manual TEXT [SED_SCRIPT]: runs the block of commands in the manual that contains this text, in the namespace of the check.
from_manual() {
    local commands
    commands=$(block sh "$1" | sed -e "s/namespace maia/namespace $namespace/g" -e "${2:-}")
    bash -exo pipefail -c "$commands"
}

# pods FIELD [SELECTOR]: prints this field of each pod of the mesh, including those that are stopping.
pods() {
    k get pods --selector "${2:-$PODS}" --output "jsonpath={range .items[*]}{$1}{'\n'}{end}"
}

first_pod() {
    pods .metadata.name | sed -n 1p
}

ctl() {
    k exec "$workload" --container astromesh -- astromeshctl --timeout 60 "$@"
}

logs() {
    k logs --selector "$PODS" --container astromesh --tail=-1
}

# Prints the names of the members that are alive for a pod.
alive_members() {
    k exec "$1" --container astromesh -- astromeshctl --timeout 60 --json mesh status |
        jq -r '.mesh.members[] | select(.status == "alive") | .name' | sort
}

# is_one_mesh COUNT: whether there are so many pods, all are ready, and each has exactly these pods as its members.
is_one_mesh() {
    local names pod
    [ "$(pods '.status.containerStatuses[0].ready' | xargs)" = "$(yes true | head -n "$1" | xargs)" ] || fail "$(k get pods)"
    names=$(pods .metadata.name | sort)
    for pod in $names; do
        [ "$(alive_members "$pod")" = "$names" ] || fail "$pod has other members than the pods: $(alive_members "$pod")"
    done
}

# wait_for_mesh [COUNT]: waits until the workload is rolled out, its old pods are gone, and its three pods, or so many, are one mesh.
wait_for_mesh() {
    k rollout status "$workload" --timeout="${TIMEOUT}s"
    eventually is_one_mesh "${1:-3}"
}

# Replaces each pod, one after the other.
restart_mesh() {
    k rollout restart "$workload"
    wait_for_mesh
}

# client_script SCRIPT ARGUMENT...: runs a script in a pod, with the token that the installation of the mesh has printed, if any.
client_script() {
    local token=''
    [ ! -e "$namespace.token" ] || token=$(<"$namespace.token")
    kubectl --namespace apps exec client -- /usr/bin/env "ASTROMESH_TOKEN=$token" /usr/bin/python3 "/scripts/$1" "${@:2}"
}

# client ARGUMENT...: runs clients.py against the Service of the mesh.
client() {
    client_script clients.py "maia.$namespace:8000" "$@"
}

# add_volumes COUNT: makes empty volumes for new claims. This cluster has no StorageClass that would.
add_volumes() {
    local folder
    for _ in $(seq "$1"); do
        folder=$(mktemp -d "$CLUSTER/volume-XXXXXX")
        kubectl create --filename - <<END
apiVersion: v1
kind: PersistentVolume
metadata: {generateName: volume-}
spec:
  capacity: {storage: 20Gi}
  accessModes: [ReadWriteOnce]
  local: {path: "$folder"}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}
END
    done
}

wait_for_service() {
    eventually prints '200 ' client request /readyz
}

# under_load busy|idle COMMAND...: runs the command while clients send requests, and fails if one of the requests does.
under_load() {
    local file=load-$BASHPID load
    : >"$CLUSTER/shared/$file"
    client load "$1" "/shared/$file" &
    load=$!
    eventually test -s "$CLUSTER/shared/$file"
    "${@:2}"
    rm "$CLUSTER/shared/$file"
    wait "$load"
}

# The volumes with which a container of the image `pause` can run the Python of this machine, and our scripts.
python_volumes() {
    jq -cn --arg cluster "$CLUSTER" '$ARGS.positional + ["\($cluster)/scripts", "\($cluster)/shared"] |
        map({name: (split("/") | last), hostPath: {path: .}})' --args /usr /lib /lib64
}

python_mounts() {
    python_volumes | jq -c 'map({name, mountPath: "/\(.name)", readOnly: (.name != "shared")})'
}

# start_pod NAMESPACE NAME LABELS COMMAND: starts a pod with Python. The last two are in YAML.
start_pod() {
    kubectl get namespace "$1" >/dev/null 2>&1 || kubectl create namespace "$1"
    eventually kubectl --namespace "$1" get serviceaccount default
    kubectl --namespace "$1" apply --filename - <<END
apiVersion: v1
kind: Pod
metadata: {name: $2, labels: $3}
spec:
  nodeName: node-1
  containers: [{name: python, image: "pause:local", command: $4, volumeMounts: $(python_mounts)}]
  volumes: $(python_volumes)
END
    kubectl --namespace "$1" wait --for=condition=Ready "pod/$2" --timeout="${TIMEOUT}s"
}

# Starts a client, a pod without the label of clients, and the model server that the manual names.
start_neighbours() {
    start_pod apps client '{astromesh.io/client: "true"}' '[/bin/busybox, sleep, inf]'
    start_pod apps stranger '{}' '[/bin/busybox, sleep, inf]'
    start_pod models vllm '{app: vllm}' '[/usr/bin/python3, /scripts/model_server.py, --host, 0.0.0.0, --pause, "0.25", "8000", qwen3]'
    kubectl --namespace models get service vllm >/dev/null 2>&1 || kubectl --namespace models expose pod vllm --port 8000
}

remove_namespaces() {
    local namespace
    for namespace; do
        # If a namespace still has pods, Kubernetes looks at it again only after half of their grace period.
        k delete deployments,statefulsets --all
        rm -f "$namespace.token"
        eventually prints 'No resources found' k get pods
        kubectl delete namespace "$namespace" --ignore-not-found --timeout="${TIMEOUT}s"
    done
}

# Prints what helps to understand a failure.
describe_mesh() {
    kubectl get pods --all-namespaces --output wide
    k get events --field-selector type=Warning | tail -n 10
    logs | jq -Rr '. as $line | try (fromjson | "\(.time) \(.node) \(.level): \(.message)") catch $line' | sort | tail -n 40
}
