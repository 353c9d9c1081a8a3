#!/usr/bin/env bash
# Runs the service under a real systemd, in containers without a network: once from `service install`, and once from the Debian
# package. It needs root, Docker and mmdebstrap, which builds the image. Exits with 3 if this machine cannot run the test.
#
#   tests/packaging/systemd.sh PACKAGE
set -euo pipefail
package=$(realpath "${1:?usage: tests/packaging/systemd.sh PACKAGE}")
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source tests/packaging/machine.sh

state=/var/lib/astromesh
# Not the default, so that the commands must find it.
port=8005

# gets STATUS CLIENT [SCHEME]: calls as through a proxy, because programs on the machine itself need no token.
gets() {
    says "status $1" as_user "curl -sS -w 'status %{http_code}' --cacert /etc/astromesh/tls.crt -H 'X-Forwarded-For: 10.0.0.9' \
        -H \"Authorization: Bearer \$(cat $2.token)\" ${3:-http}://localhost:$port/v1/agents/echo/run -d '{\"query\": \"hi\"}'"
}

# add_agent FOLDER NAME: prints the command.
add_agent() {
    echo "mkdir -p $1; echo '{apiVersion: astromesh/v1, kind: Agent, metadata: {name: $2},
        spec: {model: {primary: {provider: echo, model: echo}}}}' >$1/$2.agent.yaml"
}

install_service() {
    as_user 'sudo /opt/usr/bin/astromeshctl service install' || fail "$(as_root 'journalctl -n 30 -u astromeshd')"
}

has_its_data() {
    within 60 as_user 'astromeshctl run helper hello'
    says completed as_user 'astromeshctl batch'
    says desk/batch as_user 'astromeshctl usage'
}

a_running_node_becomes_the_service() {
    as_user "(astromeshd --invite --port $port && touch ended) >log 2>&1 &"
    within 60 as_user 'astromeshctl status'
    as_user "$(add_agent .astromesh/agents helper); echo hello >questions.txt; astromeshctl batch questions.txt --model echo"
    as_user 'astromeshctl key client bob --can run >bob.token'
    gets 200 bob
    has_its_data
    says "to $state" install_service
    within 60 as_user 'test -e ended'
    has_its_data
    gets 200 bob
    [ "$(as_user 'ls -A .astromesh')" = mesh.key ] || fail "$(as_user 'ls -AR .astromesh')"
}

the_user_needs_no_sudo_and_others_get_no_key() {
    as_user 'astromeshctl key client eve --can run >eve.token; astromeshctl mesh drain; astromeshctl mesh undrain'
    within 60 gets 200 eve
    says 'Permission denied' as_user "cat $state/mesh.key"
    says 'Permission denied' as_root 'runuser -u nobody cat ~ana/.astromesh/mesh.key'
    says 401 as_root "runuser -u nobody -- astromeshctl --url localhost:$port mesh drain"
}

an_agent_is_added_and_a_token_is_revoked() {
    as_root "$(add_agent "$state/agents" second); sed -i '/^  api:/a\    revoked: [bob]' $state/runtime.yaml"
    within 60 as_user 'astromeshctl run second hello'
    within 60 gets 401 bob
}

# https_works CONFIGURATION
https_works() {
    local files=/etc/astromesh/tls command
    as_root "mkdir -p /etc/astromesh
        openssl req -x509 -newkey rsa:2048 -nodes -days 90 -subj /CN=localhost -keyout $files.key -out $files.crt 2>/dev/null
        sed -i '/^  api:/a\    tls: {certificate: $files.crt, key: $files.key}' $1"
    command=$(grep '^sudo chgrp' docs/operations/tokens.md)
    says failed as_root 'systemctl restart astromeshd'
    within 60 says "$command" as_root 'journalctl -u astromeshd'
    as_user "sudo systemctl stop astromeshd; $command; sudo systemctl start astromeshd"
    gets 200 eve https
    says 'Permission denied' as_user "cat $files.key"
}

has_its_changes() {
    has_its_data
    as_user 'astromeshctl run second hello'
    gets 401 bob https
    gets 200 eve https
}

