# Tests of the entrypoint. They run in a container (test.sh) and without one (tests/containers/entrypoint.sh). Both source this file and
# define:
#
#   enter [VARIABLE=value]...
#
# which runs the entrypoint with these variables and --check. It sets $code to the exit code, $output to the text that was
# printed, and $generated to the generated configuration.

entry_tests=(
    the_default_is_a_full_node_named_after_its_host
    each_role_has_its_profile
    each_role_in_a_mesh_has_its_profile
    the_node_name_can_be_set
    seeds_can_contain_spaces_and_omit_the_scheme
    the_port_can_be_set
    an_invalid_port_is_an_error_that_names_the_variable
    an_invalid_seed_is_an_error_that_names_the_variable
    a_missing_profile_is_an_error_that_lists_all_profiles
    a_switch_must_be_true_or_false
    a_switch_has_the_same_words_as_for_the_daemon
    empty_variables_are_ignored
    quotes_around_values_are_ignored
    special_characters_in_the_node_name_are_quoted
)

# The exit code of the daemon for a wrong configuration.
misconfigured=2

expect_output() {
    [[ $output == *"$1"* ]] || fail "expected in the output: $1"$'\n'"found: $output"
}

expect_line() {
    grep -qxF -- "$1" <<<"$generated" || fail "expected the line: $1"$'\n'"in: $generated"
}

expect_exit() {
    ((code == $1)) || fail "expected exit code $1, found $code: $output"
}

the_default_is_a_full_node_named_after_its_host() {
    enter
    expect_exit 0
    expect_output 'Made '
    expect_output '/profiles/full.yaml'
    expect_output "is valid: node $host, role full, on 0.0.0.0:8000; the mesh is off"
    expect_line "    node_name: $host"
    expect_line '    port: 8000'
}

each_role_has_its_profile() {
    local role
    for role in full gateway worker inference; do
        enter ASTROMESH_ROLE="$role"
        expect_exit 0
        expect_output "/profiles/$role.yaml"
        expect_output "role $role,"
        expect_output 'the mesh is off'
        expect_line "  name: $role"
    done
}

each_role_in_a_mesh_has_its_profile() {
    local role seeds
    for role in gateway worker inference; do
        enter ASTROMESH_ROLE="$role" ASTROMESH_MESH_ENABLED=true
        expect_exit 0
        expect_output "/profiles/mesh-$role.yaml"
        expect_output "role $role,"
        case $role in gateway) seeds='without seeds' ;; *) seeds='with 1 seed(s)' ;; esac
        expect_output "the mesh is on, $seeds"
        expect_line "  name: mesh-$role"
        expect_line '    enabled: true'
        [[ $role == gateway ]] || expect_line '    - http://gateway:8000'
    done
}

the_node_name_can_be_set() {
    enter ASTROMESH_NODE_NAME=gate-7
    expect_exit 0
    expect_output 'node gate-7,'
    expect_line '    node_name: gate-7'
}

seeds_can_contain_spaces_and_omit_the_scheme() {
    enter ASTROMESH_ROLE=worker ASTROMESH_MESH_ENABLED=true \
        ASTROMESH_SEEDS=' http://one:8000 , http://two:8000/,three:8000,'
    expect_exit 0
    expect_output 'with 3 seed(s)'
    expect_line '    - http://one:8000'
    [[ $generated != *http://gateway:8000* ]] || fail "the seed of the profile was not replaced: $generated"
}

the_port_can_be_set() {
    enter ASTROMESH_PORT=9000
    expect_exit 0
    expect_output 'on 0.0.0.0:9000'
    expect_line '    port: 9000'
}

an_invalid_port_is_an_error_that_names_the_variable() {
    local port
    for port in 'eight thousand' 0 65536 -1; do
        enter ASTROMESH_PORT="$port"
        expect_exit "$misconfigured"
        expect_output 'astromeshd: ASTROMESH_PORT: expected a port from 1 to 65535'
        [[ -z $generated ]] || fail "the entrypoint wrote a configuration: $generated"
    done
}

an_invalid_seed_is_an_error_that_names_the_variable() {
    enter ASTROMESH_ROLE=worker ASTROMESH_MESH_ENABLED=true ASTROMESH_SEEDS='http://one:8000,ftp://two:8000'
    expect_exit "$misconfigured"
    expect_output 'astromeshd: ASTROMESH_SEEDS: '
    expect_output 'ftp://two:8000'
}

a_missing_profile_is_an_error_that_lists_all_profiles() {
    enter ASTROMESH_ROLE=full ASTROMESH_MESH_ENABLED=true
    expect_exit "$misconfigured"
    expect_output '[entrypoint] ERROR: Profile not found: '
    expect_output '/profiles/mesh-full.yaml'
    local name
    for name in full gateway worker inference mesh-gateway mesh-worker mesh-inference; do
        expect_output "[entrypoint]   $name"
    done
    enter ASTROMESH_ROLE=manager
    expect_exit "$misconfigured"
    expect_output '[entrypoint] ERROR: Profile not found: '
    expect_output '/profiles/manager.yaml'
}

a_switch_must_be_true_or_false() {
    local name
    for name in ASTROMESH_MESH_ENABLED ASTROMESH_AUTO_CONFIG; do
        enter "$name=maybe"
        expect_exit "$misconfigured"
        expect_output "astromeshd: $name: expected true or false"
    done
    enter ASTROMESH_ROLE=gateway ASTROMESH_MESH_ENABLED=TRUE
    expect_exit 0
    expect_output '/profiles/mesh-gateway.yaml'
}

a_switch_has_the_same_words_as_for_the_daemon() {
    local word
    for word in 1 yes On; do
        enter ASTROMESH_ROLE=worker ASTROMESH_MESH_ENABLED="$word"
        expect_output 'the mesh is on, with 1 seed(s)'
    done
    for word in 0 no OFF; do
        enter ASTROMESH_ROLE=worker ASTROMESH_MESH_ENABLED="$word"
        expect_output 'the mesh is off, with 1 peer(s)'
    done
}

empty_variables_are_ignored() {
    enter ASTROMESH_ROLE= ASTROMESH_MESH_ENABLED= ASTROMESH_NODE_NAME= ASTROMESH_SEEDS= ASTROMESH_PORT= \
        ASTROMESH_AUTO_CONFIG=
    expect_exit 0
    expect_output "is valid: node $host, role full, on 0.0.0.0:8000; the mesh is off"
}

# `docker run --env-file` keeps them.
quotes_around_values_are_ignored() {
    enter ASTROMESH_ROLE='"worker"' ASTROMESH_MESH_ENABLED="'true'" ASTROMESH_NODE_NAME='"gpu-1"' ASTROMESH_PORT='"9000"'
    expect_exit 0
    expect_output '/profiles/mesh-worker.yaml'
    expect_output 'is valid: node gpu-1, role worker, on 0.0.0.0:9000; the mesh is on'
    enter ASTROMESH_ROLE='""'
    expect_output '/profiles/full.yaml'
}

special_characters_in_the_node_name_are_quoted() {
    local name
    for name in 'yes' '12' 'a: b # c' "it's \"quoted\"" '&anchor' 'größer'; do
        enter ASTROMESH_NODE_NAME="$name"
        expect_exit 0
        expect_output "node $name,"
    done
}
