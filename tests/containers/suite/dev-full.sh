# Tests of recipes/dev-full.yml: its nodes, their traces with a stand-in for the collector, and the queries of the dashboard with a
# real Prometheus. Grafana, Jaeger and the real collector are not tested. Sourced by test.sh.

dev_full_part() {
    open dev-full
    gateway=$project-gateway
    export PROMETHEUS_PUBLISH=127.0.0.1: GRAFANA_PUBLISH=127.0.0.1: JAEGER_PUBLISH=127.0.0.1:
    export OTEL_COLLECTOR_IMAGE=$mark-stand-in-for-the-collector PROMETHEUS_IMAGE=$mark-prometheus
    unset OTEL_EXPORTER_OTLP_ENDPOINT
    local each
    for each in the_dev_full_nodes_form_a_mesh the_logs_are_json; do
        run_test "dev-full $each" "$each"
    done
    if command -v busybox >/dev/null; then
        run_test 'dev-full two_nodes_send_spans_of_one_trace' two_nodes_send_spans_of_one_trace
    else
        not_run 'the test of traces, because busybox is not installed (apt-get install busybox-static)'
    fi
    if type prometheus promtool >/dev/null 2>&1; then
        for each in prometheus_finds_every_node every_dashboard_query_returns_data the_alerts_are_loaded; do
            run_test "dev-full $each" "$each"
        done
    else
        not_run 'the tests with Prometheus, because it is not installed (apt-get install --no-install-recommends prometheus)'
    fi
    close
    docker rmi "$PROMETHEUS_IMAGE" "$OTEL_COLLECTOR_IMAGE" >/dev/null 2>&1 || true
}

the_dev_full_nodes_form_a_mesh() {
    compose up -d gateway worker-main inference
    within 15 state_lists 3
    within 5 run_echo hello
}

# All log lines except those of the entrypoint.
the_logs_are_json() {
    local lines
    lines=$(logged "$gateway" | grep -v '^\[entrypoint\]')
    expect "$lines" joined
    if grep -v '^{.*}$' <<<"$lines"; then
        fail 'these log lines are not JSON objects'
    fi
}

# A stand-in for the collector: busybox accepts traces on port 4318 and stores each body in a file. It requires that the
# configuration is where the recipe mounts it, but does not read it.
make_stand_in_for_the_collector() {
    local root
    root=$(mktemp -d)
    mkdir -p "$root"/{bin,traces,tmp}
    cp "$(command -v busybox)" "$root/bin/"
    cat >"$root/bin/collector" <<'EOF'
#!/bin/busybox sh
[ -f "${1#--config=}" ] || exit 1
busybox nc -ll -p 4318 -e /bin/take &
trap exit TERM
wait
EOF
    cat >"$root/bin/take" <<'EOF'
#!/bin/busybox sh
# One request: the head up to the empty line, then the body. Like the collector it accepts only protobuf.
while read -r name value && [ "$name" != $'\r' ]; do
    case $name in
        [Cc]ontent-[Ll]ength:) length=${value%?} ;;
        [Cc]ontent-[Tt]ype:) type=${value%?} ;;
    esac
done
busybox head -c "$length" >"/tmp/$$"
status='415 Unsupported Media Type'
if [ "$type" = application/x-protobuf ]; then
    busybox mv "/tmp/$$" /traces/
    status='200 OK'
