# shellcheck shell=bash
# Runs the parts and their steps, and prints the summary. Sourced by .ci/run.

declare scratch # a temporary folder, from .ci/run
BACKGROUND_TIMEOUT=20m
background_processes=()
# By the id of the process.
background_titles=() background_texts=() background_logs=()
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

# background_step TITLE TEXT PROGRAM...: an `optional` step that mostly waits, so it runs while the next ones do. Nobody sees its
# output meanwhile, so it has a timeout. SIGINT lets a Python program clean up, and print where it was.
background_step() {
    local log
    log=$(mktemp -p "$scratch")
    timeout --verbose --signal=INT --kill-after=30s "$BACKGROUND_TIMEOUT" "${@:3}" >"$log" 2>&1 &
    background_processes+=("$!")
    background_titles[$!]=$1 background_texts[$!]=$2 background_logs[$!]=$log
}

# Ends the background steps in the order of their starts.
wait_for_background_steps() {
    local process
    for process in "${background_processes[@]}"; do
        step "${background_titles[process]}" optional "${background_texts[process]}" show_when_ended "$process"
    done
    background_processes=()
}

# show_when_ended PROCESS: prints the output of a background step, and returns its exit code.
show_when_ended() {
    local code=0
    wait "$1" || code=$?
    cat "${background_logs[$1]}"
    return "$code"
}

stop_background_steps() {
    local process
    for process in $(jobs -pr); do
        kill -ALRM "$process" 2>/dev/null || true # `timeout` then acts as if the time were over
    done
    wait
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
    stop_background_steps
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
