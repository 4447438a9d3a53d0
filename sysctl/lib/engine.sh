# shellcheck shell=bash
# The engine behind `apply`, `irq apply` and both reverts: what would change, the journal, the writes, the way
# back.

# Reads what item $1 is now; returns 1, and decides skip or missing, when this host cannot have what it asks.
read_item() {
    local locator=${ITEM_LOCATOR[$1]}
    if [[ $locator == */rps_flow_cnt || $locator == */rps_sock_flow_entries ]]; then
        flow_table_size "${ITEM_VALUE[$1]}"
        ITEM_VALUE[$1]=$REPLY
    fi
    if read_value "$locator"; then
        ITEM_NOW[$1]=$REPLY
        ! value_offered "$locator" "${ITEM_VALUE[$1]}" || return 0
        lack_item "$1" "this host offers only: $REPLY"
    elif cpu_is_off "$locator"; then
        lack_item "$1" 'its CPU is offline'
        # A pattern stands for the CPUs that are there.
        [[ ${ITEM_KEY[$1]} != *[*?[]* ]] || ITEM_STATUS[$1]=skip
    elif [[ -f $ROOT$locator ]]; then
        lack_item "$1" 'it cannot be read, so it could not be restored'
    else
        lack_item "$1" 'not on this host'
    fi
    return 1
}

# Decides for every open item what apply would do: same, change, skip or missing. $1 is the owner.
plan_items() {
    local index locator now base
    for index in "${!ITEM_LOCATOR[@]}"; do
        [[ -z ${ITEM_STATUS[index]} ]] || continue
        locator=${ITEM_LOCATOR[index]}
        read_item "$index" || continue
        now=${ITEM_NOW[index]}
        base=${JOURNAL_ORIGINAL["$locator"]:-$now}
        completed_value "$base" "${ITEM_VALUE[index]}"
        [[ ${ITEM_RULE[index]} == set ]] || raised_value "$base" "$REPLY"
        ITEM_AFTER[index]=$REPLY
        ITEM_STATUS[index]=change
        ! same_value "$locator" "$now" "$REPLY" || ITEM_STATUS[index]=same
        if journal_has "$1" "$locator" && drifted "$locator" "$now"; then
            ITEM_NOTE[index]="changed by someone else since apply, which left ${JOURNAL_LEFT["$locator"]}"
        fi
    done
}

# Decides for every open item whether the host has what the profile wants: ok, differs, skip or missing.
verify_items() {
    local index locator now
    for index in "${!ITEM_LOCATOR[@]}"; do
        [[ -z ${ITEM_STATUS[index]} ]] || continue
        locator=${ITEM_LOCATOR[index]}
        read_item "$index" || continue
        now=${ITEM_NOW[index]}
        completed_value "$now" "${ITEM_VALUE[index]}"
        [[ ${ITEM_RULE[index]} == set ]] || raised_value "$now" "$REPLY"
        ITEM_AFTER[index]=$REPLY
        ITEM_STATUS[index]=ok
        same_value "$locator" "$now" "$REPLY" || explain_difference "$index" "$now"
        explain_outage "$index"
    done
}

explain_difference() {
    local locator=${ITEM_LOCATOR[$1]}
    ITEM_STATUS[$1]=differs
    ITEM_NOTE[$1]='not applied'
    [[ -z ${IRQ_ITEM["$locator"]:-} ]] || ITEM_NOTE[$1]='changed or added since irq apply'
    [[ -n ${JOURNAL_ORIGINAL["$locator"]+known} ]] || return 0
    case ${JOURNAL_STATE["$locator"]} in
        managed)
            ITEM_STATUS[$1]=skip
            ITEM_NOTE[$1]='the kernel manages this interrupt: it stays where it is'
            ;;
        refused)
            ITEM_NOTE[$1]='the kernel refused it at apply'
            excuse_refusal "$1"
            ;;
        partial) ITEM_NOTE[$1]='the kernel applied it only in part' ;;
    esac
    if drifted "$locator" "$2"; then
        ITEM_NOTE[$1]="changed by someone else since apply, which left ${JOURNAL_LEFT["$locator"]}"
    fi
}

