#!/usr/bin/env bash
# Plants a failure at each place of a part, and checks that .ci/steps.sh reports it.
# shellcheck disable=SC2329 # `run_parts` calls the parts by their names
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source tests/support/not_run.sh
source .ci/steps.sh

# passes PLACE: fails at the place of the planted failure.
passes() {
    [ "$1" != "$PLANTED" ]
}

two_commands() {
    passes 'function'
    true
}

part_planted() {
    step 'first' passes first
    step 'function' two_commands
    step 'optional' optional 'nothing' passes optional
    background_step 'background' 'nothing' test background != "$PLANTED"
    wait_for_background_steps
    step 'last' passes last
}

part_skipping() {
    not_run 'a check'
}

# expect PLACE AFTER_FAILURE CODE ROW...: the rows are those of the table, without the minutes.
expect() {
    local output rows code=0
    output=$(PLANTED=$1 tests/checks/parts.sh "$2" 2>&1) || code=$?
    rows=$(sed -nE 's/^(planted|skipping) +[0-9.]+ +/\1 /p' <<<"$output")
    if [ "$code" != "$3" ] || [ "$rows" != "$(printf '%s\n' "${@:4}")" ]; then
        printf '%s\nexpected the exit code %s, found %s; expected these rows:\n' "$output" "$3" "$code" >&2
        printf '%s\n' "${@:4}" >&2
        return 1
    fi
}

if (($# > 0)); then
    run_parts "$1" planted skipping
    exit
fi
expect nowhere stop 0 'planted passed' 'skipping checks not run: 1'
for place in first function optional background last; do
    expect "$place" stop 1 "planted FAILED: $place"
    expect "$place" continue 1 "planted FAILED: $place" 'skipping checks not run: 1'
done
echo 'each planted failure fails its part'
