# Tests of the image without a recipe: content, user, start and shutdown. Sourced by test.sh.

image_part() {
    local each
    for each in the_image_is_small the_image_is_labelled the_binaries_are_static the_image_runs_as_user_65532 \
        the_root_file_system_can_be_read_only any_user_can_run_the_image \
        the_configuration_can_be_printed the_health_check_needs_no_curl \
        a_mounted_configuration_is_used a_missing_mounted_file_is_reported \
        a_restart_generates_the_configuration_again keys_reach_the_daemon docker_stop_shuts_the_node_down_gracefully \
        agents_can_be_mounted any_command_can_be_run; do
        run_test "image $each" "$each"
    done
}

the_image_is_small() {
    local size base
    size=$(docker image inspect --format '{{.Size}}' "$image")
    base=$(docker history --human=false --format '{{.Size}}' "$image" | tail -n 1)
    # This only catches accidents, such as debug symbols or a second copy of the program.
    ((size - base <= 35000000)) || fail "the image adds $((size - base)) bytes to its base; expected at most 35000000." \
        'Look for an unoptimized build, for debug symbols, or for files that do not belong in it.'
}

the_image_is_labelled() {
    local label
    for label in title description licenses revision; do
        [[ -n $(label_of "$label") ]] || fail "no label $label"
    done
    equal "$(label_of licenses)" Apache-2.0 licenses
    equal "astromeshd $(label_of version)" "$(docker run --rm "$image" astromeshd --version)" 'label version'
    equal "$(sed -n 's/^ARG VERSION=//p' "$recipes/container/Dockerfile")" "$(label_of version)" "the Dockerfile's VERSION"
}

label_of() {
    docker image inspect --format "{{index .Config.Labels \"org.opencontainers.image.$1\"}}" "$image"
}

the_binaries_are_static() {
    local folder each
    folder=$(mktemp -d)
    start "$image"
    docker cp "$id:/opt/astromesh/." "$folder"
    discard "$id"
    for each in astromeshd astromeshctl; do
        # ldd exits with 1 for static programs.
        if LC_ALL=C ldd "$folder/$each" >"$folder/ldd" 2>&1 && ! grep -q 'statically linked' "$folder/ldd"; then
            fail "$each needs $(cat "$folder/ldd")"
        fi
    done
    rm -r "$folder"
}

the_image_runs_as_user_65532() {
    start "$image"
    equal "$(docker exec "$id" id -u):$(docker exec "$id" id -g)" 65532:65532 'user of a command'
    expect "$(docker exec "$id" cat /proc/1/status)" $'Uid:\t65532\t65532' 'astromeshd'
    # The user owns only the folder of the configuration. That is also its home, in which the daemon creates folders.
    equal "$(docker run --rm "$image" sh -c 'find / -xdev -user 65532 -type d | grep -v ^/proc')" /run/astromesh \
        'folders that the user owns in the image'
    within 10 ctl "$id" healthcheck
    equal "$(docker exec "$id" sh -c 'find / -xdev -user 65532 -type d -prune | grep -v ^/proc')" /run/astromesh \
        'folders that the user owns while the daemon runs'
    discard "$id"
}

the_root_file_system_can_be_read_only() {
    start --read-only --tmpfs /run/astromesh:uid=65532,gid=65532 --cap-drop ALL --security-opt no-new-privileges "$image"
    within 10 ctl "$id" healthcheck
    expect "$(docker exec "$id" cat /etc/astromesh/runtime.yaml)" 'port: 8000'
    discard "$id"
}

# OpenShift chooses a user and the group 0. Without a writable folder the daemon uses its built-in profile.
any_user_can_run_the_image() {
    local options
    for options in '' '--read-only --tmpfs /run/astromesh' '--read-only'; do
        # shellcheck disable=SC2086 # several options
        start --user 1000660000:0 $options --env ASTROMESH_ROLE=worker "$image"
        within 10 ctl "$id" healthcheck
        expect "$(docker logs "$id" 2>&1)" 'worker'
        if [[ $options == --read-only ]]; then
            expect "$(docker logs "$id" 2>&1)" 'Mount a volume at /run/astromesh '
        else
            docker exec "$id" test -d /run/astromesh/.astromesh
        fi
        discard "$id"
    done
}

# The command that the guide shows for a wrong profile.
the_configuration_can_be_printed() {
    start --env ASTROMESH_ROLE=worker --env ASTROMESH_MESH_ENABLED=true --env ASTROMESH_SEEDS=http://127.0.0.1:1 \
        --env ASTROMESH_NODE_NAME=w1 "$image"
    within 10 ctl "$id" healthcheck
    expect "$(docker exec "$id" cat /etc/astromesh/runtime.yaml)" '/etc/astromesh/profiles/mesh-worker.yaml' \
        'name: mesh-worker' 'node_name: w1' '- http://127.0.0.1:1'
    discard "$id"
}

the_health_check_needs_no_curl() {
    equal "$(docker image inspect --format '{{json .Config.Healthcheck.Test}}' "$image")" \
        '["CMD","astromeshctl","healthcheck"]' HEALTHCHECK
    start "$image"
    docker exec "$id" sh -c '! command -v curl' || fail 'the image contains curl'
    within 30 is_healthy "$id"
    # A stopped process does not respond.
    docker kill --signal STOP "$id" >/dev/null
    local code=0
    ctl "$id" healthcheck || code=$?
    equal "$code" 1 'exit code of the check'
    discard "$id"
}

