#!/usr/bin/env bash
# Starts a program under test so that it finds no real node of this machine: not its folder, not its key, and not its mesh. Each test, script
# and benchmark starts astromeshd and astromeshctl through this, and `lab::program` does so for Rust.
# Exit code 3: this machine has a node that cannot be hidden. Otherwise the command takes the place of this process.
#
#   tests/support/launch.sh [NAME=VALUE]... COMMAND...    runs in /, with only PATH, a HOME that does not exist, and these variables
#   tests/support/launch.sh --as-is COMMAND...            for a caller that has chosen the folder and all variables itself
#   tests/support/launch.sh --script COMMAND...           for a script that starts many programs, and chooses these for each of them
#
# No variable turns off /etc/astromesh or /var/lib/astromesh, so a mount namespace covers them with empty folders. A single program gets one
# only if they have files. A script always gets one, because `--invite` writes there, and its namespace also covers ~/.astromesh.
set -euo pipefail

folders=(/etc/astromesh /var/lib/astromesh)

has_node() {
    local folder
    for folder in "${folders[@]}"; do
        # Only root can look into the folder of a service.
        if [[ -d $folder ]] && { [[ ! -r $folder ]] || compgen -G "$folder/*" >/dev/null; }; then
            return 0
        fi
    done
    return 1
}

case ${1:-} in
    --as-is)
        shift
        # Without the variable, a program takes the home folder from the list of users.
        export HOME=${HOME:-/nonexistent}
        has_node || exec "$@"
        ;;
    --script)
        shift
        mkdir -p /var/lib/astromesh 2>/dev/null || true
        folders+=("${HOME:-}/.astromesh" "$(unset HOME && echo ~)/.astromesh")
        ;;
    *)
        cd /
        set -- env -i PATH="$PATH" HOME=/nonexistent "$@"
        has_node || exec "$@"
        ;;
esac

# The command may have a PATH without these.
tool() {
    PATH=/usr/sbin:/usr/bin:/sbin:/bin:$PATH type -P "$1" || echo "$1"
}
unshare=$(tool unshare) namespace=(--mount)
if ((EUID != 0)); then
    # Only root may mount. The command then gets its user back, and with that loses the rights of root.
    namespace+=(--map-root-user)
    set -- "$unshare" --map-user="$EUID" --map-group="${GROUPS[0]}" "$@"
fi
if ! "$unshare" "${namespace[@]}" "$BASH" -c :; then
    echo "cannot hide ${folders[*]} from the test: allow user namespaces, run it as root, or use a machine without a node" >&2
    exit 3
fi
# shellcheck disable=SC2016 # the inner shell expands these
cover='mount=$1
    while shift && [[ $1 != -- ]]; do
        # Another test may remove an empty folder at this moment.
        if [[ -d $1 ]] && ! error=$("$mount" -t tmpfs -o mode=755 none "$1" 2>&1) && [[ -d $1 ]]; then
            echo "cannot hide $1 from the test: $error" >&2
            exit 3
        fi
    done
    exec "${@:2}"'
exec "$unshare" "${namespace[@]}" "$BASH" -c "$cover" launch.sh "$(tool mount)" "${folders[@]}" -- "$@"
