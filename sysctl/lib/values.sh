# shellcheck shell=bash
# Values: how one is read, compared, raised and written. Nothing here starts a process for a file: a host with
# a hundred CPUs has hundreds of values, and the load generator applies and reverts between rounds.
#
# A locator names one value on this host: a path under /proc or /sys, "scheduling PID TID START" for one
# thread, or "ethtool NIC PARAMETER". Functions answer in REPLY.

# Stands for the empty value everywhere but in the kernel's files and in JSON. A blank would be invisible in
# a report, and bash would merge the tabs around it in the journal.
EMPTY='""'

# Reads the value of locator $1 with white space folded. Of a choice such as "always [madvise] never" the
# chosen word is the value and CHOICES holds them all. Returns 1 when there is nothing to read.
read_value() {
    CHOICES='' REPLY=''
    [[ $1 == /* && -f $ROOT$1 ]] || { read_other_value "$1"; return; }
    # An empty value is an empty line. A file that cannot be read gives no line at all.
    read -r 2>/dev/null <"$ROOT$1" || [[ -n $REPLY ]] || return 1
    [[ -n $REPLY && $REPLY != *[$' \t']* ]] || fold_value
    [[ $1 != /sys/*/nr_hugepages ]] || subtract_surplus_pages "$1"
}

# Sysfs also counts surplus pages, which are in use but not reserved: the kernel frees them after their use.
subtract_surplus_pages() {
    local surplus
    read -r surplus 2>/dev/null <"$ROOT${1%/*}/surplus_hugepages" || return 0
    [[ ! $REPLY$surplus =~ ^[0-9]+$ ]] || REPLY=$((REPLY - surplus))
}

read_other_value() {
    case $1 in
        scheduling\ *) read_scheduling "$1" ;;
        ethtool\ *) read_ethtool "$1" ;;
        *) return 1 ;;
    esac
}

