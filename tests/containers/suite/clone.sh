# shellcheck shell=bash
# Tests of the way from a clone to an image: line ends, modes, secrets, and Docker's cache. Sourced by test.sh.

declare -g compose_program image mark project recipes # from test.sh and docker.sh

clone_part() {
    local each
    for each in scripts_start_in_a_clone_on_windows any_user_can_run_an_image_from_a_private_clone secrets_stay_in_the_clone \
        only_changed_inputs_are_compiled_again the_build_has_all_files_that_the_programs_include one_service_builds_the_image \
        the_quick_start_builds_with_buildkit; do
        run_test "clone $each" "$each"
    done
}

# make_clone [OPTION]...: checks the tracked files out as they are now, with these options of git. Sets $clone.
make_clone() {
    clone=$(mktemp -d)
    # shellcheck disable=SC2064 # the folder is known now
    trap "rm -rf $clone; docker rmi $mark-clone $mark-base >/dev/null 2>&1 || true" EXIT
    local index=$clone/.index
    cp "$(git -C "$recipes" rev-parse --path-format=absolute --git-path index)" "$index"
    GIT_INDEX_FILE=$index git -C "$recipes/.." add --update
    GIT_INDEX_FILE=$index git -C "$recipes/.." "$@" checkout-index --all --prefix "$clone/"
    rm "$index"
}

scripts_start_in_a_clone_on_windows() {
    make_clone -c core.autocrlf=true
    equal "$(grep -rlI $'\r$' "$clone/recipes" "$clone/profiles" || true)" '' 'files with CRLF'
    "$clone/recipes/container/entrypoint.sh" true
}

any_user_can_run_an_image_from_a_private_clone() {
    umask 077
    make_clone
    docker build --tag "$mark-base" - <<END
FROM $image
USER 0
WORKDIR /
RUN rm -r /etc/astromesh /run/astromesh /opt/astromesh/entrypoint.sh
END
    docker build --target base --build-arg "RUNTIME=$mark-base" --tag "$mark-clone" --file "$clone/recipes/container/Dockerfile" "$clone"
    expect "$(docker run --rm "$mark-clone" --check 2>&1)" 'Made /etc/astromesh/runtime.yaml' 'is valid'
}

secrets_stay_in_the_clone() {
    make_clone
    local each secrets=(.env recipes/.env recipes/mesh.key recipes/prometheus.token)
    for each in "${secrets[@]}"; do
        echo secret >"$clone/$each"
        git -C "$recipes/.." check-ignore --quiet "$each" || fail "git does not ignore $each"
    done
    printf 'FROM %s\nCOPY . /src\n' "$image" >"$clone/Context"
    docker build --tag "$mark-clone" --file "$clone/Context" "$clone"
    equal "$(docker run --rm --user 0 --workdir /src "$mark-clone" sh -c 'ls "$@" 2>/dev/null' - LICENSE "${secrets[@]}" || true)" LICENSE \
        'files in the build context'
}

# Prints a checksum of the manifests and one of the sources, from which Docker decides whether it repeats a step.
build_inputs() {
    local each inputs=$clone/inputs
    rm -rf "$inputs"
    "$clone/recipes/container/build-inputs.sh" "$inputs/manifests" "$inputs/sources"
    for each in manifests sources; do
        tar -C "$inputs/$each" --sort=name --mtime=@0 -c . | cksum | cut -d ' ' -f 1
    done | xargs
}

