# shellcheck shell=bash
# Tests that the recipes keep sessions. Sourced by test.sh; the part `compose` runs them.

declare -g project recipes # from test.sh and docker.sh

# Continues 40 sessions, and prints the number of tokens in each prompt, which includes the history.
prompt_tokens() {
    local number target
    target=$(url "$project-gateway")/v1/agents/talk/run
    for number in {1..40}; do
        curl -sSf "$target" -d "{\"query\":\"hello\",\"session_id\":\"s$number\"}" | grep -oP '"prompt_tokens":\K\d+' | sed -n 1p
    done
}

restart_and_down_keep_the_sessions_of_added_workers() {
    local first second third each containers
    folder=$(mktemp -d)
    mkdir -m 755 "$folder/agents"
    install -m 644 /dev/stdin "$folder/agents/talk.agent.yaml" \
        <<<'{apiVersion: astromesh/v1, kind: Agent, metadata: {name: talk}, spec: {model: {primary: {model: echo}}}}'
    sed -E '/\.\/agents:/s/# //' "$recipes/$1.yml" >"$folder/$1.yml"
    recipes=$folder open "$1"
    export OTEL_EXPORTER_OTLP_ENDPOINT=''
    trap 'close; rm -r "$folder"' EXIT
    compose up -d --no-deps --scale worker=3 gateway worker-main worker inference
    ctl "$project-gateway" mesh status --wait 6
    within 60 all_workers_answer
    for each in $(added_workers); do
        equal "$(docker inspect --format '{{.Config.User}} {{.HostConfig.CapDrop}}' "$each")" '65532:65532 [ALL]' 'user and dropped capabilities'
    done
    first=$(prompt_tokens | sort -u)
    # A reboot and `compose restart` stop all containers together. If Docker Engine 20.10 starts some while others still stop, it can
    # miscount the endpoints of their network, which then cannot be removed.
    mapfile -t containers < <(docker ps --quiet --filter "network=${project}_default")
    docker stop --time 70 "${containers[@]}"
    docker start "${containers[@]}"
    within 60 all_workers_answer
    second=$(prompt_tokens)
    equal "$(grep -cvxF "$first" <<<"$second")" 40 'sessions with their first turn after restart'
    reserve_subnet_after compose down
    compose up -d --no-deps gateway worker-main inference
    within 60 ctl "$project-gateway" run talk hello
    third=$(prompt_tokens)
    equal "$(grep -cvxF "$first"$'\n'"$second" <<<"$third")" 40 'sessions with both turns after down'
}

all_workers_answer() {
    local each
    for each in "$project-worker" $(added_workers); do
        ctl "$each" mesh status --wait 6 && ctl "$each" run talk hello || return
    done
}
