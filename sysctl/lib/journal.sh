# shellcheck shell=bash
# The journal: every value this tool may have changed, with the value it had before. It is on disk, complete,
# before the first write; so after a crash at any place `revert` knows the way back.
#
#   ringbolt-tune-journal 1
#   boot     BOOT_ID           kernel values live as long as the boot: an older journal is worth nothing
#   profile  NAME              empty when only `irq` wrote
#   options  OPTION…           what apply was given, so that verify can ask the same question
#   row      LINE              the lines of a profile that does not ship, as they were at apply
#   plan     NIC OPTIONS       the same for `irq apply`, in the order applied; spaces separate the options
#   item     OWNERS LOCATOR KEY ORIGINAL WANTED STATE LEFT
#   state    LOCATOR STATE LEFT   appended after each write
#   finished                   appended when apply came to its end
#
# Fields are separated by tabs. An owner is "profile" or "irq:NIC"; a value two owners changed goes back with
# the last of them. LEFT is what was read back after the write: whatever differs from it later was changed by
# another.

forget_journal() {
    JOURNAL_PROFILE=''
    JOURNAL_OPTIONS=()
    JOURNAL_ROWS=()
    PLAN_NICS=()
    PLAN_OPTIONS=()
    JOURNAL_FINISHED=0
    JOURNAL_STALE=0
    JOURNAL_TORN=0
    JOURNAL_ORDER=()
    JOURNAL_OWNERS=()
    JOURNAL_KEY=()
    JOURNAL_ORIGINAL=()
    JOURNAL_WANTED=()
    JOURNAL_STATE=()
    JOURNAL_LEFT=()
}

read_boot_id() {
    REPLY=''
    { IFS= read -r REPLY <"$ROOT/proc/sys/kernel/random/boot_id"; } 2>/dev/null
    REPLY=${REPLY:-unknown}
}

# Loads the journal. One of an earlier boot is forgotten: the kernel has reset every value it speaks of.
load_journal() {
    local boot='' header=''
    forget_journal
    [[ -f $JOURNAL ]] || return 0
    IFS= read -r header <"$JOURNAL" || [[ -r $JOURNAL ]] ||
        die "$EXIT_BROKEN" "cannot read the journal $JOURNAL: run as root, or give the right --state"
    [[ $header == 'ringbolt-tune-journal 1' ]] ||
        die "$EXIT_BROKEN" "$JOURNAL is no journal of this version: restore its values by hand, then \
remove it"
    read_journal_lines <"$JOURNAL"
    read_boot_id
    if [[ $boot != "$REPLY" ]]; then
        forget_journal
        JOURNAL_STALE=1
    fi
}