# For a REPLY that is not a single word.
fold_value() {
    local -a words=()
    local word
    IFS=$' \t' read -r -a words <<<"$REPLY"
    REPLY=${words[*]:-$EMPTY}
    ((${#words[@]} > 1)) || return 0
    for word in "${words[@]}"; do
        if [[ $word == \[*\] ]]; then
            CHOICES=" ${REPLY//[\[\]]/} "
            REPLY=${word:1:-1}
            return 0
        fi
    done
}

# Writes $2 to locator $1; on failure WRITE_ERROR says why. Needs no disk: it may be full.
write_value() {
    WRITE_ERROR=''
    case $1 in
        # What is refused is written again, to hear why.
        /*) write_file "$ROOT$1" "$2" 2>/dev/null || WRITE_ERROR=$(write_file "$ROOT$1" "$2" 2>&1) ;;
        scheduling\ *) write_scheduling "$1" "$2" ;;
        ethtool\ *) write_ethtool "$1" "$2" ;;
    esac
    local status=$?
    count_write
    ((status)) || return 0
    WRITE_ERROR=${WRITE_ERROR%%$'\n'*}
    WRITE_ERROR=${WRITE_ERROR##*: }
    return 1
}

write_file() {
    local value=$2
    [[ $value != "$EMPTY" ]] || value=''
    printf '%s\n' "$value" >"$1"
}

# Fills the array SPLIT with the lines of $1 that are not blank.
split_lines() {
    local - IFS=$'\n' line
    set -o noglob
    SPLIT=()
    for line in $1; do
        SPLIT+=("$line")
    done
}

# Tests need a crash at an exact place: after the Nth write of the journal or of a value, before that is
# recorded.
count_write() {
    WRITE_COUNT=$((WRITE_COUNT + 1))
    [[ ${RINGBOLT_TUNE_CRASH_AFTER:-} != "$WRITE_COUNT" ]] || kill -KILL $$
}

# Whether $2 and $3 mean the same to the file behind locator $1.
same_value() {
    local left
    [[ $2 != "$3" ]] || return 0
    case $1 in
        */rps_cpus | */xps_cpus | */cpumask | */default_smp_affinity)
            mask_digits "$2"
            left=$REPLY
            mask_digits "$3"
            [[ $left == "$REPLY" ]]
            ;;
        */smp_affinity_list | */ip_local_reserved_ports)
            merge_ranges "$2" || return 1
            left=$REPLY
            merge_ranges "$3" && [[ $left == "$REPLY" ]]
            ;;
        # The kernel reads hexadecimal and octal numbers, and prints decimal ones.
        /proc/sys/*) [[ $3 =~ ^0([xX][0-9a-fA-F]+|[0-7]+)$ && $2 == "$(($3))" ]] ;;
        *) return 1 ;;
    esac
}

# The list $1, such as 9,3-4,5, in a form that is the same for all lists of the same numbers.
merge_ranges() {
    local part first last end=-2
    local -a ends=()
    local IFS=', '
    [[ $1 =~ ^[0-9,\ -]+$ ]] || return 1
    for part in $1; do
        [[ $part =~ ^[0-9]{1,5}(-[0-9]{1,5})?$ ]] || return 1
        first=$((10#${part%-*})) last=$((10#${part#*-}))
        ((last < ${ends[first]:-0})) || ends[first]=$last
    done
    REPLY=''
    for first in "${!ends[@]}"; do
        ((first <= end + 1)) || REPLY+="$end,$first-"
        ((ends[first] <= end)) || end=${ends[first]}
    done
    REPLY+=$end
}

# The value that writing $2 over $1 leaves: of several numbers, the kernel keeps those that are left out.
completed_value() {
    local -a have want
    REPLY=$2
    [[ $1 == *' '* && $1$2 != *[!0-9\ ]* ]] || return 0
    IFS=' ' read -r -a have <<<"$1"
    IFS=' ' read -r -a want <<<"$2"
    want+=("${have[@]:${#want[@]}}")
    REPLY="${want[*]}"
}

# The size that the kernel gives a flow table when it is asked for $1 entries: the next power of two.
flow_table_size() {
    local size=1
    REPLY=$1
    [[ $1 =~ ^[1-9][0-9]{0,9}$ ]] || return 0
    while ((size < $1)); do
        size=$((size * 2))
    done
    REPLY=$size
}

# The hexadecimal digits of mask $1 without commas and leading zeros.
mask_digits() {
    REPLY=${1//,/}
    REPLY=${REPLY,,}
    REPLY=${REPLY#"${REPLY%%[!0]*}"}
    REPLY=${REPLY:-0}
}

# Whether the decimal number $1 is below $2, whatever their size: caps reach 2^64 - 1, shell arithmetic does
# not.
number_below() {
    local left=${1#"${1%%[!0]*}"} right=${2#"${2%%[!0]*}"}
    ((${#left} == ${#right})) || { ((${#left} < ${#right})) && return 0 || return 1; }
    [[ $left < $right ]]
}

# The value a raise-only row leaves: of $1 (now) and $2 (wanted) the larger, number by number.
raised_value() {
    local -a have want
    local index
    IFS=' ' read -r -a have <<<"$1"
    IFS=' ' read -r -a want <<<"$2"
    if ((${#have[@]} == ${#want[@]})); then
        for index in "${!have[@]}"; do
            [[ ${have[index]} =~ ^[0-9]+$ ]] || continue
            number_below "${have[index]}" "${want[index]}" || want[index]=${have[index]}
        done
    fi
    REPLY="${want[*]}"
}

# The fields of /proc/PID/task/TID/stat after the name, in STAT: the name may itself hold spaces.
read_stat() {
    local line=''
    { IFS= read -r line <"$ROOT/proc/$1/task/$2/stat"; } 2>/dev/null || return 1
    IFS=' ' read -r -a STAT <<<"${line##*) }"
}

# A thread's policy and priority: other:NICE, batch:NICE, idle:0, fifo:PRIORITY or rr:PRIORITY.
read_scheduling() {
    local pid tid start
    IFS=' ' read -r _ pid tid start <<<"$1"
    read_stat "$pid" "$tid" || return 1
    [[ ${STAT[19]} == "$start" ]] || return 1
    case ${STAT[38]} in
        0) REPLY=other:${STAT[16]} ;;
        1) REPLY=fifo:${STAT[37]} ;;
        2) REPLY=rr:${STAT[37]} ;;
        3) REPLY=batch:${STAT[16]} ;;
        5) REPLY=idle:0 ;;
        *) return 1 ;;
    esac
}

write_scheduling() {
    local tid policy=${2%%:*} number=${2#*:} priority
    IFS=' ' read -r _ _ tid _ <<<"$1"
    priority=$number
    [[ $policy == fifo || $policy == rr ]] || priority=0
    WRITE_ERROR=$(chrt "--$policy" --pid "$priority" "$tid" 2>&1) || return 1
    [[ $policy == other || $policy == batch ]] || return 0
    WRITE_ERROR=$(renice -n "$number" -p "$tid" 2>&1)
}

read_ethtool() {
    local nic parameter line
    local -a lines
    IFS=' ' read -r _ nic parameter <<<"$1"
    [[ -n $ETHTOOL ]] || return 1
    mapfile -t lines < <("$ETHTOOL" -c "$nic" 2>/dev/null)
    for line in "${lines[@]}"; do
        if [[ $parameter == rx-usecs && $line =~ ^rx-usecs:[[:space:]]*([0-9]+) ]]; then
            REPLY=${BASH_REMATCH[1]}
            return 0
        elif [[ $parameter == adaptive-rx && $line =~ ^Adaptive\ RX:[[:space:]]*(on|off) ]]; then
            REPLY=${BASH_REMATCH[1]}
            return 0
        fi
    done
    return 1
}

write_ethtool() {
    local nic parameter
    IFS=' ' read -r _ nic parameter <<<"$1"
    WRITE_ERROR=$("$ETHTOOL" -C "$nic" "$parameter" "$2" 2>&1)
}