# The command of the guide, with a port that is set only in the mounted file.
a_mounted_configuration_is_used() {
    local file
    file=$(mktemp)
    cat >"$file" <<'END'
apiVersion: astromesh/v1
kind: RuntimeConfig
metadata: {name: mine}
spec: {api: {port: 9000}, mesh: {enabled: true, node_name: mine}}
END
    chmod a+r "$file"
    start -v "$file:/etc/astromesh/runtime.yaml:ro" -e ASTROMESH_AUTO_CONFIG=false -p 127.0.0.1::9000 "$image"
    within 10 ctl "$id" healthcheck
    expect "$(ctl "$id" mesh status)" 'Here      mine (role mine'
    expect "$(curl -sf "http://$(docker port "$id" 9000)/v1/mesh/state")" '"name":"mine"'
    expect "$(logged "$id")" 'configured by /etc/astromesh/runtime.yaml'
    within 30 is_healthy "$id"
    discard "$id"

    # The mounted file is also used without the variable, and with a read-only root file system.
    start --read-only --tmpfs /run/astromesh:uid=65532,gid=65532 -v "$file:/etc/astromesh/runtime.yaml:ro" "$image"
    within 10 ctl "$id" healthcheck
    expect "$(logged "$id")" 'using the mounted'
    discard "$id"
    rm "$file"

    local output code=0
    output=$(docker run --rm -e ASTROMESH_AUTO_CONFIG=false "$image" 2>&1) || code=$?
    equal "$code" 2 'exit code without a file'
    expect "$output" '[entrypoint] ERROR: No config at /etc/astromesh/runtime.yaml'
}

a_missing_mounted_file_is_reported() {
    local folder output code=0
    folder=$(mktemp -d)
    output=$(docker run --rm -v "$folder/runtime.yaml:/etc/astromesh/runtime.yaml:ro" -e ASTROMESH_AUTO_CONFIG=false \
        "$image" 2>&1) || code=$?
    equal "$code" 2 'exit code'
    expect "$output" 'is a folder: the file to be mounted there does not exist on the host'
    rm -r "$folder"
}

a_restart_generates_the_configuration_again() {
    start "$image"
    within 10 ctl "$id" healthcheck
    docker restart "$id" >/dev/null
    within 10 ctl "$id" healthcheck
    equal "$(logged "$id" | grep -c 'Made /etc/astromesh/runtime.yaml')" 2 'number of generated configurations'
    discard "$id"
}

keys_reach_the_daemon() {
    start -e OPENAI_API_KEY=key-one -e ANTHROPIC_API_KEY=key-two "$image"
    within 10 ctl "$id" healthcheck
    equal "$(docker exec "$id" cat /proc/1/comm)" astromeshd 'process 1'
    expect "$(docker exec "$id" sh -c 'tr "\0" "\n" </proc/1/environ')" \
        OPENAI_API_KEY=key-one ANTHROPIC_API_KEY=key-two
    [[ $(logged "$id") != *key-one* ]] || fail 'a key is in the log'
    discard "$id"
}

docker_stop_shuts_the_node_down_gracefully() {
    start "$image"
    within 10 ctl "$id" healthcheck
    docker stop --time 30 "$id" >/dev/null
    equal "$(docker inspect --format '{{.State.ExitCode}}' "$id")" 0 'exit code'
    expect "$(logged "$id")" 'SIGTERM: finishing the requests in flight' stopped
    discard "$id"
}

agents_can_be_mounted() {
    local folder
    folder=$(mktemp -d)
    cat >"$folder/parrot.agent.yaml" <<'END'
apiVersion: astromesh/v1
kind: Agent
metadata: {name: parrot}
spec: {identity: {description: repeats}, model: {primary: {provider: echo, model: echo}}}
END
    chmod -R a+rX "$folder"
    start -v "$folder:/etc/astromesh/agents:ro" "$image"
    within 10 ctl "$id" healthcheck
    equal "$(docker exec "$id" astromeshctl run parrot hello 2>/dev/null)" hello 'the answer'
    discard "$id"
    rm -r "$folder"
}

any_command_can_be_run() {
    expect "$(docker run --rm "$image" astromeshctl --version)" 'astromeshctl '
    expect "$(docker run --rm "$image" --check 2>&1)" 'is valid'
}

# The tests of entry.sh in containers.
entrypoint_part() {
    host=node-of-the-test
    local each
    for each in "${entry_tests[@]}"; do
        run_test "entrypoint $each (in a container)" "$each"
    done
}

enter() {
    local variables=() each
    for each; do
        variables+=(--env "$each")
    done
    code=0
    output=$(docker run --rm --hostname "$host" "${variables[@]}" "$image" sh -c \
        'entrypoint.sh --check && echo ---- && cat /etc/astromesh/runtime.yaml' 2>&1) || code=$?
    generated=''
    if [[ $output == *$'\n----\n'* ]]; then
        generated=${output#*$'\n----\n'}
        output=${output%%$'\n----\n'*}
    fi
}
