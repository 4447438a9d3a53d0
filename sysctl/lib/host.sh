# shellcheck shell=bash
# The host: which files a profile row stands for here, and what else on the host sets the same values.

# A shard's receive buffers, at the defaults of receive_buffers and receive_buffer_bytes.
SHARD_BUFFERS_KB=4096
# Without --cores, the host may also run a load generator or further servers, which take huge pages too.
SHARDS_RESERVED_MIN=32

forget_items() {
    ITEM_LOCATOR=()
    ITEM_KEY=()
    ITEM_RULE=()
    ITEM_VALUE=()
    ITEM_NOW=()
    ITEM_AFTER=()
    ITEM_STATUS=()
    ITEM_NOTE=()
    ITEM_COUNT=0
    IRQ_ITEM=()
    REQUIRED=()
}

# Appends an item: locator, key, rule, value and, when it is decided already, status and note.
add_item() {
    local index=$((ITEM_COUNT++))
    ITEM_LOCATOR[index]=$1 ITEM_KEY[index]=$2 ITEM_RULE[index]=$3 ITEM_VALUE[index]=$4
    ITEM_NOW[index]='' ITEM_AFTER[index]='' ITEM_STATUS[index]=${5:-} ITEM_NOTE[index]=${6:-}
}

# Decides item $1, which this host cannot have for the reason $2: missing if its key is in REQUIRED, which
# fails the command, and otherwise skip.
lack_item() {
    ITEM_STATUS[$1]=skip ITEM_NOTE[$1]=$2
    [[ -z ${REQUIRED["${ITEM_KEY[$1]}"]:-} ]] || ITEM_STATUS[$1]=missing
}

# Like add_item, for an item that this host cannot have for the reason $5.
add_lacking_item() {
    add_item "${@:1:4}"
    lack_item $((ITEM_COUNT - 1)) "$5"
}

# Turns the chosen rows of the loaded profile into the items of this host.
expand_rows() {
    local row
    for row in "${!ROW_KEY[@]}"; do
        choose_row "$row"
        case $CHOSEN in
            use)
                REQUIRED["${ROW_KEY[row]}"]=$CHOSEN_REQUIRED
                expand_row "${ROW_KEY[row]}" "${ROW_RULE[row]}" "$CHOSEN_VALUE"
                ;;
            opt-in)
                row_text "$row" opt-in
                add_item "${ROW_KEY[row]}" "${ROW_KEY[row]}" "${ROW_RULE[row]}" "$CHOSEN_VALUE" opt-in \
                    "$REPLY"
                ;;
        esac
    done
    drop_overridden_items
    use_journalled_paths
}

