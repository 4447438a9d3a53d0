# shellcheck shell=bash
# `try`: a profile or a card's plan, switched on and off for a measurement until the standard input ends.
#
# A trial saves the values that it finds in a journal of its own, so the host's journal stays as it is. The
# load generator reads the lines that begin with "ready:", "on:", "off:", "note", "skip", "refused" and
# "partial".

command_try() {
    local was_refused=0
    [[ -n $NIC && ${#WORDS[@]} == 1 ]] || need_words 2 'try [PROFILE] [--nic NAME]'
    [[ -n $NIC ]] || ((!ISOLATE)) ||
        die "$EXIT_USAGE" '--isolate is a part of the plan for a card: add --nic NAME'
    ((JSON == 0)) || die "$EXIT_USAGE" 'try prints no JSON: use ringbolt-tune plan --json'
    check_cores
    forget_rows
    PROFILE_NAME="the plan for $NIC"
    ((${#WORDS[@]} == 1)) || load_profile "${WORDS[1]}"
    begin_changes try
    plan_trial
    print_irq_notes
    [[ -z $NIC ]] || print_trial_conflicts
    print_items change
    print_items skip missing
    end_if_missing
    trap leave_trial EXIT
    printf 'ready: %d to change; enter on or off, and end with Ctrl-D\n' "${COUNT[change]}"
    while read_order; do
        case $REPLY in
            on)
                end_trial || exit "$EXIT_DIFFERS"
                start_trial
                ((RESULT[refused] + RESULT[partial] == 0)) || was_refused=1
                ;;
            off)
                end_trial || exit "$EXIT_DIFFERS"
                printf 'off: the host is as it was\n'
                ;;
            '') ;;
            *) die "$EXIT_USAGE" "try takes the lines on and off, not \"$REPLY\"" ;;
        esac
    done
    ((!was_refused)) || exit "$EXIT_DIFFERS"
}

# Reads a line into REPLY. A signal ends the program only here, between two orders.
read_order() {
    local line=''
    trap 'exit 130' INT TERM HUP
    ((INTERRUPTED == 0)) || exit 130
    IFS=$' \t\r' read -r line || [[ -n $line ]] || return 1
    trap 'INTERRUPTED=1' INT TERM HUP
    REPLY=${line#$'\xef\xbb\xbf'}
}

leave_trial() {
    local status=$?
    trap '' INT TERM HUP
    end_trial || status=$EXIT_DIFFERS
    end_output "$status"
}

# Such as irqbalance, which would move the interrupts back in the middle of a run.
print_trial_conflicts() {
    local text
    for text in "${CONFLICT_TEXT[@]}" ${UNJUDGED:+"$UNJUDGED"}; do
        printf '  note      warning: %s\n' "$text"
    done
}

# Makes the items that take the host to where `irq apply` and `apply` would take it.
plan_trial() {
    local index locator
    load_journal
    start_trial_items
    ((${#WORDS[@]} == 1)) || plan_profile_trial
    for index in "${!ITEM_LOCATOR[@]}"; do
        locator=${ITEM_LOCATOR[index]}
        [[ ${ITEM_STATUS[index]} == change && $locator == /* && ! -w $ROOT$locator ]] || continue
        lack_item "$index" 'it is read-only here'
    done
}

# The first items are those of the card, with the values that only its applied plan has changed.
start_trial_items() {
    forget_items
    [[ -n $NIC ]] || return 0
    IRQ_NOTES=()
    plan_card
    find_released "irq:$NIC"
    add_released_items "irq:$NIC"
    plan_items "irq:$NIC"
}

plan_profile_trial() {
    local of_card
    count_statuses
    of_card=$((COUNT[change] + COUNT[same]))
    expand_rows
    plan_items profile
    count_statuses
    # If no row applies, a trial would measure only the removal of the host's profile.
    ((COUNT[change] + COUNT[same] > of_card)) || return 0
    find_released profile
    ((${#RELEASED[@]} == 0)) || plan_released_first
}

# Released values come first, as in `apply`: restoring vm.dirty_ratio, for example, clears vm.dirty_bytes.
plan_released_first() {
    local -a released=("${RELEASED[@]}")
    start_trial_items
    RELEASED=("${released[@]}")
    add_released_items profile
    expand_rows
    plan_items profile
}

# Appends an item for each value in RELEASED that only owner $1 holds.
add_released_items() {
    local locator
    for locator in "${RELEASED[@]}"; do
        [[ ${JOURNAL_OWNERS["$locator"]} == "$1" ]] || continue
        add_item "$locator" "${JOURNAL_KEY["$locator"]}" set "${JOURNAL_ORIGINAL["$locator"]}"
    done
}

start_trial() {
    plan_trial
    JOURNAL=$STATE/trial
    forget_journal
    JOURNAL_PROFILE=$PROFILE_NAME
    apply_items profile
    JOURNAL=$STATE/journal
    print_items refused partial
    printf 'on: %d changed\n' "$((RESULT[written] + RESULT[partial]))"
}

# Restores the values in the trial's journal, and removes it. Returns 1 if some did not go back.
end_trial() {
    local attempt
    [[ -f $STATE/trial ]] || return 0
    JOURNAL=$STATE/trial
    load_journal
    # The kernel frees the huge pages of a server a moment after it has exited.
    for ((attempt = 0; attempt < 25; attempt++)); do
        QUIET=1 revert_owner profile >/dev/null
        [[ ${JOURNAL_ORDER[*]} == */nr_hugepages* ]] || break
        sleep 0.2
    done
    revert_owner profile
    JOURNAL=$STATE/journal
    ((RESULT[stuck] == 0)) || hand_over_stuck
    rm -f "$STATE/trial" || die "$EXIT_BROKEN" "cannot remove $STATE/trial: make $STATE writable"
    ((RESULT[stuck] == 0))
}

# Moves what is left of the loaded trial to the host's journal, where `revert` finds it.
hand_over_stuck() {
    local locator
    set --
    for locator in "${JOURNAL_ORDER[@]}"; do
        set -- "$@" "$locator" "${JOURNAL_KEY["$locator"]}" "${JOURNAL_ORIGINAL["$locator"]}" \
            "${JOURNAL_WANTED["$locator"]}" "${JOURNAL_STATE["$locator"]}" "${JOURNAL_LEFT["$locator"]}"
    done
    load_journal
    while (($#)); do
        [[ -n ${JOURNAL_ORIGINAL["$1"]+known} ]] || add_journal_item profile "${@:1:6}"
        shift 6
    done
    save_journal
}

# For whoever has just taken the lock: a trial's journal can then only be that of a killed process.
end_abandoned_trial() {
    [[ -f $STATE/trial ]] || return 0
    printf 'A trial was killed: restoring its values first.\n'
    end_trial
}

print_trial_state() {
    [[ -f $STATE/trial ]] || return 0
    JOURNAL=$STATE/trial
    load_journal
    ((${#JOURNAL_ORDER[@]} == 0)) ||
        printf 'On trial: %s. If that process was killed, the next try, apply or revert ends the trial.\n' \
            "$JOURNAL_PROFILE"
    JOURNAL=$STATE/journal
    load_journal
}
