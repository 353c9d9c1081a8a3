#!/usr/bin/env bash
# Continues tests/manual/journey.py under a real systemd. One installation begins in a terminal, and one with the Debian package. An
# ordinary user, whose shell lacks the variables of the node, types the commands of the manual, and follows the advice of each error.
# After each step, and again after a reboot, the node must have its mesh, model, agent, session and revocation, and run the installed
# programs. It needs the same as systemd.sh.
#
#   tests/packaging/journey.sh PACKAGE [EARLIER_PACKAGE]     without the package of an earlier release, a changed copy stands in
set -euo pipefail
package=$(realpath "${1:?usage: tests/packaging/journey.sh PACKAGE [EARLIER_PACKAGE]}")
earlier_package=${2:+$(realpath "$2")}
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source tests/packaging/machine.sh
source tests/support/blocks.sh

pages=(docs/guides/install.md docs/operations/{data,maintenance,upgrade}.md) used_blocks=$scratch/blocks
state=/var/lib/astromesh
# The second container has the model server, and the other members.
network=$container peer=$container-peer
trap 'docker rm --force "$container" "$peer" >/dev/null 2>&1; docker network rm "$network" >/dev/null; rm -rf "$scratch"' EXIT
docker network create --internal "$network" >/dev/null

# Each step runs in a subshell, so what the check expects is in files.
remember() { echo "$2" >"$scratch/$1"; }
recall() { cat "$scratch/$1"; }

# on_peer COMMAND: runs on a terminal, with the home folder of the other member of the present mesh.
on_peer() {
    timeout 150 docker exec --tty --env "HOME=/srv/$(recall mesh)" --env "ASTROMESH_NODE_NAME=$(recall mesh)" "$peer" bash -ec "$1"
}

# The member starts without sessions and revocations, so that its copies cannot hide a loss.
start_peer() {
    on_peer 'mkdir -p ~; rm -f ~/.astromesh/node-*/{sessions.jsonl,revoked.json}
        start-stop-daemon --start --background --make-pidfile --pidfile /run/node.pid --startas /usr/bin/astromeshd -- --invite'
    within 60 on_peer 'astromeshctl mesh status'
}

stop_peer() {
    on_peer 'start-stop-daemon --stop --retry 90 --remove-pidfile --pidfile /run/node.pid'
}

join_command() {
    on_peer 'astromeshctl mesh invite' | grep -oE 'astromeshd --join [[:graph:]]+'
}

new_machines() {
    docker rm --force "$container" "$peer" >/dev/null 2>&1 || true
    docker run --detach --init --name "$peer" --network "$network" --network-alias models "$image" \
        python3 -c "$(cat tests/lab/model_server.py)" --kind vllm --host 0.0.0.0 9100 qwen3
    docker cp "$package" "$peer:/astromesh.deb"
    docker exec "$peer" sh -c 'dpkg --extract /astromesh.deb /opt && mv /opt/usr/bin/* /usr/bin'
    boot "$network"
    # The user has downloaded the programs to /opt, and confirms each question.
    as_root "echo 'Defaults secure_path=/usr/local/bin:/usr/sbin:/usr/bin:/opt/usr/bin' >/etc/sudoers.d/path
        echo 'APT::Get::Assume-Yes true; APT::Get::ReInstall true; APT::Get::allow-downgrades true;' >/etc/apt/apt.conf.d/yes"
    if [ -n "$earlier_package" ]; then
        docker cp "$earlier_package" "$container:/earlier.deb"
        as_root 'dpkg --extract /earlier.deb /earlier'
    else
        make_earlier_package
    fi
    remember mesh office
    remember turns 0
    remember release /opt
}

# type_block TEXT [SED_SCRIPT]: types the block of the manual that contains the text.
type_block() {
    local commands
    commands=$(block sh "$1" | sed -E "${2:-}")
    as_user "$commands"
}

# fails COMMAND: prints its error.
fails() {
    if as_user "$1" >"$scratch/error" 2>&1; then
        fail "$1 has succeeded: $(recall error)"
    fi
    recall error
}

# follow_advice TEXT: types the command with which the last such line of the text ends.
follow_advice() {
    local command
    command=$(grep -oP '(^ +|: )\Ksudo .*' <<<"$1" | tail -n 1) || fail "no command in: $1"
    as_user "$command"
}

# fails_with_advice COMMAND: follows that advice.
fails_with_advice() {
    fails "$1"
    follow_advice "$(recall error)"
}

# with_sudo_if_advised COMMAND
with_sudo_if_advised() {
    as_user "$1" 2>"$scratch/error" && return
    says 'with sudo' recall error
    as_user "sudo $1"
}

