#!/usr/bin/env bash
# Checks the JSON Schemas of the configuration files with check-jsonschema: they accept the files of this repository, and reject mistakes.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
folder=$(mktemp -d)
trap 'rm -r "$folder"' EXIT

# The reference of agent files has several agents, and the manual has complete files as examples.
csplit --quiet --suppress-matched --prefix "$folder/reference" --suffix-format %d.yaml docs/agent.yaml '/^---$/' '{*}'
awk -v folder="$folder" '
    /^```yaml/ { path = folder "/manual" ++number ".yaml"; next }
    /^```/ { path = "" }
    path { print > path }' README.md docs/*.md docs/*/*.md

# accepts KIND SCHEMA
accepts() {
    local files
    mapfile -t files < <(
        git grep -lE "^kind: $1\$" -- '*.yaml' ':!docs/agent.yaml'
        grep -lE "^kind: $1\$" "$folder"/*.yaml
    )
    echo "$2: ${#files[@]} files"
    check-jsonschema --check-metaschema "$2"
    check-jsonschema --schemafile "$2" "${files[@]}"
}

# rejects KIND SCHEMA SPEC KEY: the error names the key.
rejects() {
    local output
    printf '{apiVersion: astromesh/v1, kind: %s, metadata: {name: a}, spec: %s}\n' "$1" "$3" >"$folder/mistake.yml"
    if output=$(check-jsonschema --verbose --schemafile "$2" "$folder/mistake.yml") || [[ $output != *"$4"* ]]; then
        printf '%s does not reject %s because of %s:\n%s\n' "$2" "$3" "$4" "$output" >&2
        return 1
    fi
}

accepts RuntimeConfig docs/runtime.schema.json
accepts Agent docs/agent.schema.json
rejects RuntimeConfig docs/runtime.schema.json '{mesh: {sedes: []}}' "'sedes' was unexpected"
rejects RuntimeConfig docs/runtime.schema.json '{services: {agent: true}}' "'agent' was unexpected"
rejects RuntimeConfig docs/runtime.schema.json '{api: {port: 0}}' spec.api.port
rejects RuntimeConfig docs/runtime.schema.json '{limits: {stop_timeout: soon}}' spec.limits.stop_timeout
rejects Agent docs/agent.schema.json '{idempotent: true}' "'model' is a required property"
rejects Agent docs/agent.schema.json '{http: {health: /healthz}}' "'url' is a required property"