an_update_changes_nothing() {
    install_service
    as_root 'HOME=~ana /opt/usr/bin/astromeshctl service install'
    has_its_changes
}

a_reboot_changes_nothing() {
    docker restart -t 90 "$container"
    has_its_changes
}

an_uninstalled_service_keeps_its_data() {
    says "still in $state" as_user 'sudo astromeshctl service uninstall'
    as_user 'astromeshd >log 2>&1 & echo $! >pid'
    within 60 says "moved to $state" as_user 'cat log'
    as_user 'xargs -I PID bash -c "kill PID" <pid'
    install_service
    has_its_changes
}

a_replaced_key_does_not_return() {
    as_root "astromeshctl key new >$state/mesh.key; HOME=~ana /opt/usr/bin/astromeshctl service install"
    gets 401 eve
    has_its_data
    says 'with sudo' as_user 'astromeshctl key client eve --can run'
    says 'with sudo' as_user 'astromeshctl mesh drain'
    as_user 'sudo astromeshctl key client eve --can run >eve.token'
    gets 200 eve
}

a_second_node_keeps_its_own_mesh() {
    local flags
    for flags in '--port 8009' ''; do
        as_user "astromeshd --invite $flags >log 2>&1 & echo \$! >pid"
        within 60 says 'Page: http://localhost:8009' as_user 'cat log'
        as_user 'start-stop-daemon --stop --retry 90 --pidfile pid; rm log'
    done
}

# Earlier packages added no user.
the_package_replaces_a_dynamic_user() {
    make_earlier_package
    as_root 'dpkg --install /earlier.deb; userdel astromeshd; systemctl enable --now astromeshd'
    as_user 'touch eve.token; echo hello >questions.txt; astromeshctl batch questions.txt --model echo'
    as_root 'dpkg --install /astromesh.deb; grep ^astromeshd: /etc/group; systemctl restart astromeshd'
    says completed as_user 'astromeshctl batch'
    says "$(as_root 'grep ^astromeshd: /etc/passwd | cut -d : -f 3')" as_root 'systemctl show --property UID astromeshd'
}

# changes_nothing ERROR COMMAND: the installer fails, and the node keeps running in the home folder.
changes_nothing() {
    says "$1" as_user "if $2 >output 2>&1; then echo succeeded; else cat output; fi"
    as_user "astromeshctl status; test -e .astromesh/runtime.yaml
        test ! -e $state; test ! -e /usr/local/bin/astromeshd; test ! -e /usr/bin/astromeshd"
}

an_installer_that_cannot_finish_moves_nothing() {
    local install='/opt/usr/bin/astromeshctl service install'
    as_user 'astromeshd --invite >log 2>&1 &'
    within 60 as_user 'astromeshctl status'
    changes_nothing sudo "$install"
    changes_nothing 'cannot reach systemd' "sudo unshare --mount sh -c 'mount -t tmpfs none /run; $install'"
    as_root 'mount --bind /bin/false /usr/sbin/useradd'
    changes_nothing 'cannot add the user' "sudo $install"
    changes_nothing 'cannot add the user' 'sudo dpkg --install /astromesh.deb'
    # The group may be left from a user that was deleted.
    as_root 'umount /usr/sbin/useradd; groupadd --system astromeshd'
    says /etc/default/astromeshd install_service
    as_root 'systemctl is-active astromeshd'
}

a_strict_umask_closes_only_the_data() {
    as_root 'rmdir /usr/local/bin'
    as_user 'umask 027; cp -r /opt/usr/bin .; bin/astromeshd --invite >log 2>&1 &'
    within 60 as_user 'astromeshctl status'
    as_user 'umask 027; sudo bin/astromeshctl service install'
    says "$state/runtime.yaml" as_user '/usr/local/bin/astromeshctl status'
    says '700 600 600' as_root "stat -c %a $state $state/mesh.key /etc/default/astromeshd | xargs"
}