# Replaces the note of item $1 if it is a queue's interrupt whose core or card is out of service.
explain_outage() {
    local card state=''
    [[ ${ITEM_STATUS[$1]} == differs && ${ITEM_LOCATOR[$1]} == /proc/irq/* ]] || return 0
    [[ ${ITEM_KEY[$1]} =~ ^irq:([^/]+)/ ]] || return 0
    card=${BASH_REMATCH[1]}
    read -r state 2>/dev/null <"$ROOT/sys/class/net/$card/operstate"
    read_online
    if [[ ${ITEM_VALUE[$1]} =~ ^[0-9]+$ && -z ${ONLINE[ITEM_VALUE[$1]]:-} ]]; then
        ITEM_NOTE[$1]="core ${ITEM_VALUE[$1]} is offline: bring it back, or apply a plan without it"
    elif [[ $state == down ]]; then
        ITEM_NOTE[$1]="$card is down: apply its plan again when it is up"
    fi
}

# Whether the kernel lists value $2 for locator $1, where it lists its choices at all (CHOICES is of the last
# read).
value_offered() {
    local list=$CHOICES
    if [[ -z $list ]]; then
        case $1 in
            */scaling_governor) list=${1%/*}/scaling_available_governors ;;
            */energy_performance_preference) list=${1%/*}/energy_performance_available_preferences ;;
            *) return 0 ;;
        esac
        read -r list 2>/dev/null <"$ROOT$list" || return 0
        list=" $list "
    fi
    REPLY=${list# }
    REPLY=${REPLY% }
    [[ $list == *" $2 "* ]]
}

# Whether locator $1, now $2, was changed by someone else after this tool wrote it.
drifted() {
    ! same_value "$1" "$2" "${JOURNAL_LEFT["$1"]}" || return 1
    case ${JOURNAL_STATE["$1"]} in
        written | partial) return 0 ;;
        # A crash may lie between the write and its record.
        saved)
            ! same_value "$1" "$2" "${JOURNAL_WANTED["$1"]}" &&
                ! same_value "$1" "$2" "${JOURNAL_ORIGINAL["$1"]}"
            ;;
        *) return 1 ;;
    esac
}

# Applies the planned items for owner $1. RESULT counts what came of them; the caller has the lock.
apply_items() {
    local index status
    RESULT=([written]=0 [same]=0 [skip]=0 [missing]=0 [opt-in]=0 [refused]=0 [partial]=0 [managed]=0)
    RESULT+=([restored]=0 [kept]=0 [stuck]=0)
    find_released "$1"
    journal_items "$1"
    save_journal
    if ((${#RELEASED[@]})); then
        restore_locators "$1" "${RELEASED[@]}"
        save_journal
    fi
    for index in "${!ITEM_LOCATOR[@]}"; do
        [[ ${ITEM_STATUS[index]} != same ]] || notice_side_effect "$index"
        [[ ${ITEM_STATUS[index]} != change ]] || write_item "$index"
        status=${ITEM_STATUS[index]}
        RESULT["$status"]=$((${RESULT["$status"]} + 1))
    done
    record_finished
}

# Values an earlier apply of the same owner changed and this one does not speak of: they go back. Those of a
# CPU that is off stay as they are while their key is asked for, and so does the counterpart of a value.
# RELEASED has the last change first, as in a revert.
find_released() {
    local index locator
    local -A wanted=() keys=()
    RELEASED=()
    ((${#JOURNAL_ORDER[@]})) || return 0
    for index in "${!ITEM_LOCATOR[@]}"; do
        case ${ITEM_STATUS[index]} in
            change | same) wanted["${ITEM_LOCATOR[index]}"]=1 ;;
        esac
        [[ ${ITEM_STATUS[index]} == opt-in ]] || keys["${ITEM_KEY[index]}"]=1
    done
    for locator in "${JOURNAL_ORDER[@]}"; do
        if ! journal_has "$1" "$locator" || [[ -n ${wanted["$locator"]:-} ]]; then
            continue
        elif [[ -n ${keys["${JOURNAL_KEY["$locator"]}"]:-} ]]; then
            [[ ${JOURNAL_STATE["$locator"]} != companion ]] || continue
            ! cpu_is_off "$locator" || continue
        fi
        RELEASED=("$locator" "${RELEASED[@]}")
    done
}

# Enters into the journal what is about to change. A value journalled before keeps the original it had then.
journal_items() {
    local index locator owners
    JOURNAL_FINISHED=0
    for index in "${!ITEM_LOCATOR[@]}"; do
        locator=${ITEM_LOCATOR[index]}
        if [[ -n ${JOURNAL_ORIGINAL["$locator"]+known} ]]; then
            [[ ${ITEM_STATUS[index]} == change || ${ITEM_STATUS[index]} == same ]] || continue
            owners=${JOURNAL_OWNERS["$locator"]}
            journal_has "$1" "$locator" || owners+=",$1"
            add_journal_item "$owners" "$locator" "${ITEM_KEY[index]}" "${JOURNAL_ORIGINAL["$locator"]}" \
                "${ITEM_AFTER[index]}" saved "${ITEM_NOW[index]}"
            [[ ${ITEM_STATUS[index]} == change ]] || JOURNAL_STATE["$locator"]=written
        elif [[ ${ITEM_STATUS[index]} == change ]]; then
            journal_companions "$1" "$locator" "${ITEM_KEY[index]}"
            add_journal_item "$1" "$locator" "${ITEM_KEY[index]}" "${ITEM_NOW[index]}" \
                "${ITEM_AFTER[index]}" saved -
        fi
    done
}

# Journals the values that the kernel changes along with locator $2. They come before it, so they are restored
# after it.
journal_companions() {
    local other conf=$ROOT${2%/all/*}
    local -a others
    case $2 in
        # Writing one sets the other to 0, and 0 itself cannot be written: only the other restores the pair.
        /proc/sys/vm/dirty_*bytes) others=("${2%bytes}ratio") ;;
        /proc/sys/vm/dirty_*ratio) others=("${2%ratio}bytes") ;;
        /proc/sys/vm/overcommit_kbytes) others=(/proc/sys/vm/overcommit_ratio) ;;
        /proc/sys/vm/overcommit_ratio) others=(/proc/sys/vm/overcommit_kbytes) ;;
        # These overwrite the value of every interface.
        /proc/sys/net/ipv4/ip_forward | /proc/sys/net/ipv4/conf/all/forwarding)
            others=("$ROOT"/proc/sys/net/ipv4/conf/{*/forwarding,all/accept_redirects})
            ;;
        /proc/sys/net/ipv6/conf/all/forwarding | /proc/sys/net/ipv6/conf/all/disable_ipv6)
            others=("$conf"/*/"${2##*/}")
            ;;
        *) return 0 ;;
    esac
    for other in "${others[@]#"$ROOT"}"; do
        [[ $other != "$2" && $other != */all/forwarding ]] || continue
        [[ -z ${JOURNAL_ORIGINAL["$other"]+known} ]] || continue
        ! read_value "$other" || add_journal_item "$1" "$other" "$3" "$REPLY" - companion -
    done
}