# Fills the caller's array PLACE with the real path of each locator. Links give one value several locators:
# cpu0/cpufreq leads to cpufreq/policy0.
find_places() {
    local locator index=0 resolved
    local -a directories=("${@%/*}")
    # Not read from the pipe by mapfile, which would make a system call for each byte.
    resolved=$(realpath -m -- "${directories[@]/#/"$ROOT"/}")
    split_lines "$resolved"
    for locator; do
        PLACE["$locator"]=${SPLIT[index++]:-${locator%/*}}/${locator##*/}
    done
}

# A value that the journal has under another path keeps that path, and with it its original.
use_journalled_paths() {
    local index locator
    local -A PLACE=() journalled=()
    ((${#JOURNAL_ORDER[@]})) || return 0
    find_places "${JOURNAL_ORDER[@]}" "${ITEM_LOCATOR[@]}"
    for locator in "${JOURNAL_ORDER[@]}"; do
        journalled["${PLACE["$locator"]}"]=$locator
    done
    for index in "${!ITEM_LOCATOR[@]}"; do
        locator=${ITEM_LOCATOR[index]}
        [[ -z ${JOURNAL_ORIGINAL["$locator"]+known} ]] || continue
        ITEM_LOCATOR[index]=${journalled["${PLACE["$locator"]}"]:-$locator}
    done
}

# Of the rows that reach one value, the last wins.
drop_overridden_items() {
    local index locator place
    local -A PLACE=() winner=() taken=()
    ((${#ITEM_LOCATOR[@]} > 1)) || return 0
    find_places "${ITEM_LOCATOR[@]}"
    for ((index = ${#ITEM_LOCATOR[@]} - 1; index >= 0; index--)); do
        [[ -z ${ITEM_STATUS[index]} ]] || continue
        locator=${ITEM_LOCATOR[index]}
        place=${PLACE["$locator"]}
        winner["$place"]=${winner["$place"]:-${ITEM_KEY[index]}}
        if [[ ${winner["$place"]} != "${ITEM_KEY[index]}" || -n ${taken["$locator"]:-} ]]; then
            unset ITEM_{LOCATOR,KEY,RULE,VALUE,NOW,AFTER,STATUS,NOTE}"[$index]"
        fi
        taken["$locator"]=1
    done
}

expand_row() {
    local key=$1 rule=$2 value=$3
    if [[ $value == @housekeeping ]]; then
        if ! housekeeping_mask; then
            add_lacking_item "$key" "$key" "$rule" "$value" "$REPLY"
            return
        fi
        value=$REPLY
    fi
    case $key in
        sysctl:[Ii][Nn][Cc][Ll][Uu][Dd][Ee])
            add_lacking_item "${key#*:}" "$key" "$rule" "$value" 'no sysctl key: write include in lower case'
            ;;
        sysctl:*[*?[]*)
            sysctl_path "${key#sysctl:}"
            expand_files "$key" "$rule" "$value" "$REPLY"
            ;;
        sysctl:*)
            sysctl_path "${key#sysctl:}"
            add_item "$REPLY" "$key" "$rule" "$value"
            ;;
        sysfs:*) expand_files "$key" "$rule" "$value" "/sys/${key#sysfs:}" ;;
        hugepages:*) expand_huge_pages "$key" "$rule" "$value" ;;
        process:*) expand_process "$key" "$rule" "$value" ;;
    esac
}

# One item for each file the pattern $4 finds. As in sysctl.d(5), it leaves out the keys that such a line
# names, wherever that line stands.
expand_files() {
    local path found=0
    local IFS=''
    for path in $ROOT$4; do
        [[ -f $path && $path != */../* ]] || continue
        found=1
        [[ -z ${SYSCTL_NAMED["${path#"$ROOT"}"]:-} ]] || continue
        add_item "${path#"$ROOT"}" "$1" "$2" "$3"
    done
    ((found)) || add_lacking_item "$4" "$1" "$2" "$3" 'not on this host'
}

# Huge pages are asked for on every NUMA node: a shard's buffers must lie beside its core.
expand_huge_pages() {
    local size=${1#hugepages:} file node
    local -a counts=("$ROOT"/sys/devices/system/node/node*/hugepages/hugepages-"$size"/nr_hugepages)
    local -a with_memory=()
    if ((${#counts[@]} == 0)); then
        count_huge_pages "$3" "${size%kB}" cpu/online
        expand_files "$1" "$2" "$REPLY" "/sys/kernel/mm/hugepages/hugepages-$size/nr_hugepages"
        return
    fi
    read_cpu_list node/has_memory
    add_cpus with_memory "$REPLY"
    for file in "${counts[@]#"$ROOT"}"; do
        node=${file#*/node/node}
        node=${node%%/*}
        if [[ ${#with_memory[@]} != 0 && -z ${with_memory[node]:-} ]]; then
            add_item "$file" "$1" "$2" 0 skip 'the node has no memory'
        else
            count_huge_pages "$3" "${size%kB}" "node/node$node/cpulist"
            add_item "$file" "$1" "$2" "$REPLY"
        fi
    done
}

# The number of pages of $2 kB that value $1 asks for on the node whose CPUs file $3 lists.
count_huge_pages() {
    local cpu shards=0 pages_per_shard
    local -a of_node=()
    REPLY=$1
    [[ $1 == @shards ]] || return 0
    read_cpu_list "$3"
    add_cpus of_node "$REPLY"
    read_online
    parse_cpu_list "${CORES:-$ONLINE_TEXT}"
    for cpu in "${CPU_LIST[@]}"; do
        [[ -z ${of_node[cpu]:-} ]] || shards=$((shards + 1))
    done
    [[ -n $CORES ]] || ((shards >= SHARDS_RESERVED_MIN)) || shards=$SHARDS_RESERVED_MIN
    ((shards <= SHARDS_MAX)) || shards=$SHARDS_MAX
    pages_per_shard=$(((SHARD_BUFFERS_KB + $2 - 1) / $2))
    REPLY=$((shards * pages_per_shard))
}

# One item for each thread of each running process of that name.
expand_process() {
    local key=$1 name=${1#process:} path thread pid tid comm found=0
    name=${name%/scheduling}
    if [[ ! $3 =~ ^(other|batch):-?[0-9]+$|^(fifo|rr):[0-9]+$|^idle:0$ ]]; then
        die "$EXIT_USAGE" "$key takes other:NICE, batch:NICE, idle:0, fifo:PRIORITY or rr:PRIORITY, \
not \"$3\""
    fi
    if [[ -n $ROOT ]]; then
        add_item "$key" "$key" "$2" "$3" skip 'processes are not changed with --root'
        return
    fi
    for path in /proc/[0-9]*/comm; do
        { IFS= read -r comm <"$path"; } 2>/dev/null || continue
        [[ $comm == "${name:0:15}" ]] || continue
        pid=${path%/comm}
        pid=${pid##*/}
        for thread in "/proc/$pid/task/"[0-9]*; do
            tid=${thread##*/}
            read_stat "$pid" "$tid" || continue
            found=1
            add_item "scheduling $pid $tid ${STAT[19]}" "$key" "$2" "$3"
        done
    done
    ((found)) || add_lacking_item "$key" "$key" "$2" "$3" "no process $name is running"
}

# The mask of the CPUs that --cores leaves over. Work on a sibling thread slows the shard too, so siblings are
# in it only if no other CPU is. Isolated CPUs are not: the kernel would accept them, and end their isolation.
housekeeping_mask() {
    local cpu
    local -a taken=() siblings=()
    if [[ -z $CORES ]]; then
        REPLY='needs --cores LIST: the cores the server is pinned to'
        return 1
    fi
    add_cpus taken "$CORES"
    for cpu in "${!taken[@]}"; do
        add_threads_of_core siblings "$cpu"
    done
    add_isolated_cpus taken
    # On Linux 6.12, this file has the CPUs of isolated cpuset partitions.
    ! read_value /sys/devices/virtual/workqueue/cpumask_isolated || add_mask taken "$REPLY"
    mask_without "${!taken[@]}" "${!siblings[@]}" || mask_without "${!taken[@]}" || {
        REPLY='the server has every core that is not isolated: none is left for the kernel'
        return 1
    }
}

# The mask of all CPUs but those given. Those that are off are in it, and may come back. Returns 1 if none of
# its CPUs is online.
mask_without() {
    local cpu
    local -a rest=()
    read_online
    read_cpu_list cpu/present
    add_cpus rest "${REPLY:-0}"
    for cpu; do
        unset 'rest[cpu]'
    done
    cpu_mask "${!rest[@]}"
    for cpu in "${!rest[@]}"; do
        [[ -z ${ONLINE[cpu]:-} ]] || return 0
    done
    return 1
}

# What else sets these values: fills CONFLICT_WITH and CONFLICT_TEXT for the items at hand.
find_conflicts() {
    CONFLICT_WITH=()
    CONFLICT_TEXT=()
    find_daemon_conflicts
    find_file_conflicts
}

add_conflict() {
    CONFLICT_WITH+=("$1")
    CONFLICT_TEXT+=("$2")
}

find_daemon_conflicts() {
    local path comm running=' ' profile='' irqbalance=''
    UNJUDGED=''
    for path in "$ROOT"/proc/[0-9]*/comm; do
        { IFS= read -r comm <"$path"; } 2>/dev/null || continue
        running+="$comm "
        [[ $comm != irqbalance ]] || irqbalance=${path%/comm}
    done
    { IFS= read -r profile <"$ROOT/etc/tuned/active_profile"; } 2>/dev/null
    if [[ $running == *' tuned '* ]]; then
        add_conflict tuned "TuneD is running with the profile \"${profile:-unknown}\" and sets many of the \
same values: run \"tuned-adm off\", or use only one of the two tools"
    elif [[ -n $profile ]]; then
        add_conflict tuned "TuneD is not running but would apply the profile \"$profile\" when it starts: \
run \"tuned-adm off\", or use only one of the two tools"
    fi
    [[ -z $irqbalance ]] || find_irqbalance_conflict "$irqbalance"
    if [[ $running == *' power-profiles- '* ]]; then
        add_conflict power-profiles-daemon "power-profiles-daemon is running and sets governor and energy \
preference: run \"systemctl stop power-profiles-daemon\" while the profile is applied"
    fi
}

# Items that sysctl files set to something else, as the next `sysctl --system` leaves them (sysctl.d(5)): a
# file hides those of the same name in later directories, the last line by name of file counts, and a key by
# name counts before any pattern.
find_file_conflicts() {
    local directory file name index locator pattern source value wanted
    local -a names patterns=()
    local -A files=() set_value=() set_source=()
    for directory in /etc /run /usr/local/lib /usr/lib /lib; do
        for file in "$ROOT$directory"/sysctl.d/*.conf; do
            name=${file##*/}
            files["$name"]=${files["$name"]:-$file}
        done
    done
    ((${#files[@]} == 0)) || mapfile -t names < <(printf '%s\n' "${!files[@]}" | sort)
    for name in "${names[@]}"; do
        [[ ${files["$name"]} -ef $ROOT/etc/sysctl.conf ]] || read_sysctl_file "${files["$name"]}"
    done
    read_sysctl_file "$ROOT/etc/sysctl.conf"
    for index in "${!ITEM_LOCATOR[@]}"; do
        locator=${ITEM_LOCATOR[index]}
        [[ $locator == /proc/sys/* && ! ${ITEM_STATUS[index]} =~ ^(skip|missing|opt-in)$ ]] || continue
        source=$locator
        if [[ -z ${set_value["$locator"]+known} ]]; then
            for pattern in "${patterns[@]}"; do
                ! path_matches "$locator" "$pattern" || source=$pattern
            done
        fi
        value=${set_value["$source"]:-}
        [[ -n $value ]] || continue
        wanted=${ITEM_VALUE[index]}
        REPLY=$wanted
        [[ ${ITEM_RULE[index]} == set ]] || raised_value "$value" "$wanted"
        [[ $value == "$REPLY" ]] || add_conflict sysctl.d "${set_source["$source"]} = $value where the \
profile wants $wanted: it wins at the next boot or \"sysctl --system\""
    done
}

# Takes what one sysctl file sets into the caller's maps, over what was there. "-key" without a value keeps
# patterns off that key.
read_sysctl_file() {
    local line number=0
    local -a lines=()
    [[ ! -r $1 ]] || mapfile -t lines <"$1"
    for line in "${lines[@]}"; do
        number=$((number + 1))
        parse_sysctl_line "$line" || continue
        sysctl_path "$SYSCTL_KEY"
        [[ $SYSCTL_KEY != *[*?[]* ]] || patterns+=("$REPLY")
        set_value["$REPLY"]=$SYSCTL_VALUE
        set_source["$REPLY"]="${1#"$ROOT"}:$number sets $SYSCTL_KEY"
    done
}

# Whether path $1 matches pattern $2, name by name.
path_matches() {
    [[ ${1//[!\/]/} == "${2//[!\/]/}" && -z ${1/#$2/} ]]
}
