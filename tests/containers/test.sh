#!/usr/bin/env bash
# Tests of the image and the recipes with Docker.
#
#   tests/containers/test.sh [clone|image|entrypoint|configuration|compose|single-node|mesh-3node|mesh-gpu|dev-full|trouble|page]...
#
# runs the named parts, or all, and exits with 1 if a test failed. It builds an image with offline.sh, unless ASTROMESH_IMAGE
# names an existing one. All projects, containers and images have unique names and free ports, and are removed at the end.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
recipes=$(cd "$here/../../recipes" && pwd)
source "$here/../support/runner.sh"
source "$here/suite/docker.sh"
source "$here/suite/entry.sh"
source "$here/suite/image.sh"
source "$here/suite/clone.sh"
source "$here/suite/configuration.sh"
source "$here/suite/compose.sh"
source "$here/suite/sessions.sh"
source "$here/suite/strangers.sh"
source "$here/suite/single-node.sh"
source "$here/suite/mesh-3node.sh"
source "$here/suite/faults.sh"
source "$here/suite/mesh-gpu.sh"
source "$here/suite/dev-full.sh"
source "$here/suite/trouble.sh"
source "$here/../support/blocks.sh"
source "$here/suite/page.sh"
source "$here/suite/own-agent.sh"

parts=("$@")
((${#parts[@]} > 0)) || parts=(clone image entrypoint configuration compose single-node mesh-3node mesh-gpu dev-full trouble page)

for part in "${parts[@]}"; do
    declare -F "${part//-/_}_part" >/dev/null || {
        echo "test.sh: unknown part $part; the first lines of this file list all parts" >&2
        exit 2
    }
done

# Removes everything and prints the summary, also after an error.
finish() {
    local code=$?
    # An error here must not stop the clean-up.
    set +e
    if ((code != 0)); then
        failed=$((failed + 1))
        printf 'FAILED  %s stopped early\n' "${current_part:-the build of the image}"
    fi
    clean_up
    conclude || code=1
    exit "$code"
}

find_engine
trap finish EXIT
find_image
for part in "${parts[@]}"; do
    current_part=$part
    "${part//-/_}_part"
done