# Item $1 was right when it was planned. If it is the companion of an earlier item, it may need a write now.
notice_side_effect() {
    local locator=${ITEM_LOCATOR[$1]}
    [[ $locator == /proc/sys/* && -n ${JOURNAL_ORIGINAL["$locator"]+known} ]] || return 0
    read_value "$locator" || return 0
    ITEM_NOW[$1]=$REPLY
    same_value "$locator" "$REPLY" "${ITEM_AFTER[$1]}" || ITEM_STATUS[$1]=change
}

# Writes item $1, reads it back and records what it found: the kernel refuses some values without a word.
write_item() {
    local locator=${ITEM_LOCATOR[$1]} wanted=${ITEM_AFTER[$1]} before=${ITEM_NOW[$1]}
    local error='' status=written now
    write_value "$locator" "$wanted" || error=$WRITE_ERROR
    now=$before
    ! read_value "$locator" || now=$REPLY
    if ! same_value "$locator" "$now" "$wanted"; then
        status=partial
        ! same_value "$locator" "$now" "$before" || status=refused
        explain_refusal "$1" "$error" "$now"
        [[ $status != refused || -z $MANAGED ]] || status=managed
    fi
    record_state "$locator" "$status" "$now"
    ITEM_STATUS[$1]=$status
    [[ $status != refused ]] || excuse_refusal "$1"
}

# Sets the note of item $1, refused with error $2 and now reading $3; MANAGED when the kernel places it.
explain_refusal() {
    MANAGED=''
    if [[ $2 == 'Read-only file system' ]]; then
        ITEM_NOTE[$1]='it is read-only here, as in a container: tune the host'
        return
    fi
    case ${ITEM_LOCATOR[$1]} in
        */smp_affinity_list)
            # Linux 6.1 gives the first answer, and 6.12 the second.
            [[ $2 != 'Input/output error' ]] || MANAGED=EIO
            [[ $2 != 'Operation not permitted' ]] || MANAGED=EPERM
            if [[ -n $MANAGED ]]; then
                ITEM_NOTE[$1]="the kernel manages this interrupt ($MANAGED): it stays where it is"
                return
            fi
            ;;
        */nr_hugepages)
            ITEM_NOTE[$1]="only $3 pages were granted: memory is short or fragmented; reserve them at boot \
with hugepages=${ITEM_AFTER[$1]}"
            return
            ;;
    esac
    if [[ -n $2 ]]; then
        ITEM_NOTE[$1]="the kernel refused it: $2"
    else
        ITEM_NOTE[$1]="the kernel accepted the write, but the value is $3"
    fi
}