# Reads the journal from standard input, and sets the caller's `boot`. A last line that a full disk has cut
# short has no newline, so `read` fails on it.
read_journal_lines() {
    local -a fields
    while IFS=$'\t' read -r -a fields; do
        case ${fields[0]:-} in
            item)
                ((${#fields[@]} == 8)) || die "$EXIT_BROKEN" "$JOURNAL has a broken line: \"${fields[*]}\""
                add_journal_item "${fields[@]:1}"
                ;;
            state)
                if ((${#fields[@]} == 4)) && [[ -n ${JOURNAL_ORIGINAL["${fields[1]}"]+known} ]]; then
                    JOURNAL_STATE["${fields[1]}"]=${fields[2]}
                    JOURNAL_LEFT["${fields[1]}"]=${fields[3]}
                fi
                ;;
            boot) boot=${fields[1]} ;;
            profile) JOURNAL_PROFILE=${fields[1]:-} ;;
            options) JOURNAL_OPTIONS=("${fields[@]:1}") ;;
            row) JOURNAL_ROWS+=("${fields[1]:-}") ;;
            plan) ((${#fields[@]} != 3)) || add_plan "${fields[@]:1}" ;;
            finished) JOURNAL_FINISHED=1 ;;
        esac
    done
}

# Owners, locator, key, original, wanted, state, left.
add_journal_item() {
    [[ -n ${JOURNAL_ORIGINAL["$2"]+known} ]] || JOURNAL_ORDER+=("$2")
    JOURNAL_OWNERS["$2"]=$1
    JOURNAL_KEY["$2"]=$3
    JOURNAL_ORIGINAL["$2"]=$4
    JOURNAL_WANTED["$2"]=$5
    JOURNAL_STATE["$2"]=$6
    JOURNAL_LEFT["$2"]=$7
}

add_plan() {
    PLAN_NICS+=("$1")
    PLAN_OPTIONS["$1"]=$2
}

forget_plan() {
    local nic
    local -a others=()
    for nic in "${PLAN_NICS[@]}"; do
        [[ $nic == "$1" ]] || others+=("$nic")
    done
    PLAN_NICS=("${others[@]}")
    PLAN_OPTIONS["$1"]=''
}

# Fills CARD_OWNERS with the owners "irq:NIC" that have a plan or values.
find_card_owners() {
    local owners owner
    CARD_OWNERS=("${PLAN_NICS[@]/#/irq:}")
    for owners in "${JOURNAL_OWNERS[@]}"; do
        for owner in ${owners//,/ }; do
            [[ " profile ${CARD_OWNERS[*]} " == *" $owner "* ]] || CARD_OWNERS+=("$owner")
        done
    done
}

# A profile or a plan that needed no change is applied all the same.
journal_is_empty() {
    [[ ${#JOURNAL_ORDER[@]} == 0 && ${#PLAN_NICS[@]} == 0 && -z $JOURNAL_PROFILE ]]
}

# Whether locator $2 is journalled for owner $1.
journal_has() {
    [[ ",${JOURNAL_OWNERS["$2"]:-}," == *",$1,"* ]]
}

# Takes owner $1 off locator $2; REPLY is what owners are left.
drop_owner() {
    local owners=",${JOURNAL_OWNERS["$2"]},"
    owners=${owners//",$1,"/,}
    owners=${owners#,}
    REPLY=${owners%,}
}

# Puts the whole journal on disk, or removes it when it is empty. Durable when it returns.
save_journal() {
    local locator line nic text options=''
    local next=$JOURNAL.next
    if journal_is_empty; then
        if ! { rm -f "$JOURNAL" && sync "$STATE"; }; then
            die "$EXIT_BROKEN" "cannot remove the journal $JOURNAL: make $STATE writable"
        fi
        count_write
        return
    fi
    read_boot_id
    text=$'ringbolt-tune-journal 1\n'"boot"$'\t'"$REPLY"$'\n'"profile"$'\t'"$JOURNAL_PROFILE"$'\noptions'
    ((${#JOURNAL_OPTIONS[@]} == 0)) || printf -v options '\t%s' "${JOURNAL_OPTIONS[@]}"
    text+=$options$'\n'
    for line in "${JOURNAL_ROWS[@]}"; do
        text+=$'row\t'$line$'\n'
    done
    for nic in "${PLAN_NICS[@]}"; do
        text+=$'plan\t'$nic$'\t'${PLAN_OPTIONS["$nic"]}$'\n'
    done
    for locator in "${JOURNAL_ORDER[@]}"; do
        printf -v line 'item\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n' "${JOURNAL_OWNERS["$locator"]}" "$locator" \
            "${JOURNAL_KEY["$locator"]}" "${JOURNAL_ORIGINAL["$locator"]}" "${JOURNAL_WANTED["$locator"]}" \
            "${JOURNAL_STATE["$locator"]}" "${JOURNAL_LEFT["$locator"]}"
        text+=$line
    done
    ((JOURNAL_FINISHED == 0)) || text+=$'finished\n'
    if ! { printf '%s' "$text" >"$next" && sync "$next" && mv -f "$next" "$JOURNAL" && sync "$STATE"; }; then
        die "$EXIT_BROKEN" "cannot save the old values in $JOURNAL, so nothing more is changed: see that \
$STATE can be written and has space"
    fi
    JOURNAL_TORN=0
    count_write
}

# Notes what became of a write.
record_state() {
    JOURNAL_STATE["$1"]=$2
    JOURNAL_LEFT["$1"]=$3
    append_journal "state"$'\t'"$1"$'\t'"$2"$'\t'"$3"
}

record_finished() {
    JOURNAL_FINISHED=1
    append_journal finished
}

# Appended and not synced: a killed process loses nothing of it, and a lost machine loses the values
# themselves. When the disk is full it ends with a part of a line, which nothing may follow; the old values
# are above it.
append_journal() {
    ((JOURNAL_TORN)) || { printf '%s\n' "$1" >>"$JOURNAL"; } 2>/dev/null || JOURNAL_TORN=1
}

# Removes from the journal the locators given.
forget_locators() {
    local locator
    local -A gone=()
    local -a order=()
    for locator in "$@"; do
        gone["$locator"]=1
    done
    for locator in "${JOURNAL_ORDER[@]}"; do
        if [[ -z ${gone["$locator"]:-} ]]; then
            order+=("$locator")
        else
            # unset expands the subscript itself. In double quotes, a name would be expanded twice.
            unset 'JOURNAL_ORIGINAL[$locator]' 'JOURNAL_OWNERS[$locator]'
        fi
    done
    JOURNAL_ORDER=("${order[@]}")
}

# One writer at a time. The lock is an open file: it ends with the process, however that ends.
take_lock() {
    if ! { mkdir -p "$STATE" && exec {LOCK}>"$STATE/lock"; } 2>/dev/null; then
        die "$EXIT_BROKEN" "cannot write to the state directory $STATE: give another with --state"
    fi
    flock --wait "${RINGBOLT_TUNE_LOCK_SECONDS:-10}" "$LOCK" ||
        die "$EXIT_BUSY" "another ringbolt-tune is running in $STATE, perhaps for a comparison by \
ringbolt-loadgen: wait until it has finished"
}