# invite_beside_the_service PORT: starts a node, which must get this port.
invite_beside_the_service() {
    as_user 'rm -f log; astromeshd --invite >log 2>&1 & echo $! >pid'
    within 60 says "Page: http://localhost:$1" as_user 'cat log'
    says 'This node is not the service' as_user 'cat log'
}

a_service_without_a_free_port_gets_one_from_invite() {
    as_user 'python3 -m http.server --bind 127.0.0.1 8000 >/dev/null 2>&1 &'
    within 60 as_user 'curl -sf localhost:8000'
    says 'another node on the same port' as_user 'sudo /opt/usr/bin/astromeshctl service install'
    invite_beside_the_service 8001
    install_service
    says '1 alive' as_user 'astromeshctl mesh status'
}

a_node_starts_beside_a_stopped_or_removed_service() {
    local command
    for command in 'systemctl stop astromeshd' 'systemctl disable astromeshd' 'rm /etc/systemd/system/astromeshd.service'; do
        as_root "$command"
        invite_beside_the_service 8001
        as_user 'start-stop-daemon --stop --retry 90 --pidfile pid; rm -r .astromesh'
    done
}

# The machine has no network, so the stranger comes through a virtual cable.
stranger_gets() {
    local pid address=192.168.7.1
    pid=$(docker inspect --format '{{.State.Pid}}' "$container")
    # shellcheck disable=SC2016 # for the inner shell
    says "status $1" unshare --net bash -ec '
        ip link add stranger type veth peer name owner netns "$1"
        ip address add 192.168.7.2/24 dev stranger && ip link set stranger up
        nsenter --target "$1" --net sh -ec "ip address add $2/24 dev owner && ip link set owner up"
        curl -sS -m 30 -w "status %{http_code}" "http://$2:8000/v1/agents/echo/run" -d "{\"query\": \"hi\"}" || true
        ip link delete stranger' - "$pid" "$address"
}

# a_new_service_admits_no_stranger COMMAND: the command installs the service.
a_new_service_admits_no_stranger() {
    boot
    as_user "$1"
    within 60 as_user 'astromeshctl run echo hello'
    stranger_gets 000
    says 'cannot connect' as_user 'astromeshctl doctor'
    as_user 'sudo astromeshd --invite'
    stranger_gets 401
}

run_test 'systemd starts' boot
run_test 'a running node becomes the service, with its agent, batch and usage' a_running_node_becomes_the_service
run_test 'its user needs no sudo, and other users get no key' the_user_needs_no_sudo_and_others_get_no_key
run_test 'an agent is added, and a token is revoked' an_agent_is_added_and_a_token_is_revoked
run_test 'HTTPS works as the manual and the error say' https_works "$state/runtime.yaml"
run_test 'an update changes nothing' an_update_changes_nothing
run_test 'a reboot changes nothing' a_reboot_changes_nothing
run_test 'an uninstalled service keeps its data' an_uninstalled_service_keeps_its_data
run_test 'a replaced key does not return' a_replaced_key_does_not_return
run_test 'a second node keeps its own mesh' a_second_node_keeps_its_own_mesh
port=8000
run_test 'systemd starts on a new machine' boot
run_test 'an upgrade of the package replaces a dynamic user' the_package_replaces_a_dynamic_user
run_test 'HTTPS works with the package' https_works /etc/astromesh/runtime.yaml
run_test 'systemd starts on a third machine' boot
run_test 'an installer that cannot finish moves nothing' an_installer_that_cannot_finish_moves_nothing
run_test 'systemd starts on a fourth machine' boot
run_test 'a strict umask closes only the data' a_strict_umask_closes_only_the_data
run_test 'systemd starts on a fifth machine' boot
run_test 'a service without a free port gets one from --invite' a_service_without_a_free_port_gets_one_from_invite
run_test 'a node starts beside a stopped or removed service' a_node_starts_beside_a_stopped_or_removed_service
run_test 'a new service admits no stranger' a_new_service_admits_no_stranger 'sudo /opt/usr/bin/astromeshctl service install'
run_test 'a new package admits no stranger' a_new_service_admits_no_stranger 'sudo dpkg --install /astromesh.deb; sudo astromeshctl service install'
conclude
