# shellcheck shell=bash
# Tests of where a container takes its configuration from, beside its volume. Sourced by test.sh.

declare -g id image mark # from docker.sh

configuration_part() {
    local each
    for each in the_generated_file_is_not_on_the_volume the_generated_file_of_an_earlier_release_is_replaced \
        an_edited_copy_is_used_and_kept a_file_can_be_copied_into_an_image a_node_can_begin_a_mesh the_health_check_follows_the_flags \
        status_warns_only_of_a_generated_file; do
        run_test "configuration $each" "$each"
    done
}

# Sets $folder to a new folder that any user may write.
make_folder() {
    folder=$(mktemp -d)
    chmod 1777 "$folder"
    # shellcheck disable=SC2064 # the folder is known now
    trap "docker run --rm --user 0 -v $folder:/folder $image find /folder -mindepth 1 -maxdepth 1 -exec rm -r {} +; rmdir $folder" EXIT
}

the_generated_file_is_not_on_the_volume() {
    make_folder
    local user
    for user in 65532:gateway 1000:worker; do
        expect "$(docker run --rm --read-only --user "${user%:*}" -v "$folder:/run/astromesh" -e "ASTROMESH_ROLE=${user#*:}" "$image" \
            sh -c 'entrypoint.sh --check && cat /etc/astromesh/runtime.yaml' 2>&1)" "  name: ${user#*:}"
    done
    equal "$(find "$folder" -name '*.yaml*')" '' 'files on the volume'
}

the_generated_file_of_an_earlier_release_is_replaced() {
    make_folder
    local text
    for text in '' $'# Made by the entrypoint from /etc/astromesh/profiles/full.yaml at each start\napiVersion: astromesh/v1\n'; do
        printf '%s' "$text" >"$folder/runtime.yaml"
        expect "$(docker run --rm --read-only -v "$folder:/run/astromesh" -e ASTROMESH_ROLE=worker "$image" --check 2>&1)" 'role worker'
        expect "$(docker run --rm -v "$folder:/run/astromesh" -e ASTROMESH_AUTO_CONFIG=false "$image" 2>&1 || true)" 'No config at'
    done
}

# Writes the generated file with another port to $folder/runtime.yaml.
save_edited_copy() {
    make_folder
    docker run --rm "$image" sh -c 'entrypoint.sh --check >/dev/null 2>&1 && cat /etc/astromesh/runtime.yaml' |
        sed 's/port: 8000/port: 9100/' >"$folder/runtime.yaml"
    chmod 666 "$folder/runtime.yaml"
}

an_edited_copy_is_used_and_kept() {
    save_edited_copy
    local mount before
    before=$(cat "$folder/runtime.yaml")
    for mount in "$folder/runtime.yaml:/etc/astromesh/runtime.yaml"{,:ro} "$folder:/run/astromesh"; do
        expect "$(docker run --rm -v "$mount" "$image" --check 2>&1)" 'using the mounted' '0.0.0.0:9100'
        equal "$(cat "$folder/runtime.yaml")" "$before" "the file after a start with $mount"
    done
}

a_file_can_be_copied_into_an_image() {
    save_edited_copy
    printf 'FROM %s\nCOPY runtime.yaml /etc/astromesh/runtime.yaml\n' "$image" >"$folder/Dockerfile"
    docker build --tag "$mark-derived" "$folder"
    local output beside_older
    output=$(docker run --rm --tmpfs /run/astromesh:uid=65532 "$mark-derived" --check 2>&1) || true
    mkdir -m 755 "$folder/volume"
    sed 's/9100/9200/' "$folder/runtime.yaml" | install -m 644 /dev/stdin "$folder/volume/runtime.yaml"
    beside_older=$(docker run --rm -v "$folder/volume:/run/astromesh" "$mark-derived" --check 2>&1) || true
    docker rmi "$mark-derived"
    expect "$beside_older" '0.0.0.0:9100'
    expect "$output" 'using the mounted' '0.0.0.0:9100'
    id=$(docker create --label "test=$mark" "$image" --check)
    docker cp "$folder/runtime.yaml" "$id:/etc/astromesh/runtime.yaml"
    expect "$(docker start --attach "$id" 2>&1)" '0.0.0.0:9100'
}

a_node_can_begin_a_mesh() {
    start --network none --env SUDO_USER=ana "$image" --invite
    within 30 ctl "$id" mesh status
    expect "$(docker logs "$id" 2>&1)" 'use sudo for each later start'
    docker restart "$id"
    within 30 ctl "$id" mesh status
    discard "$id"
}

the_health_check_follows_the_flags() {
    local options
    for options in '--env=ASTROMESH_PORT=9001' '--init'; do
        start "$options" "$image" --port 9000
        within 30 ctl "$id" healthcheck
        discard "$id"
    done
}

status_warns_only_of_a_generated_file() {
    start --network none "$image"
    within 30 ctl "$id" status
    expect "$(ctl "$id" status)" 'generated at each start'
    expect "$(ctl "$id" doctor)" 'generated at each start'
    expect "$(ctl "$id" --json status)" '"settings_source":"/etc/astromesh/runtime.yaml"'
    discard "$id"
    save_edited_copy
    start --network none -v "$folder/runtime.yaml:/etc/astromesh/runtime.yaml" "$image"
    within 30 ctl "$id" status
    [[ $(ctl "$id" status) != *generated* ]] || fail 'status calls a mounted file generated'
    discard "$id"
}
