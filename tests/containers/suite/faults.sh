# Failure detection with containers that are killed, paused, disconnected, or cut off from incoming packets. All four faults are
# tested at once, because the timeouts are long. Sourced by test.sh.
#
# A node must be suspect 15 to 18 s after the last heartbeat that the observer received, and dead after 30 to 33 s. The log of the
# observer has this time. The time since the fault is checked with wider limits: the last heartbeat is up to three seconds older
# than the fault, and more if gossip is lost on a busy machine. With incoming packets cut off it is younger, because the node can
# still send for some seconds on open connections.

heartbeat_age=8000 # ms between the last received heartbeat and the fault, at most
delay=4000         # ms that a busy machine and polling may add
one_way_delay=6000 # ms for which a node without incoming packets may still send

failed_nodes_are_detected_in_time_and_recover() {
    compose up -d --scale worker=4
    within 15 state_lists 7
    victims=() since=() suspect=() dead=()
    local number
    for number in 1 2 3 4; do
        victims+=("$(docker inspect --format '{{.Config.Hostname}}' "$(scaled $number)")")
    done
    cause_faults
    watch_until_dead
    # Dead nodes get no requests.
    local each
    for each in {1..20}; do
        equal "$(run_echo hello)" worker 'node that ran the agent'
    done
    end_faults
    for each in 0 1 2; do
        check_times "$each" "$delay"
    done
    check_times 3 $((delay + one_way_delay))
    # Each node is listed once.
    within 10 state_lists 7
    equal "$(ctl "$gateway" mesh nodes | grep -c alive)" 7 rows
    for each in "${victims[@]}"; do
        equal "$(row "$gateway" "$each" status)" alive "$each"
        within 15 echo_runs_on "$each"
    done
}

# The third returns with a new address, because another container has taken its old one. This container starts before the first
# node is killed, so that it cannot take the address of that node.
cause_faults() {
    since[2]=$(now_ms)
    docker network disconnect "${project}_default" "$(scaled 3)"
    printf 'disconnected within %s ms\n' "$(($(now_ms) - since[2]))"
    start --network "${project}_default" "$image" sh -c 'sleep 300'
    # Also after a failure: a network in use cannot be removed.
    trap 'discard "$id"' EXIT
    since[0]=$(now_ms)
    docker kill "$(scaled 1)"
    since[1]=$(now_ms)
    docker pause "$(scaled 2)"
    since[3]=$(now_ms)
    drop_incoming_packets --append
}

end_faults() {
    docker start "$(scaled 1)"
    docker unpause "$(scaled 2)"
    docker network connect "${project}_default" "$(scaled 3)"
    drop_incoming_packets --delete
}

# Drops incoming packets of the fourth. It can still send.
drop_incoming_packets() {
    ((EUID == 0)) || fail 'dropping the packets of a container needs root, nsenter and iptables'
    nsenter --target "$(docker inspect --format '{{.State.Pid}}' "$(scaled 4)")" --net \
        iptables "$1" INPUT ! --in-interface lo --jump DROP
}

# Polls the gateway and the worker until both call all four dead.
watch_until_dead() {
    local deadline=$((SECONDS + 60)) left=8
    while ((left > 0)); do
        ((SECONDS < deadline)) || fail "after 60 s: $(ctl "$gateway" mesh nodes)"
        left=8
        record_statuses "$gateway" 0
        record_statuses "$worker" 4
        sleep 0.3
    done
}

# record_statuses VIEWER FROM: records when VIEWER first calls each victim suspect and dead, starting at index FROM.
record_statuses() {
    local table now each at
    table=$(ctl "$1" mesh nodes)
    now=$(now_ms)
    for each in 0 1 2 3; do
        at=$(($2 + each))
        case $table in
            *"${victims[each]}  suspect"*) suspect[at]=${suspect[at]:-$((now - since[each]))} ;;
            *"${victims[each]}  dead"*)
                dead[at]=${dead[at]:-$((now - since[each]))}
                left=$((left - 1))
                ;;
        esac
    done
}

# check_times VICTIM DELAY: checks the times of both observers. DELAY is the allowed delay in milliseconds.
check_times() {
    local at viewer seconds_until_suspect
    for at in "$1" $(($1 + 4)); do
        viewer=$gateway
        ((at < 4)) || viewer=$worker
        seconds_until_suspect=$(seconds_until_suspect "$viewer" "${victims[$1]}")
        printf '%s: suspect after %s ms, dead after %s ms, as seen by %s:\n' \
            "${victims[$1]}" "${suspect[at]:-?}" "${dead[at]}" "$viewer"
        logged "$viewer" | grep -F "${victims[$1]}" || true
        [[ -n ${suspect[at]:-} && -n $seconds_until_suspect ]] || fail "${victims[$1]} was never suspect"
        ((${seconds_until_suspect%% *} >= 15)) || fail 'suspect less than 15 s after the last heartbeat'
        ((suspect[at] >= 15000 - heartbeat_age && suspect[at] <= 18000 + $2)) || fail 'suspect too early or too late'
        ((dead[at] >= 30000 - heartbeat_age && dead[at] <= 33000 + $2)) || fail 'dead too early or too late'
    done
}

# seconds_until_suspect VIEWER NAME: prints the seconds from the last heartbeat to each suspicion of the node, sorted.
seconds_until_suspect() {
    logged "$1" | sed -n "s/.* $2 is suspect after \([0-9]*\)\.[0-9] s: no heartbeat.*/\1/p" | sort -n | xargs
}