only_changed_inputs_are_compiled_again() {
    make_clone
    local before after each
    before=$(build_inputs)
    for each in README.md maia/README.md docs/guides/containers.md recipes/mesh-3node.yml recipes/container/entrypoint.sh astromeshd/tests/main.rs; do
        echo >>"$clone/$each"
    done
    equal "$(build_inputs)" "$before" 'inputs after an edit of documents, recipes and tests'
    echo >>"$clone/maia/src/lib.rs"
    touch "$clone/maia/src/new.rs"
    after=$(build_inputs)
    equal "${after% *}" "${before% *}" 'manifests after an edit of the source'
    [[ ${after#* } != "${before#* }" ]] || fail 'an edit of the source does not reach the build'
}

the_build_has_all_files_that_the_programs_include() {
    make_clone
    build_inputs
    cp -r "$clone/inputs/sources/." "$clone/inputs/manifests"
    cd "$clone/inputs/manifests" || return
    cargo metadata --locked --no-deps --offline --format-version 1 >/dev/null
    local file path count=0
    while IFS=: read -r file path; do
        [[ -f $(dirname "$file")/$path ]] || fail "$file includes $path, which $recipes/container/build-inputs.sh does not copy"
        count=$((count + 1))
    done < <(grep -roP --include '*.rs' 'include_(str|bytes)!\("\K[^"]+' . | grep -v '\.md$') # only rustdoc reads Markdown
    ((count > 10)) || fail "only $count included files were found"
}

one_service_builds_the_image() {
    local each
    for each in single-node mesh-3node mesh-gpu dev-full; do
        equal "$("${compose_program[@]}" -f "$recipes/$each.yml" config | services | grep -c '^    build:')" 1 "$each.yml: builds"
    done
}

# Stands in for the images of Rust and Debian. It has the tools of this machine, and a `cargo build` that notes what it would compile,
# and delivers the program under test.
make_base_image() {
    local root=$clone/target/base container
    mkdir -p "$root"/{bin,etc,tmp,real}
    type -P bash cat chmod chown cp dirname env find grep head install ln ls mkdir mktemp readlink realpath rm sed sh touch tr xargs |
        xargs cp -t "$root/bin"
    cp "$(rustc --print sysroot)/bin/cargo" "$root/real"
    container=$(docker create --label "test=$mark" "$image")
    docker cp "$container:/opt/astromesh/astromeshd" "$root/real"
    discard "$container"
    { ldd "$root"/{bin,real}/* || true; } | grep -oP '\s\K/\S+(?= \()' | sort -u | xargs cp --parents --dereference -t "$root"
    install /dev/stdin "$root/bin/rustc" <<<$'#!/bin/sh\necho "host: any"'
    install /dev/stdin "$root/bin/cargo" <<'END'
#!/bin/sh
if [ "$1" != build ]; then exec /real/cargo "$@"; fi
if [ -e maia/src/state_machine/node.rs ]; then echo 'compiled: sources'; else echo 'compiled: dependencies'; fi
install -D /real/astromeshd target/any/release/astromeshd
END
    # The mark keeps the cache of an earlier run out.
    echo "root:x:0:0:$mark:/:/bin/sh" >"$root/etc/passwd"
    tar -C "$root" --owner 0 --group 0 --mode a+rX -c . | docker import - "$mark-base"
}

# up_compiles EXPECTED OPTION...: only BuildKit prints the number of the step before each line.
up_compiles() {
    local output
    output=$(compose --progress plain up -d "${@:2}") || fail "$output"
    equal "$(sed -n 's/^#[0-9]* [0-9.]* compiled: //p' <<<"$output" | xargs)" "$1" "compiled by up -d ${*:2}"
}

the_quick_start_builds_with_buildkit() {
    if ! docker compose version || ! docker buildx version; then
        not_run 'the build with BuildKit, because Docker lacks the plugin compose or buildx'
        return
    fi
    make_clone
    make_base_image
    sed -i -E "s/^ARG (RUST|RUNTIME)=.*/ARG \1=$mark-base/" "$clone/recipes/container/Dockerfile"
    recipes=$clone/recipes open mesh-3node
    export ASTROMESH_IMAGE=$mark-clone
    trap 'close; rm -rf "$clone"; docker rmi "$mark-clone" "$mark-base" || true' EXIT
    up_compiles 'dependencies sources' --pull never
    ctl "$project-gateway" mesh status --wait 3
    equal "$(ctl "$project-gateway" run echo hello)" hello 'the answer'
    up_compiles '' --scale worker=3
    ctl "$project-gateway" mesh status --wait 6
    echo | tee -a "$clone"/{README.md,recipes/.env,recipes/own-agent/agents/coder.agent.yaml}
    up_compiles '' --build
    echo >>"$clone/maia/src/lib.rs"
    up_compiles sources --build
}
