#!/usr/bin/env bash
# Checks the documents: their links work, the files that they name exist, their tables agree with the source, and
# the daemon accepts their configurations. For the configurations it needs a debug build of astromeshd.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source tests/support/not_run.sh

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

# The relative links and pictures of a document. Nodes serve docs/openapi.json, which names pages from the root of the repository.
links_of() {
    case $1 in
        *.json) grep -oE '[A-Za-z_/-]+\.md(#[a-z0-9-]+)?' "$1" | sort -u | sed 's#^#../#' ;;
        *)
            grep -oE '\]\([^)]+\)|<img src="[^"]+"' "$1" | sed -E 's/^(\]\(|<img src=")(.*).$/\2/' | grep -vE '^[a-z]+:' || true
            sed -nE 's/^\[[^]]+\]: //p' "$1" | grep -vE '^[a-z]+:' || true
            ;;
    esac
}

links=0
for document in "${documents[@]}" docs/openapi.json; do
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
    done < <(links_of "$document")
done

# The pages of the library are also its API documentation, where a link to a file leads nowhere unless it is replaced.
for page in maia/README.md maia/GUIDE.md; do
    while IFS= read -r link; do
        grep -qF "${link%%: *}: crate::" maia/src/repository_links.md ||
            report_error "$page: $link leads nowhere in rustdoc; define it at the end of the page, and in maia/src/repository_links.md"
    done < <(grep -oE '\]\(\.\./[^)]+\)|^\[[^]]+\]: \.\./.*' "$page")
done

for page in docs/*.md docs/*/*.md; do
    [[ $page != docs/README.md ]] || continue
    grep -qF "](${page#docs/})" docs/README.md || report_error "docs/README.md: the index lacks $page"
done

# The table of variables has each one that the daemon knows. ASTROMESH_ETC is only for the tests of the entrypoint.
variables=$(sed -n '/^pub(super) const ROLE/,/^const OF_LIBRARIES/p' astromesh-core/src/config/settings/layers.rs | grep -oE 'ASTROMESH_[A-Z_]+' | sort -u)
table=$(<docs/reference/variables.md)
for variable in $variables; do
    [[ $variable == ASTROMESH_ETC || $table == *"\`$variable\`"* ]] || report_error "docs/reference/variables.md lacks $variable"
done

# The nodes of each recipe get the variables that the table promises, and no service replaces one with a fixed value.
passed_on=$(grep -F '**Recipes**' <<<"$table" | grep -oE 'ASTROMESH_[A-Z_]+')
for recipe in recipes/{single-node,mesh-3node,mesh-gpu,dev-full,pairs}.yml; do
    for variable in $passed_on; do
        if ! lines=$(grep -E "^ +$variable:" "$recipe") || grep -qvF "\${$variable:-" <<<"$lines"; then
            report_error "$recipe: a node does not get $variable, against docs/reference/variables.md"
        fi
    done
done

for target in $(git grep -hE 'const [A-Z]+: &str = "astromeshd::' -- '*/src/*.rs' | cut -d '"' -f 2 | sort -u); do
    grep -qF "\`$target\`" docs/reference/logs.md || report_error "docs/reference/logs.md lacks the target $target"
done

# Reads a time or a size, and prints it in seconds or bytes.
as_number() {
    tr -d ', ' | awk '{ unit = $0; sub(/^[0-9.]+/, "", unit)
        printf "%.1f\n", $0 * (unit == "h" ? 3600 : unit == "KiB" ? 2 ^ 10 : unit == "MiB" ? 2 ^ 20 : unit ~ /^GiB/ ? 2 ^ 30 : 1) }'
}

# The table of limits has the defaults of docs/runtime.yaml, which a test compares with the source.
# shellcheck disable=SC2016 # the backticks are Markdown
while read -r key shown; do
    default=$(sed -n "s/^    $key: //p" docs/runtime.yaml)
    [[ $(as_number <<<"$shown") == "$(as_number <<<"$default")" ]] ||
        report_error "docs/reference/limits.md: $key is $shown there, and $default in docs/runtime.yaml"
done < <(sed -nE 's/.*\| `(limits|mesh)\.([a-z_]+)` \| ([^|]+) \|.*/\2 \3/p' docs/reference/limits.md)

for example in examples/*.rs; do
    grep -qF "](../../$example)" docs/guides/examples.md || report_error "docs/guides/examples.md: the examples lack $example"
done

folder=$(mktemp -d)
trap 'rm -r "$folder"' EXIT
daemon=target/debug/astromeshd
configurations=0
if [[ -x $daemon ]]; then
    # Writes each complete YAML file in the documents to a new folder, as runtime.yaml or as agents/example.agent.yaml. A fragment
    # with providers or settings of the mesh becomes such a file.
    awk -v folder="$folder" '
        /^```yaml/ { path = folder "/" ++number; inside = 1; text = ""; next }
        /^```/ && inside {
            inside = 0
            runtime = "apiVersion: astromesh/v1\nkind: RuntimeConfig\n"
            if (text ~ /^  (providers|mesh):/) text = runtime "spec:\n" text
            gsub("/home/<user>/maia", folder, text)
            if (text !~ /kind: (Agent|RuntimeConfig)/) next
            system("mkdir -p " path "/agents")
            if (text ~ /kind: Agent/) printf "%s", text > (path "/agents/example.agent.yaml")
            else runtime = text
            printf "%s", runtime > (path "/runtime.yaml")
            if (FILENAME ~ /containers/) system("touch " path "/for-image")
        }
        inside { text = text $0 "\n" }' docs/*.md docs/*/*.md
    # The pages name this file as their key_file.
    install -m 600 tests/released/0.1.2/home/.astromesh/mesh.key "$folder/mesh.key"
    for configuration in "$folder"/*/; do
        configurations=$((configurations + 1))
        variables=(PAID_API_KEY=invented)
        [[ ! -e $configuration/for-image ]] || variables+=(ASTROMESH_DEFAULT_HOST=0.0.0.0)
        tests/support/launch.sh "${variables[@]}" "$PWD/$daemon" --config "$configuration" --check >/dev/null ||
            report_error "a configuration in the documents is not valid"
    done
else
    not_run "configurations in the documents, because there is no $daemon"
fi

printf '%s links, %s configurations, %s errors\n' "$links" "$configurations" "$errors"
((errors == 0))
