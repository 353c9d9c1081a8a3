# shellcheck shell=bash
# Runs the parts and their steps, and prints the summary. Sourced by .ci/run.

declare scratch # a temporary folder, from .ci/run
declare -A background_logs=()
current_step=''
summary=()

# run_part NAME: tools that the part puts on the PATH are gone after it, so it behaves the same alone and after other parts.
run_part() {
    local start=$SECONDS PATH=$PATH
    current_step=$1
    "part_${1//-/_}"
    summary+=("$1: $((SECONDS - start)) s")
}

# step TITLE COMMAND...
step() {
    local start=$SECONDS
    current_step=$1
    printf '\n== %s\n' "$1"
    "${@:2}"
    printf -- '-- %s: %d s\n' "$1" "$((SECONDS - start))"
}

# background_step TITLE COMMAND...: a step that mostly waits, so it runs while the next ones do.
background_step() {
    local log
    log=$(mktemp -p "$scratch")
    step "$@" >"$log" 2>&1 &
    background_logs[$!]=$log
}

# Prints the output of the background steps, and fails if one of them has failed.
wait_for_background_steps() {
    local process log code=0
    for process in "${!background_logs[@]}"; do
        log=${background_logs[$process]}
        unset "background_logs[$process]"
        if wait "$process"; then
            cat "$log"
        else
            code=1
            cat "$log"
            sed -n 's/^== /FAILED: /p' "$log"
        fi
    done
    return "$code"
}

# optional TEXT PROGRAM...: runs a program whose exit code 3 means that this machine cannot run it.
optional() {
    local code=0
    "${@:2}" || code=$?
    if ((code == 3)); then
        not_run "$1"
        return 0
    fi
    return "$code"
}

# The handler of EXIT.
finish() {
    local code=$?
    wait_for_background_steps || true
    if ((${#summary[@]} > 0)); then
        printf '\nFinished without a failure:\n'
        printf '  %s\n' "${summary[@]}"
    fi
    if [ -s "$NOT_RUN_FILE" ]; then
        printf 'Not run:\n'
        sed 's/^/  /' "$NOT_RUN_FILE"
    fi
    rm -rf "$scratch"
    if ((code == 0)); then
        printf 'All checks that ran have passed in %d s.\n' "$SECONDS"
    else
        printf '\nFAILED: %s\n' "$current_step" >&2
    fi
}
