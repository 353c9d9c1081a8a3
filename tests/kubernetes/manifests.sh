#!/usr/bin/env bash
# Tests recipes/kubernetes/ without a cluster: the manifests must match the schema of Kubernetes, and the chart must render what its
# values say. tests/kubernetes/run has the checks on a real cluster.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source tests/support/runner.sh
manifest=recipes/kubernetes/maia.yaml

# The Python package contains the schemas.
the_manifests_match_the_schema() {
    local own=target/kubernetes-validate
    [ -x "$own/bin/kubernetes-validate" ] \
        || { python3 -m venv "$own" && "$own/bin/pip" -q install kubernetes-validate==1.37.0; }
    "$own/bin/kubernetes-validate" --strict "$manifest"
    # A manifest with a mistake must be rejected.
    sed 's/terminationGracePeriodSeconds/terminationGraceSeconds/' "$manifest" >"$scratch/wrong.yaml"
    ! "$own/bin/kubernetes-validate" --strict "$scratch/wrong.yaml"
}

the_manifest_keeps_the_folders_of_its_pods() {
    grep -F volumeClaimTemplates "$manifest"
    ! grep -F emptyDir "$manifest"
}

# kubectl makes the Secret, and gives it a new name for each key. It needs no cluster for this.
the_manifests_with_a_key_match_the_schema() {
    mkdir "$scratch/kubernetes"
    cp recipes/kubernetes/*.yaml "$scratch/kubernetes/"
    tests/support/launch.sh "$binaries/astromeshctl" key new >"$scratch/kubernetes/mesh.key"
    kubectl kustomize "$scratch/kubernetes" >"$scratch/with-key.yaml"
    target/kubernetes-validate/bin/kubernetes-validate --strict "$scratch/with-key.yaml"
    grep -F 'secretName: maia-key-' "$scratch/with-key.yaml"
}

the_chart_renders_its_values() {
    helm lint --strict recipes/kubernetes/chart --set key.secretName=maia-key,storage.persistent=true
    target/kubernetes-validate/bin/python tests/kubernetes/chart.py "$binaries"
}

cargo test --locked -q --workspace --no-run # makes the programs, unless `cargo test` has done so
binaries=$(cd "${CARGO_TARGET_DIR:-target}/debug" && pwd)
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

run_test 'the manifests match the schema of Kubernetes' the_manifests_match_the_schema
run_test 'the manifest keeps the folders of its pods' the_manifest_keeps_the_folders_of_its_pods
if command -v kubectl >/dev/null; then
    run_test 'the manifests with a key match the schema' the_manifests_with_a_key_match_the_schema
else
    not_run 'the test of the manifests with a key: it needs kubectl'
fi
if command -v helm >/dev/null; then
    run_test 'the chart renders its values' the_chart_renders_its_values
else
    not_run 'the tests of the chart: they need helm'
fi
conclude
