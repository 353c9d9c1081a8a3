# Tests of recipes/mesh-gpu.yml on a machine without a GPU: the nodes run, and the recipe requests the device. Ollama is not tested.
# Sourced by test.sh.

mesh_gpu_part() {
    open mesh-gpu
    gateway=$project-gateway
    local each
    for each in the_mesh_gpu_nodes_form_a_mesh the_inference_node_has_the_url_of_ollama the_recipe_requests_all_gpus; do
        run_test "mesh-gpu $each" "$each"
    done
}

the_mesh_gpu_nodes_form_a_mesh() {
    compose up -d --no-deps gateway worker-main inference
    within 15 state_lists 3
}

the_inference_node_has_the_url_of_ollama() {
    equal "$(docker exec "$project-inference" sh -c 'echo $OLLAMA_HOST')" http://ollama:11434 OLLAMA_HOST
}

# Any image can be used, because Docker checks for the device first.
the_recipe_requests_all_gpus() {
    export OLLAMA_IMAGE=$image
    compose up --no-start ollama
    expect "$(docker inspect --format '{{json .HostConfig.DeviceRequests}}' "$project-ollama")" '"Driver":"nvidia"' \
        '"Count":-1' '[["gpu"]]'
    if docker info --format '{{json .Runtimes}}' | grep -q nvidia; then
        return
    fi
    local output code=0
    output=$(compose up -d ollama) || code=$?
    ((code != 0)) || fail "ollama started without a GPU: $output"
    expect "$output" 'could not select device driver'
}
