# shellcheck shell=bash
# The choice of cores for the cards in CARDS: a proposal, and warnings about the operator's own choice.
#
# A packet that is handled on another socket crosses the link between the sockets, and two threads of one core
# share its caches and execution units. The kernel allows both, so the tuner only warns.

# The most shards that ringbolt-server runs.
SHARDS_MAX=128

# Fills the sets CARD_NODES, and LOCAL_CPUS with their online CPUs. If a card has no node, or its node has no
# CPU, then no CPU is nearer than another.
find_local_cpus() {
    local card node cpu
    local -a near
    CARD_NODES=() LOCAL_CPUS=()
    read_online
    for card in "${CARDS[@]}"; do
        find_card_node "$card"
        node=$REPLY near=()
        read_cpu_list "node/node$node/cpulist"
        add_cpus near "$REPLY"
        for cpu in "${!near[@]}"; do
            [[ -n ${ONLINE[cpu]:-} ]] || unset 'near[cpu]'
        done
        if ((${#near[@]})); then CARD_NODES[node]=1; else add_cpus near "$ONLINE_TEXT"; fi
        for cpu in "${!near[@]}"; do
            LOCAL_CPUS[cpu]=1
        done
    done
}

# Of the CPUs given, fills PHYSICAL with the first of each physical core, and SIBLINGS with the others.
split_siblings() {
    local cpu
    local -a taken=()
    PHYSICAL=() SIBLINGS=()
    for cpu; do
        if [[ -n ${taken[cpu]:-} ]]; then
            SIBLINGS+=("$cpu")
        else
            PHYSICAL+=("$cpu")
            add_threads_of_core taken "$cpu"
        fi
    done
}

# The list of cores that suits the cards best. Needs LOCAL_CPUS.
propose_cores() {
    local cpu of_host
    local -a isolated=() candidates=()
    split_siblings "${!ONLINE[@]}"
    of_host=${#PHYSICAL[@]}
    read_cpu_list cpu/isolated
    add_cpus isolated "$REPLY"
    for cpu in "${!LOCAL_CPUS[@]}"; do
        [[ -z ${isolated[cpu]:-} ]] || candidates+=("$cpu")
    done
    # Whoever boots with isolcpus has set those cores aside, and left the others to the rest of the host.
    ((${#candidates[@]})) || candidates=("${!LOCAL_CPUS[@]}")
    split_siblings "${candidates[@]}"
    # The other interrupts need a core.
    ((!ISOLATE || of_host == 1 || ${#PHYSICAL[@]} < of_host)) || PHYSICAL=("${PHYSICAL[@]:1}")
    cpu_ranges "${PHYSICAL[@]:0:SHARDS_MAX}"
}

# Proposes CORES if the operator has named none, and otherwise notes what is wrong with them.
choose_cores() {
    local proposal cards nodes
    find_local_cpus
    propose_cores
    proposal=$REPLY
    name_cards
    cards=$REPLY
    [[ $cards == "$NIC" ]] || IRQ_NOTES+=("$NIC stands for $cards")
    cpu_ranges "${!CARD_NODES[@]}"
    nodes=$REPLY
    ((${#CARD_NODES[@]} < 2)) ||
        IRQ_NOTES+=("$cards are on the NUMA nodes $nodes, so some packets cross between nodes on any cores")
    if [[ -n $CORES ]]; then
        warn_about_cores "$nodes" "$proposal"
    else
        CORES=$proposal
        IRQ_NOTES+=("without --cores, the plan takes one thread of each physical core \
${nodes:+of NUMA node $nodes }that suits the server: $CORES")
    fi
}

# $1 is the list of the cards' nodes, and $2 the proposal.
warn_about_cores() {
    local cpu
    local -a remote=()
    parse_cpu_list "$CORES"
    for cpu in "${CPU_LIST[@]}"; do
        [[ -n ${LOCAL_CPUS[cpu]:-} ]] || remote+=("$cpu")
    done
    cpu_ranges "${remote[@]}"
    [[ -z $REPLY ]] || IRQ_NOTES+=("warning: $NIC is on NUMA node $1, but cores $REPLY are not, so their \
packets cross between nodes: try --cores $2, the card's own physical cores")
    split_siblings "${CPU_LIST[@]}"
    cpu_ranges "${SIBLINGS[@]}"
    [[ -z $REPLY ]] || IRQ_NOTES+=("warning: CPUs $REPLY share a physical core with another CPU of --cores, \
so their shards slow each other: try --cores $2, the card's own physical cores")
}
