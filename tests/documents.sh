#!/usr/bin/env bash
# Checks the documents: their links work, the files that they name exist, their tables of variables and examples are complete, and
# the daemon accepts their configurations. For the configurations it needs a debug build of astromeshd.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
source tests/not_run.sh

errors=0
report_error() {
    printf '%s\n' "$1" >&2
    errors=$((errors + 1))
}

mapfile -t documents < <(git ls-files '*.md' 'docs/*.yaml')

folders='maia|astromesh[a-z-]*|examples|benches|profiles|recipes|tests|\.ci'
for path in $(grep -ohE "\`($folders)/[A-Za-z0-9_./-]*\`" "${documents[@]}" | tr -d '`' | sort -u); do
    [[ -e $path ]] || report_error "the documents name $path, which does not exist"
done

# The anchors that GitHub creates for the headings of a document.
anchors() {
    sed -nE 's/^#+ +//p' "$1" | tr '[:upper:]' '[:lower:]' | sed -E 's/[^a-z0-9 _-]//g; s/ /-/g'
}

links=0
for document in "${documents[@]}"; do
    while IFS= read -r link; do
        links=$((links + 1))
        path=${link%%#*}
        target=$document
        [[ -z $path ]] || target=$(dirname "$document")/$path
        if [[ ! -e $target ]]; then
            report_error "$document: $path does not exist"
        elif [[ $link == *'#'* ]] && ! grep -qxF -- "${link#*#}" <<<"$(anchors "$target")"; then
            report_error "$document: $target has no heading for #${link#*#}"
        fi
    done < <(grep -oE '\]\([^)]+\)' "$document" | sed -E 's/^\]\((.*)\)$/\1/' | grep -vE '^[a-z]+:' || true)
done

# The table of variables has each one that the daemon knows. ASTROMESH_ETC is only for the tests of the entrypoint.
variables=$(sed -n '/^pub(super) const ROLE/,/^const OF_LIBRARIES/p' astromesh-core/src/settings/layers.rs | grep -oE 'ASTROMESH_[A-Z_]+' | sort -u)
table=$(sed -n '/^## Variables/,/^## Ports/p' docs/CONTAINERS.md)
for variable in $variables; do
    [[ $variable == ASTROMESH_ETC || $table == *"\`$variable\`"* ]] || report_error "docs/CONTAINERS.md: the variables lack $variable"
done

for example in examples/*.rs; do
    grep -qF "](../$example)" docs/EXAMPLES.md || report_error "docs/EXAMPLES.md: the examples lack $example"
done

folder=$(mktemp -d)
trap 'rm -r "$folder"' EXIT
daemon=target/debug/astromeshd
configurations=0
if [[ -x $daemon ]]; then
    # Writes each complete YAML file in the documents to a new folder, as runtime.yaml or as agents/example.agent.yaml.
    awk -v folder="$folder" '
        /^```yaml/ { path = folder "/" ++number; inside = 1; text = ""; next }
        /^```/ && inside {
            inside = 0
            runtime = "apiVersion: astromesh/v1\nkind: RuntimeConfig\n"
            if (text !~ /kind: (Agent|RuntimeConfig)/) next
            system("mkdir -p " path "/agents")
            if (text ~ /kind: Agent/) printf "%s", text > (path "/agents/example.agent.yaml")
            else runtime = text
            printf "%s", runtime > (path "/runtime.yaml")
        }
        inside { text = text $0 "\n" }' docs/*.md
    for configuration in "$folder"/*/; do
        configurations=$((configurations + 1))
        env -i "$daemon" --config "$configuration" --check >/dev/null || report_error "a configuration in the documents is not valid"
    done
else
    not_run "configurations in the documents, because there is no $daemon"
fi

printf '%s links, %s configurations, %s errors\n' "$links" "$configurations" "$errors"
((errors == 0))
