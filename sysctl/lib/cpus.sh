# shellcheck shell=bash
# Sets of CPUs, and what the host says about its own.
#
# A set is a sparse array whose indexes are the CPUs. Membership then costs the same on any host, and
# "${!set[@]}" lists the CPUs in ascending order. Masks exist only as text, so no number has to hold 192 bits.

# Splits a CPU list such as 0-3,8 into CPU_LIST, in the order given, each once. Returns 1 when it is no list.
parse_cpu_list() {
    local part first last cpu
    local -a seen=()
    local IFS=,
    CPU_LIST=()
    [[ $1 != *[!0-9,-]* ]] || return 1
    for part in $1; do
        first=${part%%-*} last=${part#*-}
        [[ $first == [0-9]* && $last == [0-9]* && $last != *-* ]] || return 1
        ((${#first} <= 4 && ${#last} <= 4 && 10#$first <= 10#$last)) || return 1
        for ((cpu = 10#$first; cpu <= 10#$last; cpu++)); do
            ((seen[cpu]++)) || CPU_LIST+=("$cpu")
        done
    done
    ((${#CPU_LIST[@]}))
}

# Adds the CPUs of list $2 to the set named $1. Text that is no list adds nothing.
add_cpus() {
    local cpu
    local -a CPU_LIST
    local -n members=$1
    parse_cpu_list "$2" || return 0
    for cpu in "${CPU_LIST[@]}"; do
        members[cpu]=${members[cpu]:-1}
    done
}

# Adds the CPUs of the hexadecimal mask $2 to the set named $1.
add_mask() {
    local place bit digits=${2//,/} list=''
    digits=${digits#0x}
    [[ $digits != *[!0-9a-fA-F]* ]] || return 0
    for ((place = 0; place < ${#digits}; place++)); do
        for bit in 0 1 2 3; do
            ((!(16#${digits: -1-place:1} >> bit & 1))) || list+=,$((4 * place + bit))
        done
    done
    add_cpus "$1" "${list#,}"
}

# The CPUs given as a list in their order, such as 0-3,8.
cpu_ranges() {
    local first last
    REPLY=''
    while (($#)); do
        first=$1 last=$1
        shift
        while (($#)) && (($1 == last + 1)); do
            last=$1
            shift
        done
        REPLY+=${REPLY:+,}$first
        ((last == first)) || REPLY+=-$last
    done
}

# The mask of the CPUs given, in the kernel's form: groups of 32 CPUs, commas between.
cpu_mask() {
    local -a groups=()
    local cpu group highest=0 text
    for cpu in "$@"; do
        group=$((cpu / 32))
        groups[group]=$((${groups[group]:-0} | 1 << (cpu % 32)))
        ((group <= highest)) || highest=$group
    done
    printf -v REPLY '%x' "${groups[highest]:-0}"
    for ((group = highest - 1; group >= 0; group--)); do
        printf -v text '%08x' "${groups[group]:-0}"
        REPLY+=",$text"
    done
}

# The CPU list in file $1 below /sys/devices/system; blank if the file is missing.
read_cpu_list() {
    REPLY=''
    { IFS= read -r REPLY <"$ROOT/sys/devices/system/$1"; } 2>/dev/null
}

# Brings the set ONLINE up to date. A trial lasts long, and CPUs may come and go meanwhile.
read_online() {
    local REPLY
    read_cpu_list cpu/online
    [[ ${REPLY:=0} != "$ONLINE_TEXT" ]] || return 0
    ONLINE_TEXT=$REPLY
    ONLINE=()
    add_cpus ONLINE "$REPLY"
}

# Whether locator $1 is a value of a CPU that is off, or was pulled. It keeps what it had, and may come back.
cpu_is_off() {
    [[ $1 =~ ^/sys/devices/system/cpu/(cpu|cpufreq/policy)([0-9]+) ]] || return 1
    read_online
    [[ -z ${ONLINE[10#${BASH_REMATCH[2]}]:-} ]]
}

# Ends the program unless every core of --cores exists and is online.
check_cores() {
    local cpu
    [[ -n $CORES ]] || return 0
    read_online
    parse_cpu_list "$CORES"
    for cpu in "${CPU_LIST[@]}"; do
        [[ -n ${ONLINE[cpu]:-} ]] ||
            die "$EXIT_USAGE" "--cores names core $cpu, which is not online: this host has cores $ONLINE_TEXT"
    done
}

# Adds CPU $2 and its sibling threads to the set named $1.
add_threads_of_core() {
    read_cpu_list "cpu/cpu$2/topology/thread_siblings_list"
    add_cpus "$1" "${REPLY:-$2}"
}

# Adds to the set named $1 the CPUs that isolcpus or nohz_full keep free of the kernel's own work.
add_isolated_cpus() {
    local file
    for file in isolated nohz_full; do
        read_cpu_list "cpu/$file"
        add_cpus "$1" "$REPLY"
    done
}
