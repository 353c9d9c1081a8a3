# shellcheck shell=bash
# Extracts the code blocks of pages of the manual, so that tests run what readers copy. The scripts that source it set $pages to
# the Markdown files, and $used_blocks to an empty file.
declare -g used_blocks
declare -ga pages

# block LANGUAGE TEXT: prints the first block of the pages in this language that contains this text. Fails if there is none.
# The language `sh` includes the blocks that show an output, of which only the commands count.
block() {
    awk -v language="$1" -v text="$2" -v used="$used_blocks" '
        $0 == "```" language || (language == "sh" && $0 == "```console") {
            start = FNR; block = ""; shows_output = ($0 == "```console"); next
        }
        /^```/ {
            if (start && index(block, text)) { printf "%s", block; print FILENAME ":" start >>used; found = 1; exit }
            start = 0
        }
        start && (!shows_output || block ~ /\\\n$/ || sub(/^\$ /, "")) { block = block $0 "\n" }
        END { if (!found) { print "the manual has no " language " block with: " text >"/dev/stderr"; exit 1 } }' "${pages[@]}"
}

# every_command_block_is_tested [PATTERN]: fails if the pages have a block of commands that no test has extracted. With a pattern,
# only the blocks that match it count.
every_command_block_is_tested() {
    local untested
    untested=$(awk -v pattern="${1:-.}" '
        /^```/ { start = ($0 == "```sh") ? FNR : 0; next }
        start && $0 ~ pattern { print FILENAME ":" start; start = 0 }' "${pages[@]}" | grep -vxFf "$used_blocks" || true)
    [[ -z $untested ]] || fail "no test runs these blocks: $untested"
}
