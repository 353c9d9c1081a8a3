#!/usr/bin/env bash
# Tests the entrypoint of the image without a container. A temporary folder replaces /etc/astromesh. Tests that also run in a
# container are in tests/containers/suite/entry.sh.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
root=$PWD
source tests/support/runner.sh
source tests/containers/suite/entry.sh

cargo test --locked -q --workspace --no-run # makes the daemon, unless `cargo test` has done so
binaries=$(cd "${CARGO_TARGET_DIR:-target}/debug" && pwd)
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
host=$(hostname)
script=$root/recipes/container/entrypoint.sh

# Creates the content of /etc/astromesh as in the image, without a generated configuration.
fresh() {
    rm -rf "$scratch/etc"
    mkdir "$scratch/etc"
    cp -r "$root/profiles" "$scratch/etc/"
}

# Like `enter`, but keeps the folder. Arguments after -- replace --check.
enter_again() {
    local variables=()
    while (($# > 0)) && [[ $1 != -- ]]; do
        variables+=("$1")
        shift
    done
    (($# == 0)) && set -- --check || shift
    code=0
    output=$("$root/tests/support/launch.sh" env -C "$scratch" PATH="$binaries:$PATH" ASTROMESH_ETC="$scratch/etc" "${variables[@]}" \
        "$script" "$@" 2>&1) || code=$?
    generated=$(cat "$scratch/etc/runtime.yaml" 2>/dev/null) || true
}

enter() {
    fresh
    enter_again "$@"
}

a_mounted_folder_without_a_file_is_an_error() {
    fresh
    rm -r "$scratch/etc/profiles"
    enter_again
    [[ $code == 2 && $output == *'has no runtime.yaml'* && $output != *'Available profiles'* ]] || fail "$code: $output"
}

without_auto_config_a_missing_file_is_an_error() {
    local off
    for off in false 0 no Off; do
        enter ASTROMESH_AUTO_CONFIG="$off"
        expect_exit "$misconfigured"
        expect_output "[entrypoint] ERROR: No config at $scratch/etc/runtime.yaml"
    done
}

a_seed_as_a_flag_selects_the_profile_for_a_mesh() {
    enter ASTROMESH_ROLE=worker -- --seed 10.0.0.1:8000 --seed 10.0.0.2:8000 --check
    expect_output '/profiles/mesh-worker.yaml'
    expect_output 'the mesh is on, with 2 seed(s)'
    enter -- --seed=10.0.0.1:8000 --check
    expect_output 'role full, on 0.0.0.0:8000; the mesh is on, with 1 seed(s)'
}

mine='apiVersion: astromesh/v1
kind: RuntimeConfig
metadata: {name: mine}
spec: {api: {port: 9100}}'

without_auto_config_the_variables_are_ignored() {
    fresh
    printf '%s\n' "$mine" >"$scratch/etc/runtime.yaml"
    enter_again ASTROMESH_AUTO_CONFIG=false ASTROMESH_PORT=9000
    expect_exit 0
    expect_output 'using'
    expect_output 'role mine, on 0.0.0.0:9100'
    expect_output 'ASTROMESH_PORT is ignored'
    [[ $generated == "$mine" ]] || fail "the file was changed: $generated"
}

a_mounted_file_is_not_overwritten() {
    fresh
    printf '%s\n' "$mine" >"$scratch/etc/runtime.yaml"
    enter_again ASTROMESH_PORT=9000
    expect_exit 0
    expect_output 'using the mounted'
    expect_output 'role mine, on 0.0.0.0:9000'
    [[ $generated == "$mine" ]] || fail "the file was changed: $generated"
}

a_generated_file_is_replaced_at_each_start() {
    enter ASTROMESH_PORT=9000
    enter_again ASTROMESH_PORT=9001
    expect_exit 0
    expect_line '    port: 9001'
}

a_generated_file_does_not_count_as_mounted() {
    enter
    enter_again ASTROMESH_AUTO_CONFIG=false
    expect_exit "$misconfigured"
    expect_output 'No config at'
}

a_copy_of_the_generated_file_is_used_and_kept() {
    enter ASTROMESH_PORT=9100
    local copy=$generated
    rm "$scratch/etc/runtime.yaml"
    printf '%s\n' "$copy" >"$scratch/etc/runtime.yaml"
    enter_again
    expect_exit 0
    expect_output 'on 0.0.0.0:9100'
    [[ $generated == "$copy" ]] || fail "the file was changed: $generated"
}

# A limit of 0 for the size of files stands in for the full disk.
a_start_on_a_full_disk_does_not_block_the_next_one() {
    enter
    (
        trap '' XFSZ
        ulimit -f 0
        enter_again ASTROMESH_ROLE=worker
        [[ $code == 0 && $output == *'uses its built-in profile'*'role worker'* ]]
    ) || fail 'the node did not start with its built-in profile'
    enter_again ASTROMESH_ROLE=gateway
    expect_exit 0
    expect_line '  name: gateway'
}

a_folder_instead_of_the_file_is_reported() {
    local switch
    for switch in true false; do
        fresh
        mkdir "$scratch/etc/runtime.yaml"
        enter_again ASTROMESH_AUTO_CONFIG="$switch"
        expect_exit "$misconfigured"
        expect_output 'is a folder: the file to be mounted there does not exist on the host'
    done
}

a_location_that_is_not_writable_is_only_needed_for_a_custom_profile() {
    fresh
    ln -s "$scratch/nowhere/runtime.yaml" "$scratch/etc/runtime.yaml"
    enter_again ASTROMESH_ROLE=worker ASTROMESH_PORT=9100
    expect_exit 0
    expect_output 'role worker, on 0.0.0.0:9100'
    printf '%s\n' "$mine" >"$scratch/etc/profiles/worker.yaml"
    enter_again ASTROMESH_ROLE=worker
    expect_exit "$misconfigured"
    expect_output "[entrypoint] ERROR: Cannot write $scratch/etc/runtime.yaml"
    expect_output "mount a tmpfs at $scratch/nowhere"
}

a_custom_profile_can_be_selected() {
    fresh
    printf '%s\n' "$mine" >"$scratch/etc/profiles/mesh-mine.yaml"
    enter_again ASTROMESH_ROLE=mine ASTROMESH_MESH_ENABLED=true
    expect_exit 0
    expect_output 'role mine, on 0.0.0.0:9100; the mesh is on, without seeds'
}

a_command_runs_instead_of_the_daemon() {
    enter -- astromeshd --version
    expect_exit 0
    [[ $output == 'astromeshd '* ]] || fail "output: $output"
    [[ -z $generated ]] || fail 'the entrypoint wrote a configuration'
}

# A fake daemon prints its process id, keys and arguments.
the_daemon_replaces_the_script_and_receives_the_keys() {
    mkdir -p "$scratch/stand-in"
    cat >"$scratch/stand-in/astromeshd" <<'END'
#!/bin/sh
case "$*" in *--print) exit 0 ;; esac
echo "process $$ $OPENAI_API_KEY $ANTHROPIC_API_KEY $*"
END
    chmod +x "$scratch/stand-in/astromeshd"
    fresh
    local started
    output=$(env -i PATH="$scratch/stand-in:$PATH" ASTROMESH_ETC="$scratch/etc" OPENAI_API_KEY=one ANTHROPIC_API_KEY=two \
        sh -c 'echo "script $$"; exec "$0" --port 9000' "$script" 2>/dev/null)
    started=$(sed -n 's/^script //p' <<<"$output")
    expect_output "process $started one two --config $scratch/etc/runtime.yaml --port 9000"
}

for each in "${entry_tests[@]}" \
    without_auto_config_a_missing_file_is_an_error \
    without_auto_config_the_variables_are_ignored \
    a_mounted_file_is_not_overwritten \
    a_generated_file_is_replaced_at_each_start \
    a_generated_file_does_not_count_as_mounted \
    a_copy_of_the_generated_file_is_used_and_kept \
    a_start_on_a_full_disk_does_not_block_the_next_one \
    a_folder_instead_of_the_file_is_reported \
    a_location_that_is_not_writable_is_only_needed_for_a_custom_profile \
    a_custom_profile_can_be_selected \
    a_seed_as_a_flag_selects_the_profile_for_a_mesh \
    a_command_runs_instead_of_the_daemon \
    the_daemon_replaces_the_script_and_receives_the_keys; do
    run_test "entrypoint $each" "$each"
done
run_test 'a mounted folder without runtime.yaml is an error' a_mounted_folder_without_a_file_is_an_error
conclude
