# shellcheck shell=bash
# Extracts the code blocks of a page of the manual, so that tests run what readers copy. Sourced by test.sh and tests/guide.sh,
# which set $page to the Markdown file, and $used_blocks to an empty file.
declare -g page used_blocks

# block LANGUAGE TEXT: prints the first block of the page in this language that contains this text. Fails if there is none.
block() {
    awk -v language="$1" -v text="$2" -v used="$used_blocks" '
        $0 == "```" language { start = NR; block = ""; next }
        /^```/ {
            if (start && index(block, text)) { printf "%s", block; print FILENAME ":" start >>used; found = 1; exit }
            start = 0
        }
        start { block = block $0 "\n" }
        END { if (!found) { print FILENAME " has no " language " block with: " text >"/dev/stderr"; exit 1 } }' "$page"
}

# Fails if the page has a block of commands that no test has extracted.
every_command_block_is_tested() {
    local untested
    untested=$(grep -Hnx '```sh' "$page" | sed 's/:```sh$//' | grep -vxFf "$used_blocks" || true)
    [[ -z $untested ]] || fail "no test runs these blocks: $untested"
}
