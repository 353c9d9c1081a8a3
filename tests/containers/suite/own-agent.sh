# shellcheck shell=bash
# Tests of recipes/own-agent.yml, with the commands of docs/guides/containers.md. Sourced by test.sh; the part `page` runs them.

declare -g compose_program image mark page_folder project published # from docker.sh and page.sh

# Makes an image with the Python of this machine, as a stand-in for the image of a registry.
make_python_image() {
    local root library
    root=$(mktemp -d)
    library=$(/usr/bin/python3 -c 'import os; print(os.path.dirname(os.__file__))')
    install -D /usr/bin/python3 "$root/usr/bin/python3"
    cp --parents -r "$library" "$root"
    ldd /usr/bin/python3 "$library"/lib-dynload/*.so | grep -oP '\s\K/\S+(?= \()' | sort -u | xargs cp --parents --dereference -t "$root"
    tar -C "$root" --owner 0 --group 0 -c . | docker import --change 'ENV PATH=/usr/bin' - "$PYTHON_IMAGE"
    rm -r "$root"
}

# ask_coder COUNT [FIELDS]: prints the containers that have answered so many runs.
ask_coder() {
    curl -sSf -w '\n' "http://$published/v1/agents/coder/run?[1-$1]" -d "{\"query\":\"hi\"${2:-}}" |
        sed -E 's/.*"answer": ?"([0-9a-f]+) was asked: hi".*/\1/' | sort -u
}

coders_are() {
    [[ $(ask_coder 60 | wc -l) == "$1" ]]
}

an_own_agent_is_scaled_and_stops_last() {
    if [ ! -x /usr/bin/python3 ]; then
        block sh 'own-agent.yml up -d' >/dev/null
        block sh 'coder=3' >/dev/null
        not_run 'the example of an own agent, because Python is not installed (apt-get install python3)'
        return
    fi
    local files=(-p "$project" -f "$page_folder/recipes/mesh-3node.yml" -f "$page_folder/recipes/own-agent.yml") coder
    export PYTHON_IMAGE=$mark-python
    local down="${compose_program[*]} ${files[*]} down"
    # Docker can fail to remove images that share layers, which says nothing about the recipe.
    # shellcheck disable=SC2064 # `down` is gone when the test ends
    trap "$down --volumes; $down --rmi local || true; docker rmi $PYTHON_IMAGE || true" EXIT
    make_python_image
    expect_of_block 'own-agent.yml up -d' 'was asked: hello'
    expect_of_block coder=3
    within 60 coders_are 3
    equal "$(ask_coder 20 ',"session_id":"one"' | wc -l)" 1 'containers that answer in one session'
    coder=$(ask_coder 1)
    docker kill "$coder"
    coders_are 2 || fail 'runs failed after a container had ended'
    coder=$(ask_coder 1)
    "${compose_program[@]}" "${files[@]}" stop
    equal "$(docker inspect --format '{{.State.ExitCode}}' "$coder")" 0 'exit code of the agent'
    [[ $(docker inspect --format '{{.State.FinishedAt}}' "$coder") > $(docker inspect --format '{{.State.FinishedAt}}' "$project-worker") ]] ||
        fail 'the agent has stopped before the worker'
}

# A node with its built-in model stands in for Ollama, whose API it has.
the_profile_ollama_adds_models() {
    local files=(-p "$project" -f "$page_folder/recipes/mesh-3node.yml" --profile ollama)
    # shellcheck disable=SC2034 # expect_of_block reads it
    local replacements='/ollama pull/d'
    export OLLAMA_IMAGE=$mark-ollama
    # shellcheck disable=SC2064 # `files` is gone when the test ends
    trap "${compose_program[*]} ${files[*]} down --volumes; docker rmi $OLLAMA_IMAGE" EXIT
    printf 'FROM %s\nENV ASTROMESH_PORT=11434\n' "$image" | docker build --tag "$OLLAMA_IMAGE" -
    expect_of_block '--profile ollama' '4 nodes: 4 alive'
    within 60 reaches_ollama
}

reaches_ollama() {
    local servers
    servers=$(curl -sf "http://$published/v1/mesh/servers")
    [[ $servers == *'"name":"ollama"'* && $servers != *'"trouble":"'* ]]
}