fi
printf 'HTTP/1.1 %s\r\nContent-Type: application/x-protobuf\r\nContent-Length: 0\r\nConnection: close\r\n\r\n' "$status"
EOF
    chmod +x "$root"/bin/*
    tar -C "$root" --owner 0 --group 0 -c . |
        docker import --change 'ENTRYPOINT ["/bin/collector"]' - "$OTEL_COLLECTOR_IMAGE"
    rm -r "$root"
}

# The client starts a trace, and the gateway forwards its request to the worker. The span of the gateway is below the
# client's, and a span of the worker is below a span of the gateway.
two_nodes_send_spans_of_one_trace() {
    make_stand_in_for_the_collector
    compose up -d otel-collector
    within 20 the_collector_has_a_complete_trace
}

# Traces from before the start of the collector are lost, so each try sends a new request. In a subshell, which may fail.
the_collector_has_a_complete_trace() (
    trace=$(tr -d - </proc/sys/kernel/random/uuid)
    curl -sf "$(url "$gateway")/v1/agents/echo/run" -H "traceparent: 00-$trace-b7ad6b7169203331-01" -d '{"query":"hello"}'
    within 4 is_complete_trace "$trace"
)

is_complete_trace() {
    # One line for each body.
    docker exec "$(compose ps -q otel-collector)" busybox sh -c \
        'for each in /traces/*; do busybox base64 -w 0 "$each"; echo; done' |
        python3 "$here/suite/trace.py" "$1" b7ad6b7169203331
}

# Makes an image for the recipe from Debian's Prometheus and its libraries.
make_prometheus_image() {
    local root
    root=$(mktemp -d)
    mkdir -p "$root"/{bin,etc/prometheus,prometheus,tmp}
    cp "$(command -v prometheus)" "$root/bin/"
    ldd "$(command -v prometheus)" | grep -o '/[^ ]*' | xargs -I{} cp --parents --dereference {} "$root"
    printf 'hosts: files dns\n' >"$root/etc/nsswitch.conf"
    tar -C "$root" --owner 0 --group 0 -c . |
        docker import --change 'ENTRYPOINT ["/bin/prometheus"]' --change 'WORKDIR /prometheus' - "$PROMETHEUS_IMAGE"
    rm -r "$root"
}

# query_prometheus PATH ARGUMENT...: sends a request to the API of Prometheus.
query_prometheus() {
    curl -sfG "http://$(docker port "${project}_prometheus_1" 9090 2>/dev/null ||
        docker port "${project}-prometheus-1" 9090)/api/v1/$1" "${@:2}"
}

# Prints the number of series that a query returns.
count_series() {
    query_prometheus query --data-urlencode "query=$1" | python3 -c 'import json, sys; print(len(json.load(sys.stdin)["data"]["result"]))'
}

has_series() {
    [[ $(count_series "$1") -ge $2 ]]
}

prometheus_finds_every_node() {
    make_prometheus_image
    compose up -d prometheus
    within 40 has_series 'up{job="astromesh"} == 1' 3
    # A new worker is found without a change of the configuration.
    compose up -d --no-recreate --scale worker=1 worker
    within 40 has_series 'up{job="astromesh"} == 1' 4
}

# Causes data for every panel: successful, rejected and streamed requests, a node that is killed under load, and rejected gossip.
send_all_kinds_of_requests() {
    local each at
    at=$(url "$gateway")
    for each in 1 2 3 4 5; do
        run_echo hello
        curl -s "$at/v1/agents/nobody/run" -d '{"query":"hello"}'
        curl -s "$at/v1/mesh/gossip" -H 'Content-Type: application/json' -d '{"nodes":7}'
        # A request of a web page elsewhere is rejected and counted.
        curl -s "$at/v1/agents/echo/run" -H 'Origin: http://other.example' -d '{"query":"hello"}'
        curl -sN "$at/v1/chat/completions" -d '{"model":"echo","stream":true,"stream_options":{"include_usage":true},
            "messages":[{"role":"user","content":"hello"}]}'
        sleep 1
    done
}

every_dashboard_query_returns_data() {
    send_all_kinds_of_requests
    docker kill "$(compose ps -q worker)" >/dev/null
    for _ in $(seq 40); do
        curl -s "$(url "$gateway")/v1/agents/echo/run" -H 'Idempotency-Key: one' -d '{"query":"hello"}'
    done
    send_all_kinds_of_requests
    local queries query
    queries=$(python3 - "$recipes/monitoring/grafana/astromesh.json" <<'EOF'
import json, sys

for panel in json.load(open(sys.argv[1]))["panels"]:
    for target in panel.get("targets", []):
        print(target["expr"].replace("$__rate_interval", "1m"))
EOF
)
    # Prometheus scrapes every 5 s, and a rate needs two samples.
    while IFS= read -r query; do
        if [[ $query =~ astromesh_(model_cached_tokens|provider_slots) ]]; then
            # The model `echo` has neither a prompt cache nor slots, so this only shows that Prometheus accepts the query.
            count_series "$query" >/dev/null || fail "Prometheus rejects $query"
        else
            within 30 has_series "$query" 1
        fi
    done <<<"$queries"
}

the_alerts_are_loaded() {
    local rules
    rules=$(query_prometheus rules)
    expect "$rules" AstromeshMemberDead AstromeshSplit '"health":"ok"'
    [[ $rules != *'"health":"err"'* ]] || fail "$rules"
}
