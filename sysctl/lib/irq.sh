# shellcheck shell=bash
# The plan for a network card: which core takes each interrupt, and which cores receive (RPS, RFS) and send
# (XPS).
#
# The journal keeps the options of a plan, and the items are made from them again whenever they are needed. So
# `verify` also covers values that needed no change, and interrupts that have new numbers.

RFS_FLOWS=32768

command_irq() {
    local action=${WORDS[1]:-} is_card_late=0
    need_words 2 'irq plan|apply|revert --nic NAME [--cores LIST]'
    [[ $action =~ ^(plan|apply|revert)$ ]] || die "$EXIT_USAGE" "irq can plan, apply or revert, not $action"
    [[ -n $NIC ]] || die "$EXIT_USAGE" "irq $action needs --nic NAME: see /sys/class/net"
    [[ $NIC =~ ^[A-Za-z0-9._@:-]+$ && $NIC != . && $NIC != .. ]] ||
        die "$EXIT_USAGE" "there is no network card \"$NIC\" on this host: see /sys/class/net"
    ((!BOOT)) || drop_offline_cores
    ((!BOOT && ${#WAIT_FOR[@]} == 0)) || await_cards || is_card_late=1
    [[ $action == plan ]] || begin_changes "irq $action"
    load_journal
    if [[ $action == revert ]]; then
        find_card_owners
        [[ -e $ROOT/sys/class/net/$NIC || " ${CARD_OWNERS[*]} " == *" irq:$NIC "* ]] ||
            die "$EXIT_USAGE" "neither this host nor the journal has a card $NIC: see ringbolt-tune show"
        finish_revert "irq:$NIC"
        ((RESULT[stuck] == 0)) || exit "$EXIT_DIFFERS"
        renew_isolation
        return
    fi
    ((!BOOT)) || end_if_card_is_missing
    plan_card
    if [[ $action == plan ]]; then
        find_released "irq:$NIC"
        print_plan 'irq plan' "$NIC"
        if ((JSON)); then print_irq_notes >&2; else print_irq_notes; fi
        end_if_missing
    else
        print_irq_notes
        finish_apply "irq:$NIC" "$NIC" "ringbolt-tune irq revert --nic $NIC"
        ((!is_card_late)) || exit "$EXIT_DIFFERS"
    fi
}

# The queues of a reverted plan are ordinary interrupts again, which the other plans keep off their cores.
renew_isolation() {
    local nic
    for nic in "${PLAN_NICS[@]}"; do
        [[ ${PLAN_OPTIONS["$nic"]} != *--isolate* ]] || ! find_cards "$nic" || apply_plan_again "$nic"
    done
}

apply_plan_again() {
    local NIC=$1 CORES='' RPS=auto RX_USECS='' BUSY_POLL=0 ISOLATE=0
    local -a options
    read -r -a options <<<"${PLAN_OPTIONS["$NIC"]}"
    parse_arguments "${options[@]}"
    drop_offline_cores
    printf 'The plan of %s isolates its cores, so it is applied again.\n' "$NIC"
    plan_card
    finish_apply "irq:$NIC" "$NIC" "ringbolt-tune irq revert --nic $NIC"
}

print_irq_notes() {
    local note
    for note in "${IRQ_NOTES[@]}"; do
        printf '  note      %s\n' "$note"
    done
}

# Makes and decides the items of the plan on the command line.
plan_card() {
    find_cards "$NIC" || die "$EXIT_USAGE" "$REPLY: see /sys/class/net"
    check_cores
    choose_cores
    remember_plan
    read_interrupt_names
    survey_plans
    ((!ISOLATE || ${#REFUGE[@]})) ||
        die "$EXIT_USAGE" "--isolate leaves no CPU for the other interrupts: name fewer cores than $CORES"
    forget_items
    irq_items plan
    skip_managed_interrupts
    plan_items "irq:$NIC"
    find_conflicts
}

# Enters the plan on the command line into the loaded journal, after the plans that it may override.
remember_plan() {
    local plan_flags="--cores $CORES"
    [[ $RPS == auto ]] || plan_flags+=" --rps $RPS"
    [[ -z $RX_USECS ]] || plan_flags+=" --rx-usecs $RX_USECS"
    ((!BUSY_POLL)) || plan_flags+=' --busy-poll'
    ((!ISOLATE)) || plan_flags+=' --isolate'
    forget_plan "$NIC"
    add_plan "$NIC" "$plan_flags"
}

# Appends the items of every plan in the journal, for verify.
add_applied_plans() {
    local nic locator
    read_interrupt_names
    survey_plans
    for nic in "${PLAN_NICS[@]}"; do
        add_applied_plan "$nic"
    done
    # Releases up to 0.5.0 kept only the values that they changed.
    find_card_owners
    for nic in "${CARD_OWNERS[@]#irq:}"; do
        [[ -z ${PLAN_OPTIONS["$nic"]:-} ]] || continue
        for locator in "${JOURNAL_ORDER[@]}"; do
            ! journal_has "irq:$nic" "$locator" ||
                add_irq_item "$locator" "${JOURNAL_KEY["$locator"]}" set "${JOURNAL_WANTED["$locator"]}"
        done
    done
    skip_managed_interrupts
}

add_applied_plan() {
    local NIC=$1 CORES='' RPS=auto RX_USECS='' BUSY_POLL=0 ISOLATE=0
    local -a options
    read -r -a options <<<"${PLAN_OPTIONS["$NIC"]}"
    parse_arguments "${options[@]}"
    if find_cards "$NIC"; then
        irq_items verify
    else
        add_item "nic:$NIC" "nic:$NIC" set '' differs \
            "$REPLY: apply its plan when it is back, or run ringbolt-tune irq revert --nic $NIC"
    fi
}

# Appends the items for CARDS and CORES; $1 is plan or verify. Needs the survey of the plans.
irq_items() {
    local card has_rps=0 lacks_queues=0
    local -a cores receiving
    parse_cpu_list "$CORES"
    cores=("${CPU_LIST[@]}")
    for card in "${CARDS[@]}"; do
        receiving=("$ROOT/sys/class/net/$card/queues"/rx-*)
        affinity_items "$card" "${cores[@]}"
        ((${#QUEUE_NAME[@]} && ${#receiving[@]} >= ${#cores[@]})) || lacks_queues=1
        ! uses_rps ${#receiving[@]} ${#cores[@]} || has_rps=1
        receive_items "$card" "${cores[@]}"
        transmit_items "$card" "${cores[@]}"
        ((!BUSY_POLL)) || busy_poll_items "$card"
        [[ -z $RX_USECS ]] || coalesce_items "$card"
    done
    ((!ISOLATE)) || isolation_items "$1"
    ((!BUSY_POLL)) || IRQ_NOTES+=("warning: ringbolt-server does not poll the card, so --busy-poll can only \
delay its packets: use it for another program that polls")
    server_note "$has_rps" "$lacks_queues" "${cores[@]}"
}

# Like add_item. Cards may share a value, and plans a card: the later item then replaces the earlier.
add_irq_item() {
    local index=${IRQ_ITEM["$1"]:-}
    if [[ -n $index ]]; then
        ITEM_KEY[index]=$2 ITEM_RULE[index]=$3 ITEM_VALUE[index]=$4
    else
        add_item "$@"
        IRQ_ITEM["$1"]=$((ITEM_COUNT - 1))
    fi
}

# Linux 6.12 shows an interrupt that cannot be moved as a read-only file. 6.1 only refuses the write.
skip_managed_interrupts() {
    local locator line index
    local -a paths=()
    for locator in "${!IRQ_ITEM[@]}"; do
        [[ $locator != /proc/irq/* ]] || paths+=("$ROOT$locator")
    done
    ((${#paths[@]})) || return 0
    split_lines "$(stat -c '%a %n' "${paths[@]}" 2>/dev/null)"
    for line in "${SPLIT[@]}"; do
        [[ $line == '444 '* ]] || continue
        index=${IRQ_ITEM["${line#"444 $ROOT"}"]}
        ITEM_STATUS[index]=skip
        ITEM_NOTE[index]='the kernel manages this interrupt: it stays where it is'
    done
}

# The setting of the server that goes with the plan. $1 is whether a card gets RPS, $2 whether a card has too
# few queues, and the rest are the cores.
server_note() {
    local placement=balanced why
    if (($1)); then
        why="RFS takes each connection's packets to the core of its shard"
    elif (($2)); then
        why="not every core gets the interrupts of a queue"
    else
        placement=interrupt
        why="each connection then gets the shard on the core of its queue"
    fi
    cpu_ranges "${@:3}"
    IRQ_NOTES+=("start ringbolt-server with \"--cores $REPLY --connection-placement $placement\": $why")
}

# Whether a card with $1 queues for $2 cores gets RPS and RFS.
uses_rps() {
    (($1)) && [[ $RPS == on || ($RPS == auto && $1 -lt $2) ]]
}

# Queue interrupts go round the cores by queue number, so that both directions of a queue share a core.
affinity_items() {
    local card=$1 irq name index ordinal=0
    local -a cores=("${@:2}")
    find_queue_interrupts "$card"
    if ((${#QUEUE_NAME[@]} == 0)); then
        IRQ_NOTES+=("no interrupt of $card was found for a queue: only RPS, RFS and XPS can be set")
        return
    fi
    for irq in "${!QUEUE_NAME[@]}"; do
        name=${QUEUE_NAME[irq]%%@*}
        index=$ordinal
        [[ $name != *-[rt]x ]] || index=0
        [[ ! $name =~ [^0-9]([0-9]+)$ || $name == "$card" ]] || index=$((10#${BASH_REMATCH[1]}))
        ordinal=$((ordinal + 1))
        add_irq_item "/proc/irq/$irq/smp_affinity_list" "irq:$card/${QUEUE_NAME[irq]}" set \
            "${cores[index % ${#cores[@]}]}"
    done
}

# With fewer queues than cores the kernel spreads received packets itself (RPS) and takes them to the core
# whose shard reads the connection (RFS). With enough queues the card has done that and RPS would only add a
# hop.
receive_items() {
    local card=$1 queue mask=0 flows=0
    local -a queues=("$ROOT/sys/class/net/$card/queues"/rx-*)
    shift
    if uses_rps ${#queues[@]} $#; then
        rps_mask "$card" "$@"
        mask=$REPLY
        flows=$((RFS_FLOWS / ${#queues[@]}))
        add_irq_item /proc/sys/net/core/rps_sock_flow_entries sysctl:net.core.rps_sock_flow_entries \
            raise-only $RFS_FLOWS
    fi
    for queue in "${queues[@]##*/}"; do
        [[ $RPS != on ]] || REQUIRED["nic:$card/$queue/rps_cpus"]=1
        add_irq_item "/sys/class/net/$card/queues/$queue/rps_cpus" "nic:$card/$queue/rps_cpus" set "$mask"
        ((flows == 0)) ||
            add_irq_item "/sys/class/net/$card/queues/$queue/rps_flow_cnt" "nic:$card/$queue/rps_flow_cnt" \
                set "$flows"
    done
    if ((${#queues[@]} > $#)); then
        IRQ_NOTES+=("$card has ${#queues[@]} queues for $# cores: \"ethtool -L $card combined $#\" saves \
wake-ups (it resets the card, so this tool does not)")
    fi
}

# The RPS mask of card $1 for the cores given. The kernel drops isolated CPUs from the mask, and refuses one
# that has no others. RFS needs no mask.
rps_mask() {
    local cpu
    local -a isolated=() usable=() dropped=()
    add_isolated_cpus isolated
    for cpu in "${@:2}"; do
        if [[ -z ${isolated[cpu]:-} ]]; then usable+=("$cpu"); else dropped+=("$cpu"); fi
    done
    cpu_ranges "${dropped[@]}"
    [[ -z $REPLY ]] || IRQ_NOTES+=("RPS cannot use the isolated cores $REPLY: $1 reaches them through RFS")
    cpu_mask "${usable[@]}"
}

# Every core sends through one queue, and a queue belongs to as few cores as possible.
transmit_items() {
    local card=$1 queue index
    shift
    local -a queues=("$ROOT/sys/class/net/$card/queues"/tx-*) cores=("$@") mine
    ((${#queues[@]} > 1)) || return 0
    for queue in "${queues[@]##*/}"; do
        mine=()
        for ((index = ${queue#tx-}; index < $#; index += ${#queues[@]})); do
            mine+=("${cores[index]}")
        done
        ((${#mine[@]})) || mine=("${cores[${queue#tx-} % $#]}")
        cpu_mask "${mine[@]}"
        add_irq_item "/sys/class/net/$card/queues/$queue/xps_cpus" "nic:$card/$queue/xps_cpus" set "$REPLY"
    done
}

busy_poll_items() {
    REQUIRED["nic:$1/napi_defer_hard_irqs"]=1 REQUIRED["nic:$1/gro_flush_timeout"]=1
    add_irq_item "/sys/class/net/$1/napi_defer_hard_irqs" "nic:$1/napi_defer_hard_irqs" set 2
    add_irq_item "/sys/class/net/$1/gro_flush_timeout" "nic:$1/gro_flush_timeout" set 200000
}

# Adaptive coalescing overrules a fixed delay, so it goes off first.
coalesce_items() {
    REQUIRED["nic:$1/rx-usecs"]=1
    if [[ -z $ETHTOOL ]]; then
        add_lacking_item "ethtool $1 rx-usecs" "nic:$1/rx-usecs" set "$RX_USECS" \
            '--rx-usecs needs the program ethtool, which is not installed'
        return
    fi
    add_irq_item "ethtool $1 adaptive-rx" "nic:$1/adaptive-rx" set off
    add_irq_item "ethtool $1 rx-usecs" "nic:$1/rx-usecs" set "$RX_USECS"
}