# Takes everything of owner $1 back to what it was before, last change first.
revert_owner() {
    local index
    local -a backwards=()
    RESULT=([restored]=0 [kept]=0 [stuck]=0)
    for ((index = ${#JOURNAL_ORDER[@]} - 1; index >= 0; index--)); do
        ! journal_has "$1" "${JOURNAL_ORDER[index]}" || backwards+=("${JOURNAL_ORDER[index]}")
    done
    restore_locators "$1" "${backwards[@]}"
}

# Restores the locators after owner $1, in that order, and again as long as that helps: some values can only
# be restored after others. What is restored leaves the journal (which the caller saves); what is not, stays.
restore_locators() {
    local owner=$1 locator progress=1
    local -a left=("${@:2}") open done_with=()
    while ((progress && ${#left[@]})); do
        progress=0
        open=()
        for locator in "${left[@]}"; do
            if restore_one "$owner" "$locator"; then
                progress=1
                done_with+=("$locator")
            else
                open+=("$locator")
            fi
        done
        left=("${open[@]}")
    done
    for locator in "${left[@]}"; do
        report_stuck "$locator"
    done
    print_lines
    forget_restored "${done_with[@]}"
}

# Drops from the journal what no other owner holds.
forget_restored() {
    local locator
    local -a free=()
    for locator in "$@"; do
        [[ -n ${JOURNAL_OWNERS["$locator"]} ]] || free+=("$locator")
    done
    forget_locators "${free[@]}"
}

# Restores one value for owner $1; returns 1 when it did not go back yet (STUCK_ERROR says why).
restore_one() {
    local locator=$2 original=${JOURNAL_ORIGINAL["$2"]} now
    STUCK_ERROR["$locator"]=''
    drop_owner "$1" "$locator"
    if [[ -n $REPLY ]]; then
        JOURNAL_OWNERS["$locator"]=$REPLY
        ((REVERTS_ALL)) || note_restore kept "$locator" "$REPLY still uses it; revert that to restore it"
        return 0
    fi
    if ! read_value "$locator"; then
        if cpu_is_off "$locator"; then
            STUCK_ERROR["$locator"]='its CPU is offline: run revert again when it is back'
            return 1
        fi
        if ! locator_gone "$locator"; then
            STUCK_ERROR["$locator"]='it cannot be read'
            return 1
        fi
        JOURNAL_OWNERS["$locator"]=''
        note_restore kept "$locator" 'no longer on this host: nothing to restore'
        return 0
    fi
    now=$REPLY
    if ! same_value "$locator" "$now" "$original"; then
        if drifted "$locator" "$now"; then
            if ((KEEP_DRIFT)); then
                JOURNAL_OWNERS["$locator"]=''
                note_restore kept "$locator" "changed by someone else since apply: left at $now"
                return 0
            fi
            note_drift "$locator" "$now"
        fi
        write_value "$locator" "$original" || STUCK_ERROR["$locator"]=$WRITE_ERROR
        read_value "$locator" || REPLY=''
        same_value "$locator" "$REPLY" "$original" || return 1
    fi
    JOURNAL_OWNERS["$locator"]=''
    if ! same_value "$locator" "$now" "$original"; then
        note_restore restored "$locator" "$now → $original"
    elif [[ ${JOURNAL_STATE["$locator"]} == refused ]]; then
        note_restore kept "$locator" 'the kernel refused it at apply: nothing to restore'
    fi
}

# A path that has vanished with its value (a NIC pulled, a module unloaded) or a thread that has ended.
locator_gone() {
    case $1 in
        /*) [[ ! -e $ROOT$1 ]] ;;
        ethtool\ *)
            local nic
            IFS=' ' read -r _ nic _ <<<"$1"
            [[ ! -e $ROOT/sys/class/net/$nic ]]
            ;;
        *) return 0 ;;
    esac
}

note_restore() {
    RESULT[$1]=$((RESULT[$1] + 1))
    ((QUIET == 0)) || return 0
    show_name "$2"
    say_item "$1" "$REPLY" "$3"
}

# Said once, however often the value is tried.
note_drift() {
    [[ -z ${DRIFT_SAID["$1"]:-} ]] || return 0
    DRIFT_SAID["$1"]=1
    show_name "$1"
    say_item drift "$REPLY" "changed by someone else since apply to $2: restored anyway"
}

report_stuck() {
    local why=${STUCK_ERROR["$1"]} now='it cannot be read now'
    RESULT[stuck]=$((RESULT[stuck] + 1))
    ! read_value "$1" || now="still $REPLY"
    why=${why:-the kernel took the write without effect}
    [[ $1 != */nr_hugepages ]] || why='the pages stay until the process using them exits'
    show_name "$1"
    say_item stuck "$REPLY" "$now, was ${JOURNAL_ORIGINAL["$1"]} before ($why); it stays in the journal"
}
