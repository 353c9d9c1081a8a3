# Runs tests, which are shell functions, and counts failures. Sourced.

source "$(dirname "${BASH_SOURCE[0]}")/not_run.sh"

passed=0 failed=0

# fail REASON: ends the test as failed.
fail() {
    printf '%s\n' "$*" >&2
    exit 1
}

# run_test NAME COMMAND...: runs a test in a subshell. Its output is shown only if it fails.
run_test() {
    local name=$1 since=$SECONDS code=0 output
    shift
    output=$(mktemp)
    # bash ignores -e inside conditions, so the subshell sets it again.
    set +e
    (set -e; "$@") >"$output" 2>&1
    code=$?
    set -e
    if ((code == 0)); then
        passed=$((passed + 1))
        printf 'ok      %s (%d s)\n' "$name" "$((SECONDS - since))"
    else
        failed=$((failed + 1))
        printf 'FAILED  %s (%d s)\n' "$name" "$((SECONDS - since))"
        sed 's/^/        /' "$output"
    fi
    rm -f "$output"
}

# within SECONDS COMMAND...: repeats the command until it succeeds, and fails after this time.
within() {
    local deadline=$((SECONDS + $1)) begun=$SECONDS
    shift
    until "$@" >/dev/null 2>&1; do
        ((SECONDS < deadline)) || fail "not within $((SECONDS - begun)) s: $*"
        sleep 0.2
    done
}

free_port() {
    python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])'
}

# Prints the summary. Succeeds if no test failed.
conclude() {
    printf '%d passed, %d failed\n' "$passed" "$failed"
    ((failed == 0))
}
