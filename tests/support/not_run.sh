# shellcheck shell=bash
# Reports checks that this machine cannot run. Sourced by .ci/run and by the test scripts.

# not_run TEXT: names a check and what it lacks. `.ci/run` repeats these lines at its end, from the file $NOT_RUN_FILE.
not_run() {
    printf 'NOT RUN: %s\n' "$1"
    printf '%s\n' "$1" >>"${NOT_RUN_FILE:-/dev/null}"
}
