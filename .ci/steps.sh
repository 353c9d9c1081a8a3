# shellcheck shell=bash
# Runs the parts and their steps, and prints the summary. Sourced by .ci/run.

BACKGROUND_TIMEOUT=20m
background_processes=()
# By the id of the process.
background_titles=() background_texts=() background_logs=()
summary=()

# run_parts stop|continue PART...: the first argument says what follows a failed part. The parts share the temporary folder $scratch.
# Never call this before `||` or in an `if`: Bash would ignore `set -e` inside all parts, and failed steps would pass.
run_parts() {
    local part failed_parts=0
    scratch=$(mktemp -d)
    export NOT_RUN_FILE=$scratch/not-run
    touch "$NOT_RUN_FILE"
    trap finish EXIT
    # After a signal, `finish` would otherwise see the exit code of the last step that passed.
    trap 'exit 130' INT
    trap 'exit 143' TERM
    for part in "${@:2}"; do
        run_part "$part"
        if ((failed_parts > 0)) && [ "$1" = stop ]; then
            break
        fi
    done
    ((failed_parts == 0))
}

# run_part NAME: a part has its own process, so it behaves the same alone and after other parts.
run_part() {
    local start=$SECONDS code skipped tenths result=passed
    skipped=$(wc -l <"$NOT_RUN_FILE")
    echo 'before the first step' >"$scratch/step"
    set +e
    (
        set -e
        trap stop_background_steps EXIT
        "part_${1//-/_}"
    )
    code=$?
    set -e
    skipped=$(($(wc -l <"$NOT_RUN_FILE") - skipped))
    if ((code != 0)); then
        result="FAILED: $(<"$scratch/step")"
        failed_parts=$((failed_parts + 1))
    elif ((skipped > 0)); then
        result="checks not run: $skipped"
    fi
    tenths=$(((SECONDS - start + 3) / 6))
    summary+=("$1" "$((tenths / 10)).$((tenths % 10))" "$result")
}

# step TITLE COMMAND...
step() {
    local start=$SECONDS
    echo "$1" >"$scratch/step"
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
    echo
    printf '%-14s %7s  %s\n' part minutes result "${summary[@]}"
    if [ -s "$NOT_RUN_FILE" ]; then
        printf 'Not run:\n'
        sed 's/^/  /' "$NOT_RUN_FILE"
    fi
    rm -rf "$scratch"
    if ((code == 0)); then
        printf 'All checks that ran have passed in %d s.\n' "$SECONDS"
    else
        printf 'FAILED after %d s.\n' "$SECONDS" >&2
    fi
}
