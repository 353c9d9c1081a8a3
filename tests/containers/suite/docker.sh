# Starts and removes containers, images and recipes for the tests. Sourced by test.sh.

mark=amt$$        # prefix of all names
built_image=''    # the image that find_image built, if any
open_projects=()  # "PROJECT RECIPE"
compose_program=() # `docker compose` or `docker-compose`

find_engine() {
    docker info >/dev/null 2>&1 || {
        echo 'test.sh: Docker is not running, so nothing was tested' >&2
        exit 3
    }
    if docker compose version >/dev/null 2>&1; then
        compose_program=(docker compose)
    elif command -v docker-compose >/dev/null; then
        compose_program=(docker-compose)
    else
        echo 'test.sh: Docker Compose is not installed' >&2
        exit 3
    fi
}

find_image() {
    if [[ -z ${ASTROMESH_IMAGE:-} ]]; then
        built_image=astromesh-test:$mark
        "$recipes/container/offline.sh" --tag "$built_image"
        export ASTROMESH_IMAGE=$built_image
    fi
    image=$ASTROMESH_IMAGE
}

clean_up() {
    local each project recipe
    docker ps --all --quiet --filter "label=test=$mark" | xargs -r docker rm --force >/dev/null 2>&1 || true
    for each in "${open_projects[@]}"; do
        read -r project recipe <<<"$each"
        "${compose_program[@]}" -p "$project" -f "$recipe" down --volumes --remove-orphans --timeout 2 >/dev/null 2>&1 || true
    done
    docker network ls --quiet --filter "label=test=$mark" | xargs -r docker network rm >/dev/null 2>&1 || true
    [[ -z $built_image ]] || docker rmi "$built_image" >/dev/null 2>&1 || true
}

# open PART: selects the recipe for `compose`, with a unique project name and a free port.
open() {
    project=$mark-$1
    recipe=$recipes/$1.yml
    open_projects+=("$project $recipe")
    export ASTROMESH_CONTAINER=$project ASTROMESH_PUBLISH=127.0.0.1:
}

# Removes the project with its volumes. Other containers of the tests are removed first, because a network in use cannot be removed.
close() {
    docker ps --all --quiet --filter "label=test=$mark" --filter "network=${project}_default" |
        xargs -r docker rm --force >/dev/null || true
    compose down --volumes >/dev/null || printf '######  NOT REMOVED: %s; the clean-up at the end tries again\n' "$project"
}

# reserve_subnet_after COMMAND...: runs a command that removes the network of the project and keeps its volumes. After their next start,
# the nodes call the addresses that they remember. An empty network takes the subnet, so that these calls stay on this machine.
reserve_subnet_after() {
    local subnet
    subnet=$(docker network inspect --format '{{range .IPAM.Config}}{{.Subnet}}{{end}}' "${project}_default")
    "$@"
    docker network create --label "test=$mark" --subnet "$subnet" "$mark-${subnet%/*}"
}

compose() {
    "${compose_program[@]}" -p "$project" -f "$recipe" "$@" 2>&1
}

# start ARGUMENT...: starts a container of the image without a recipe. Sets $id.
start() {
    id=$(docker run --detach --label "test=$mark" "$@")
}

# Removes the container $id without a graceful shutdown.
discard() {
    docker rm --force "$1" >/dev/null
}

# ctl CONTAINER ARGUMENT...: runs astromeshctl in a container.
ctl() {
    docker exec "$1" astromeshctl "${@:2}"
}

# Prints the URL at which port 8000 of a container is published.
url() {
    printf 'http://%s' "$(docker port "$1" 8000 | head -n 1)"
}

is_healthy() {
    [[ $(docker inspect --format '{{.State.Health.Status}}' "$1") == healthy ]]
}

# Prints the log of a container.
logged() {
    docker logs "$1" 2>&1
}

# expect TEXT PART...: fails unless the text contains all parts.
expect() {
    local text=$1 words
    shift
    for words; do
        [[ $text == *"$words"* ]] || fail "expected: $words"$'\n'"in: $text"
    done
}

# equal FOUND EXPECTED NAME: fails unless both are equal.
equal() {
    [[ $1 == "$2" ]] || fail "$3: expected $2, found $1"
}

now_ms() {
    local now=${EPOCHREALTIME/[.,]/}
    echo $((now / 1000))
}
