# shellcheck shell=bash
# Network cards: those below a bond or a VLAN, their NUMA nodes and their interrupts.
#
# Everything is looked up from the name of the interface each time. The numbers of interrupts change with a
# boot or a reset of the driver, and the members of a bond change while the host runs.

# What the drivers call the interrupts of a card that serve no queue.
NO_QUEUE='config|control|ctrl|event|async|aenq|mgmnt|mgmt|admin|misc|cmd|pages|health|mbx|mailbox|other|ptp'

# Fills CARDS with the cards that carry the traffic of interface $1. An interface that only software backs,
# such as a veth, stands for itself. If there is no card, returns 1 and REPLY says why.
find_cards() {
    local is_virtual=0
    local -A visited=()
    CARDS=()
    REPLY="there is no network card \"$1\" on this host"
    [[ -d $ROOT/sys/class/net/$1 ]] || return 1
    collect_cards "$1"
    ((${#CARDS[@]} || !is_virtual)) || CARDS=("$1")
    REPLY="$1 has no card below it"
    ((${#CARDS[@]}))
}

collect_cards() {
    local directory=$ROOT/sys/class/net/$1 name
    local -a lower=("$directory"/lower_*) members=()
    [[ -d $directory && -z ${visited["$1"]:-} ]] || return 0
    visited["$1"]=1
    read -r -a members 2>/dev/null <"$directory/bonding/slaves"
    if [[ -e $directory/device ]]; then
        CARDS+=("$1")
    elif [[ ${#lower[@]} == 0 && ! -d $directory/bonding && ! -d $directory/bridge ]]; then
        is_virtual=1
    fi
    for name in "${lower[@]##*/lower_}" "${members[@]}"; do
        collect_cards "$name"
    done
}

# The names in CARDS as a phrase: "eth0, eth1 and eth2".
name_cards() {
    printf -v REPLY '%s, ' "${CARDS[@]}"
    REPLY=${REPLY%, }
    ((${#CARDS[@]} == 1)) || REPLY="${REPLY%, *} and ${CARDS[-1]}"
}

# The real path of the device of card $1; blank if it has none.
find_device() {
    REPLY=$(cd -P "$ROOT/sys/class/net/$1/device" 2>/dev/null && pwd)
}

# The NUMA node of card $1; blank if the firmware names none. A virtio or USB card has that of a device above.
find_card_node() {
    local device node=''
    find_device "$1"
    device=$REPLY
    while [[ $device == */sys/* ]] && ! read -r node 2>/dev/null <"$device/numa_node"; do
        device=${device%/*}
    done
    REPLY=''
    [[ ! $node =~ ^[0-9]+$ ]] || REPLY=$node
}

# Fills INTERRUPT_NAME[irq] from /proc/interrupts.
read_interrupt_names() {
    local irq rest
    INTERRUPT_NAME=()
    [[ -r $ROOT/proc/interrupts ]] || return 0
    split_lines "$(<"$ROOT/proc/interrupts")"
    for rest in "${SPLIT[@]}"; do
        [[ ${rest:0:16} =~ ^\ *([0-9]+): ]] || continue
        irq=${BASH_REMATCH[1]}
        # A line has a column for each CPU, and bash is slow to match patterns in long text.
        ((${#rest} <= 160)) || rest=${rest: -160}
        [[ ! $rest =~ ([^ ]+)\ *$ ]] || INTERRUPT_NAME[irq]=${BASH_REMATCH[1]}
    done
}

# Fills QUEUE_NAME[irq] with the interrupts of card $1 that serve a queue: not those for configuration and
# events. QUEUE_DRIVER is the PCI driver that owns them, if any. Needs INTERRUPT_NAME.
find_queue_interrupts() {
    local card=$1 device owner irq name rest
    local -a listed=()
    QUEUE_NAME=()
    find_device "$card"
    device=${REPLY##*/} owner=$REPLY
    # A virtio card's interrupts belong to the PCI function above it.
    [[ -d $owner/msi_irqs || ! $device =~ ^virtio[0-9]+$ ]] || owner=${owner%/*}
    QUEUE_DRIVER=''
    if [[ -n $owner ]]; then
        [[ ! $(readlink "$owner/driver") =~ /pci/drivers/(.+) ]] || QUEUE_DRIVER=${BASH_REMATCH[1]}
        for irq in "$owner"/msi_irqs/*; do
            listed[${irq##*/}]=1
        done
    fi
    for irq in "${!INTERRUPT_NAME[@]}"; do
        name=${INTERRUPT_NAME[irq]}
        if ((${#listed[@]})); then
            [[ -n ${listed[irq]:-} ]] || continue
        elif [[ ! $name =~ (^|[^a-zA-Z0-9])"$card"([^a-zA-Z0-9]|$) ]]; then
            [[ -n $device && $name == "$device"[!0-9]* ]] || continue
        fi
        rest=${name%%@*}
        rest=${rest/"$card"/}
        [[ ${rest,,} =~ $NO_QUEUE ]] || QUEUE_NAME[irq]=$name
    done
    # Beside numbered queues, an interrupt that bears only the card's name is for link changes.
    if ((${#QUEUE_NAME[@]} > 1)); then
        for irq in "${!QUEUE_NAME[@]}"; do
            [[ ${QUEUE_NAME[irq]} != "$card" ]] || unset 'QUEUE_NAME[irq]'
        done
    fi
}
