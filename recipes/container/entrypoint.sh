#!/bin/sh
# The entrypoint of the image. It writes /etc/astromesh/runtime.yaml from a profile and the ASTROMESH_* variables, and starts the
# daemon, which checks the variables.
#
# Options are passed to the daemon. If the first argument is not an option, the arguments are a command that runs instead.
# Tests set ASTROMESH_ETC to another folder for the configuration.
set -eu

# A container listens on all its addresses, unless its configuration or --host names one.
export ASTROMESH_DEFAULT_HOST="${ASTROMESH_DEFAULT_HOST:-0.0.0.0}"

etc=${ASTROMESH_ETC:-/etc/astromesh}
config=$etc/runtime.yaml
# In the image, the configuration is a link into /dev/shm, which each container may write and which is not on the volume.
target=$(readlink "$config" || echo "$config")
# A second name of the generated file. A mounted file is another file, also if it has the same text.
generated=$target.generated

say() {
    printf '[entrypoint] %s\n' "$*" >&2
}

# The exit code of the daemon for a wrong configuration.
fail() {
    say "ERROR: $*"
    exit 2
}

# Prints a word without white space and quotes, as the daemon reads it. `docker run --env-file` keeps quotes.
word() {
    printf '%s' "$1" | tr -d "[:space:]\"'"
}

# Prints `on` or `off` for each word that the daemon accepts for a switch, and nothing for others: the daemon rejects those.
switch() {
    case $(word "$1" | tr '[:upper:]' '[:lower:]') in
        true | yes | on | 1) echo on ;;
        false | no | off | 0) echo off ;;
    esac
}

# If a file to be mounted does not exist, Docker creates a folder.
refuse_folder() {
    if [ -d "$config" ]; then
        fail "$config is a folder: the file to be mounted there does not exist on the host"
    fi
}

# Makes a file count as mounted, unless another one is.
link_file() {
    if [ -f "$1" ] && [ ! -e "$config" ]; then
        ln -sf "$1" "$target" || fail "Cannot use $1: mount it at $config, or mount a tmpfs at ${target%/*}"
    fi
}

# `COPY` in a Dockerfile and `docker cp` write copied.yaml (see the Dockerfile). It comes before a file in the node's folder, which
# outlasts the image. Earlier images generated their file in that folder, and left it empty if the disk was full.
link_supplied_file() {
    link_file "$etc/copied.yaml"
    file=/run/astromesh/runtime.yaml
    [ -f "$file" ] || return 0
    if [ ! -s "$file" ] || head -n 1 "$file" | grep -q '^# Made by the entrypoint'; then
        rm -f "$file" 2>/dev/null || true
    else
        link_file "$file"
    fi
}

# The file of an earlier start is still there if its folder outlasts the container, as /dev/shm does in a pod.
remove_generated() {
    # shellcheck disable=SC3013 # dash and busybox have -ef
    if [ "$config" -ef "$generated" ]; then
        rm -f "$target" "$generated"
    fi
}

# The file gets its place only when it is complete.
generate() {
    rm -f "$generated" && printf '%s\n' "$1" >"$generated" && ln "$generated" "$target"
}

[ -n "${ASTROMESH_ETC:-}" ] || link_supplied_file

case ${1:-} in
    '' | -*) ;;
    *) exec "$@" ;;
esac

# A user that the image does not know gets the home folder /, where it cannot write.
if [ "${HOME:-}" = / ] && [ ! -w / ] && [ ! -e /.astromesh ]; then
    export HOME=/run/astromesh
fi

# 1. Use the mounted configuration.
remove_generated
if [ "$(switch "${ASTROMESH_AUTO_CONFIG:-}")" = off ]; then
    [ -e "$config" ] || fail "No config at $config: ASTROMESH_AUTO_CONFIG=false needs one to be mounted there"
    refuse_folder
    say "ASTROMESH_AUTO_CONFIG=false: using $config as it is"
    exec astromeshd --config "$config" "$@"
fi
refuse_folder
if [ -e "$config" ]; then
    say "using the mounted $config; variables override it"
    exec astromeshd --config "$config" "$@"
fi

# 2. Select the profile.
role=$(word "${ASTROMESH_ROLE:-}")
role=${role:-full}
profile=$etc/profiles/$role.yaml
mesh_profile=$etc/profiles/mesh-$role.yaml
[ "$(switch "${ASTROMESH_MESH_ENABLED:-}")" != on ] || profile=$mesh_profile
# The flag turns the mesh on, also for a role that has no profile for a mesh.
case " $* " in *' --seed'[\ =]*) [ ! -f "$mesh_profile" ] || profile=$mesh_profile ;; esac

if [ ! -f "$profile" ]; then
    say "ERROR: Profile not found: $profile"
    if [ ! -d "$etc/profiles" ]; then
        fail "The folder that is mounted at $etc has no runtime.yaml, and hides the profiles: add that file, or mount only $etc/agents"
    fi
    say "It is selected by ASTROMESH_ROLE=$role and ASTROMESH_MESH_ENABLED=${ASTROMESH_MESH_ENABLED:-false}. Available profiles:"
    for each in "$etc"/profiles/*.yaml; do
        name=${each##*/}
        say "  ${name%.yaml}"
    done
    exit 2
fi

# With --invite or --join, or once it has a mesh, the node has its configuration in its own folder.
has_mesh() {
    case " $* " in *' --invite '* | *' --join'[\ =]*) return 0 ;; esac
    [ -e "${HOME:-/}/.astromesh/runtime.yaml" ]
}
if [ "${profile##*/}" = full.yaml ] && has_mesh "$@"; then
    cd "$etc"
    exec astromeshd "$@"
fi

# 3. Write the configuration: the profile with the variables.
made=$(astromeshd --config "$profile" --print)
if ! generate "# Generated by the entrypoint from $profile
$made" 2>/dev/null; then
    # The daemon has the profiles of the image too. It looks for agents in the working folder.
    cd "$etc"
    if [ "$(astromeshd --print 2>/dev/null)" != "$made" ]; then
        fail "Cannot write $config: with a profile of your own, mount a tmpfs at ${target%/*}"
    fi
    say "Cannot write $config: the daemon uses its built-in profile, which is the same"
    exec astromeshd "$@"
fi
say "Made $config from $profile"

# 4. Start the daemon.
exec astromeshd --config "$config" "$@"
