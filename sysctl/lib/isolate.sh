# shellcheck shell=bash
# `irq apply --isolate`: keeps every interrupt that is not a planned queue's off the server's cores.
#
# Several cards may each have a plan. So the plans are surveyed together: no plan moves the queues of another,
# or pushes interrupts onto the cores that another has isolated.

# Fills PLANNED_DRIVER[irq] for the queue interrupts of all plans. Also fills the sets SHIELDED, which other
# interrupts must leave, and REFUGE, where they can go. Needs INTERRUPT_NAME.
survey_plans() {
    local nic card irq
    local -a CARDS cores=()
    PLANNED_DRIVER=() SHIELDED=() REFUGE=()
    for nic in "${PLAN_NICS[@]}"; do
        find_cards "$nic" || continue
        for card in "${CARDS[@]}"; do
            find_queue_interrupts "$card"
            for irq in "${!QUEUE_NAME[@]}"; do
                PLANNED_DRIVER[irq]=$QUEUE_DRIVER
            done
        done
        [[ ! ${PLAN_OPTIONS["$nic"]} =~ --cores\ ([^ ]+).*--isolate ]] || add_cpus cores "${BASH_REMATCH[1]}"
    done
    ((${#cores[@]} == 0)) || shield_cores "${!cores[@]}"
}

# An interrupt on a sibling thread slows the shard too, so siblings take interrupts only if no other CPU can.
shield_cores() {
    local cpu
    for cpu; do
        add_threads_of_core SHIELDED "$cpu"
    done
    find_refuge && return
    SHIELDED=()
    for cpu; do
        SHIELDED[cpu]=1
    done
    find_refuge
}

# Fills REFUGE with the online CPUs outside SHIELDED, if possible without those that the kernel isolates.
find_refuge() {
    local cpu
    local -a isolated=()
    read_online
    add_isolated_cpus isolated
    for cpu in "${!ONLINE[@]}"; do
        [[ -n ${SHIELDED[cpu]:-}${isolated[cpu]:-} ]] || REFUGE[cpu]=1
    done
    ((${#REFUGE[@]} == 0)) || return 0
    for cpu in "${!ONLINE[@]}"; do
        [[ -n ${SHIELDED[cpu]:-} ]] || REFUGE[cpu]=1
    done
    ((${#REFUGE[@]}))
}

# Adds an item for each other interrupt that is or was allowed on a shielded CPU, and one for the interrupts
# that drivers request later. With $1 = verify, any place outside the shielded CPUs is right.
isolation_items() {
    local irq
    # Most interrupts have one of a few lists, which may each name hundreds of CPUs.
    local -A moved=()
    for irq in "${!INTERRUPT_NAME[@]}"; do
        [[ -n ${PLANNED_DRIVER[irq]+known} ]] ||
            isolation_item "$1" "/proc/irq/$irq/smp_affinity_list" "isolate:$NIC/${INTERRUPT_NAME[irq]}"
    done
    isolation_item "$1" /proc/irq/default_smp_affinity "isolate:$NIC/default_smp_affinity"
}

# The new place follows from the original one, so a second plan has the same result as reverting first.
isolation_item() {
    local now original
    read_value "$2" || return 0
    now=$REPLY
    original=${JOURNAL_ORIGINAL["$2"]:-$now}
    if move_off "$2" "$now"; then
        move_off "$2" "$original"
    else
        move_off "$2" "$original" || return 0
        [[ $1 != verify ]] || REPLY=$now
    fi
    add_irq_item "$2" "$3" set "$REPLY"
}

# Where an interrupt goes whose file $1 holds $2. Returns 1, and answers $2, if it has no shielded CPU.
move_off() {
    local key=${1##*/}:$2
    if [[ -z ${moved["$key"]:-} ]]; then
        place_in_refuge "$1" "$2"
        moved["$key"]=$REPLY
    fi
    REPLY=${moved["$key"]}
    [[ $REPLY != "$2" ]]
}

place_in_refuge() {
    local cpu is_on_shielded=0
    local -a allowed=() places=()
    if [[ $1 == *_list ]]; then add_cpus allowed "$2"; else add_mask allowed "$2"; fi
    for cpu in "${!allowed[@]}"; do
        [[ -z ${SHIELDED[cpu]:-} ]] || is_on_shielded=1
        [[ -z ${REFUGE[cpu]:-} ]] || places+=("$cpu")
    done
    REPLY=$2
    ((is_on_shielded)) || return 0
    ((${#places[@]})) || places=("${!REFUGE[@]}")
    if [[ $1 == *_list ]]; then cpu_ranges "${places[@]}"; else cpu_mask "${places[@]}"; fi
}