# chat CLIENT: calls as through a proxy, because programs on the machine itself need no token.
chat() {
    as_user "curl -sS -w 'status %{http_code}' -H 'X-Forwarded-For: 10.0.0.9' -H \"Authorization: Bearer \$(cat $1.token)\" \
        localhost:$(recall port)/v1/chat/completions -d '{\"model\": \"qwen3\", \"messages\": [{\"role\": \"user\", \"content\": \"hi\"}]}'"
}

has_its_data() {
    local turns
    within 60 says 'status 200' chat app
    says revoked chat guest
    says "Settings  $state/runtime.yaml" as_user 'astromeshctl status'
    turns=$(recall turns)
    says "\"$((2 * turns + 1)) messages\"" next_turn
    remember turns $((turns + 1))
}

next_turn() {
    as_user "curl -sS -H \"Authorization: Bearer \$(cat app.token)\" localhost:$(recall port)/v1/agents/helper/run \
        -d '{\"query\": \"hi\", \"session_id\": \"trip\"}'"
}

runs_the_installed_programs() {
    local pid
    pid=$(as_root 'systemctl show --value --property MainPID astromeshd')
    as_root "cmp /proc/$pid/exe $(recall release)/usr/bin/astromeshd"
    as_user "cmp \$(command -v astromeshctl) $(recall release)/usr/bin/astromeshctl"
}

check() {
    has_its_data
    runs_the_installed_programs
    start_peer
    within 60 says "$(recall mesh)" as_user 'astromeshctl mesh nodes | grep alive'
    stop_peer
}

checked() {
    "$@"
    check
    echo 'after the reboot:'
    docker restart -t 90 "$container"
    check
}

# add_model_and_agent SETTINGS AGENTS: prints the commands.
add_model_and_agent() {
    echo "echo '  providers: [{name: paid, base_url: \"http://models:9100/v1\", api_key_env: PAID_API_KEY}]' >>$1; mkdir -p $2
        echo '{apiVersion: astromesh/v1, kind: Agent, metadata: {name: helper}, spec: {model: {primary: {model: qwen3}}}}' >$2/helper.agent.yaml"
}

add_variable() {
    type_block sudoedit 's/sudoedit/echo PAID_API_KEY=invented | sudo tee -a/'
    as_user 'sudo systemctl restart astromeshd'
}

new_tokens() {
    with_sudo_if_advised 'astromeshctl key client app --can run,models >app.token'
    with_sudo_if_advised 'astromeshctl key client guest --can run,models >guest.token'
}

install_package() {
    type_block recipes/package/build.sh '/build.sh/d; s|\S+\.deb|/astromesh.deb|'
}

a_node_in_a_terminal_becomes_the_service() {
    # Not the default, so that the commands must find it.
    remember port 8005
    start_peer
    as_user "PAID_API_KEY=invented $(join_command) --port 8005 >log 2>&1 &"
    within 60 says 'Joined office' as_user 'cat log'
    as_user "$(add_model_and_agent .astromesh/runtime.yaml .astromesh/agents)"
    new_tokens
    as_user 'astromeshctl key revoke guest'
    stop_peer
    within 60 as_user 'astromeshctl run helper hello'
    says '"1 messages"' next_turn
    remember turns 1
    fails 'sudo PAID_API_KEY=invented astromeshctl service install'
    says /etc/default/astromeshd recall error
    says 600 as_user 'stat -c %a /etc/default/astromeshd'
    [[ $(recall error; as_root "cat /etc/default/astromeshd $state/runtime.yaml") != *invented* ]] || fail 'the API key was copied'
    add_variable
}

the_package_comes_first() {
    remember port 8000
    install_package
    start_peer
    as_user "$(join_command)"
    as_root "$(add_model_and_agent $state/runtime.yaml /etc/astromesh/agents)"
    add_variable
    new_tokens
    local command
    for command in 'mesh status --wait 2' 'key revoke guest' 'mesh invite' 'mesh drain' 'mesh undrain' yield 'yield --end'; do
        with_sudo_if_advised "astromeshctl $command"
    done
    stop_peer
}

back_up() {
    type_block 'tar -c'
    says astromesh/./mesh.key as_user 'tar -tf backup.tar.gz'
}

service_install_goes_back() {
    as_user 'sudo /earlier/usr/bin/astromeshctl service install'
    # The programs of the stand-in write the present unit.
    as_root "sed -i 's/^User=.*/DynamicUser=yes/' /etc/systemd/system/astromeshd.service; systemctl daemon-reload; systemctl restart astromeshd"
    as_root "test -L $state"
    back_up
    remember release /earlier
}

service_install_upgrades() {
    as_user 'sudo /opt/usr/bin/astromeshctl service install'
    remember release /opt
}

the_package_replaces_the_service() {
    local warning
    service_install_goes_back
    warning=$(as_user 'sudo apt-get install /astromesh.deb' 2>&1 | tr -d '\r')
    fails 'sudo /usr/bin/astromeshctl service install'
    says "$(recall error | tail -n 1)" echo "$warning"
    follow_advice "$warning"
    says 'not those in /earlier/new' as_root 'cp -r /opt/usr/bin /earlier/new; /earlier/new/astromeshctl service install'
    remember release /opt
}

a_second_folder_of_agents_is_named() {
    as_user 'sudo mkdir /etc/astromesh/agents; sudo systemctl restart astromeshd'
    within 60 says "$state/agents/helper.agent.yaml is ignored" as_user 'astromeshctl status'
    as_user "sudo mv $state/agents/helper.agent.yaml /etc/astromesh/agents; sudo systemctl restart astromeshd"
}

# change_package FILE RELEASE
change_package() {
    start_peer
    # This user has no copy of the key, and the errors of an earlier release may not name sudo.
    type_block 'reason upgrade' "1s/^/sudo /; s|\S+\.deb|$1|; s/--wait 3/--wait 2/"
    stop_peer
    remember release "$2"
}

the_package_goes_back() { change_package /earlier.deb /earlier; }
the_package_upgrades() { change_package /astromesh.deb /opt; }

# In another mesh, the node begins without the session and the revocation of the last one.
begin_in_the_new_mesh() {
    new_tokens
    within 60 says 'status 200' chat guest
    as_root "grep -q trip $state/left-*/sessions.jsonl"
    with_sudo_if_advised 'astromeshctl key revoke guest'
    remember turns 0
}

a_move_by_the_manual() {
    remember mesh studio
    start_peer
    type_block 'sudo astromeshd --join' "s/astromeshd --join .*/$(join_command)/"
    begin_in_the_new_mesh
    stop_peer
}

a_move_by_the_errors() {
    local join
    remember mesh attic
    start_peer
    # A second node would not end by itself.
    join="timeout 30 $(join_command)"
    says 'with sudo' fails "$join"
    with_sudo_if_advised 'astromeshctl mesh leave'
    fails_with_advice "sudo $join"
    as_user "sudo $join; test ! -e .astromesh/runtime.yaml"
    begin_in_the_new_mesh
    stop_peer
}

a_service_that_missed_a_removal_joins_again() {
    as_user 'sudo systemctl stop astromeshd'
    start_peer
    as_user "mkdir laptop; HOME=~/laptop ASTROMESH_NODE_NAME=laptop $(join_command) --port 8009 >log 2>&1 &"
    within 60 says Joined as_user 'cat log'
    on_peer 'astromeshctl mesh remove laptop </dev/null'
    # This also ends the second node.
    docker restart -t 90 "$container"
    within 60 says 'in no mesh any more' as_user 'astromeshctl status'
    with_sudo_if_advised "$(join_command)"
    new_tokens
    stop_peer
}

root_runs_the_node_in_a_terminal() {
    as_user 'sudo systemctl stop astromeshd'
    as_root "PAID_API_KEY=invented astromeshd >/run/node.log 2>&1 & echo \$! >/run/node.pid"
    within 60 says 'status 200' chat app
    as_user 'sudo astromeshctl key revoke visitor'
    says revoked.json as_root "find $state -user root"
    as_root 'start-stop-daemon --stop --retry KILL/30 --pidfile /run/node.pid; systemctl start astromeshd'
}

# back_up_and_uninstall TEXT: uninstalls with the block that has this text.
back_up_and_uninstall() {
    back_up
    type_block "$1"
    as_user 'rm -f .astromesh/mesh.key'
    [ -z "$(as_root 'find /var/lib /etc -name mesh.key -o -name sessions.jsonl')" ] || fail 'the uninstall has left data'
    fails "curl -sS localhost:$(recall port)/healthz"
}

the_service_is_uninstalled_and_restored() {
    back_up_and_uninstall 'service remove'
    type_block 'tar -x'
}

the_package_is_purged_and_restored() {
    back_up_and_uninstall 'apt-get purge'
    as_user 'sudo apt-get install /astromesh.deb'
    type_block 'tar -x'
}

# journey STEP...: ends at the first failure, because each step builds on those before.
journey() {
    local step failed_before=$failed
    run_test 'new machines' new_machines
    for step; do
        ((failed == failed_before)) || break
        run_test "${step//_/ }" checked "$step"
    done
    ((failed == failed_before)) || as_root 'journalctl -n 30 -u astromeshd' || true
}

journey a_node_in_a_terminal_becomes_the_service service_install_goes_back service_install_upgrades a_move_by_the_errors \
    the_service_is_uninstalled_and_restored the_package_replaces_the_service a_second_folder_of_agents_is_named a_move_by_the_manual \
    the_package_is_purged_and_restored
journey the_package_comes_first a_move_by_the_errors a_service_that_missed_a_removal_joins_again root_runs_the_node_in_a_terminal \
    the_package_goes_back the_package_upgrades the_package_is_purged_and_restored
conclude
