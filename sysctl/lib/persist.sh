# shellcheck shell=bash
# `persist`: a systemd unit that repeats the applied profile and the plans for the cards at every boot.
#
# The unit holds plain `apply` and `irq apply` commands, so an administrator can read what it does, and it
# names cards and never interrupts. With --boot, those commands go on where the host has changed. A profile of
# the operator's is copied, because its file may be gone at the next boot, or be writable without root.

UNIT_NAME=ringbolt-tune.service
UNIT_MARK='# Written by "ringbolt-tune persist"'
COPY_MARK='# The profile that "ringbolt-tune persist" found applied.'

find_unit_files() {
    UNIT=$ROOT/etc/systemd/system/$UNIT_NAME
    UNIT_LINK=$ROOT/etc/systemd/system/multi-user.target.wants/$UNIT_NAME
    PROFILE_COPY=$ROOT/etc/ringbolt-tune/persisted.conf
}

is_persisted() {
    local line=''
    find_unit_files
    IFS= read -r line 2>/dev/null <"$UNIT"
    [[ $line == "$UNIT_MARK"* ]]
}

print_persisted_state() {
    is_persisted || return 0
    printf 'Persisted: %s runs at boot; undo: ringbolt-tune persist --remove\n' "$UNIT"
}

command_persist() {
    need_words 1 'persist [--remove]'
    begin_changes persist
    is_persisted || [[ ! -e $UNIT && ! -L $UNIT ]] ||
        die "$EXIT_BROKEN" "$UNIT was not written by ringbolt-tune persist, so it stays: disable and delete \
it first"
    [[ ! -e $PROFILE_COPY || $(head -n 1 "$PROFILE_COPY") == "$COPY_MARK" ]] ||
        die "$EXIT_BROKEN" "$PROFILE_COPY was not written by ringbolt-tune persist, so it stays: give it \
another name first"
    if ((REMOVE)); then remove_unit; else install_unit; fi
    [[ -n $ROOT || ! -d /run/systemd/system ]] || systemctl daemon-reload ||
        die "$EXIT_DIFFERS" 'systemd has not seen the change: run "systemctl daemon-reload"'
    ((REMOVE)) || [[ ${JOURNAL_KEY[*]} != *process:* ]] ||
        die "$EXIT_DIFFERS" "the server starts after this unit, so its priority is not persisted: set Nice= \
or CPUSchedulingPolicy= in the server's unit"
}

remove_unit() {
    if [[ ! -e $UNIT && ! -L $UNIT_LINK && ! -e $PROFILE_COPY ]]; then
        printf 'Nothing is persisted.\n'
        return
    fi
    remove_file "$UNIT_LINK"
    rm -f "$UNIT" || die "$EXIT_BROKEN" "cannot remove $UNIT: make its directory writable"
    remove_file "$PROFILE_COPY"
    printf 'Removed %s. The values stay until the next boot, or: ringbolt-tune revert --all\n' "$UNIT"
}

# Removes file $1, and its directory if that is then empty.
remove_file() {
    rm -f "$1" || die "$EXIT_BROKEN" "cannot remove $1: make its directory writable"
    rmdir "${1%/*}" 2>/dev/null
}

install_unit() {
    local profile text has_copy=0 wants=${UNIT_LINK%/*}
    load_journal
    check_journal_repeatable
    PROGRAM=${RINGBOLT_TUNE_LAUNCHER:-$SCRIPT}
    [[ $PROGRAM != *[\"\'\\\$[:cntrl:]]* ]] ||
        die "$EXIT_BROKEN" "systemd cannot run $PROGRAM: give it a path without quotes, \\ or \$"
    profile=$JOURNAL_PROFILE
    [[ -z $profile ]] || load_applied_profile
    if [[ $profile == /* ]]; then
        printf -v text '%s\n' "$COPY_MARK" "${PROFILE_LINES[@]}"
        install_file "$PROFILE_COPY" "$text"
        profile=$PROFILE_COPY has_copy=1
    fi
    install_file "$UNIT" "$(print_unit "$profile")"$'\n'
    if ! { mkdir -p "$wants" && ln -sfn "../$UNIT_NAME" "$UNIT_LINK" && sync "$wants"; }; then
        die "$EXIT_BROKEN" "$UNIT is written, but not enabled: make $wants writable, and persist again"
    fi
    ((has_copy)) || remove_file "$PROFILE_COPY"
    report_persisted
}

check_journal_repeatable() {
    local nic
    find_card_owners
    [[ -n $JOURNAL_PROFILE || ${#CARD_OWNERS[@]} != 0 ]] ||
        die "$EXIT_USAGE" 'nothing is applied, so there is nothing to persist: run apply or irq apply first'
    for nic in "${CARD_OWNERS[@]#irq:}"; do
        [[ -n ${PLAN_OPTIONS["$nic"]:-} ]] ||
            die "$EXIT_BROKEN" "the journal has values of $nic, but not the options of its plan: run \
\"ringbolt-tune irq apply --nic $nic\" with those options again, or irq revert"
    done
    ((JOURNAL_FINISHED)) || die "$EXIT_BROKEN" 'the last apply did not finish: apply again, then persist'
}

# Replaces file $1 with the text $2. A crash leaves the old file or the new one.
install_file() {
    local next=${1%/*}/.${1##*/}.next
    umask 022
    mkdir -p "${1%/*}" && printf '%s' "$2" >"$next" && sync "$next" && mv -f "$next" "$1" && sync "${1%/*}" &&
        return
    rm -f "$next"
    die "$EXIT_BROKEN" "cannot write $1: see that ${1%/*} can be written and has space"
}

# $1 is the profile, if there is one.
print_unit() {
    local nic
    printf '%s, which replaces it. "ringbolt-tune persist --remove" removes it.\n' "$UNIT_MARK"
    printf '%s\n' '[Unit]' 'Description=Host tuning for ringbolt' \
        'Documentation=man:ringbolt-tune(1)' "ConditionFileIsExecutable=${PROGRAM//%/%%}" \
        'Before=ringbolt-server.service' 'After=systemd-sysctl.service tuned.service remote-fs.target'
    # Many drivers request their interrupts only when the link is set up.
    ((${#PLAN_NICS[@]} == 0)) || printf '%s\n' 'Wants=network-online.target' 'After=network-online.target'
    printf '%s\n' '' '[Service]' 'Type=oneshot' 'RemainAfterExit=yes' \
        '# A refused value or a missing card must not stop the commands after it.' 'SuccessExitStatus=1'
    [[ -z $1 ]] || print_command ExecStart apply "$1" "${JOURNAL_OPTIONS[@]}" --boot
    read_interrupt_names
    for nic in "${PLAN_NICS[@]}"; do
        print_card_command "$nic"
    done
    print_command ExecStop revert --all
    printf '%s\n' '' '[Install]' 'WantedBy=multi-user.target'
}

print_card_command() {
    local card
    local -a options
    read -r -a options <<<"${PLAN_OPTIONS["$1"]}"
    find_cards "$1"
    for card in "${CARDS[@]}"; do
        find_queue_interrupts "$card"
        ((${#QUEUE_NAME[@]} == 0)) || options+=(--wait-for "$card")
    done
    print_command ExecStart irq apply --nic "$1" "${options[@]}" --boot
}

# Prints the setting $1 with a command of the tuner, quoted as in systemd.service(5).
print_command() {
    local word line=''
    local -a program=("$PROGRAM")
    [[ -z $ROOT ]] || program+=(--root "$ROOT")
    [[ $STATE == "$ROOT$DEFAULT_STATE" ]] || program+=(--state "$(realpath "$STATE")")
    for word in "${program[@]}" "${@:2}"; do
        if [[ $word == *[!A-Za-z0-9_./:=,@+-]* ]]; then
            word=${word//\\/\\\\}
            word=${word//\"/\\\"}
            word=${word//%/%%}
            word=\"${word//\$/\$\$}\"
        fi
        line+=" $word"
    done
    printf '%s=%s\n' "$1" "${line# }"
}

report_persisted() {
    local nic
    [[ -z $JOURNAL_PROFILE ]] || say_item profile "$JOURNAL_PROFILE" "${JOURNAL_OPTIONS[*]}"
    for nic in "${PLAN_NICS[@]}"; do
        say_item irq "$nic" "${PLAN_OPTIONS["$nic"]}"
    done
    print_lines
    is_only_ours "$PROGRAM" || IRQ_NOTES+=("warning: the unit runs $PROGRAM as root, and that file is \
temporary, or another user can change it: install the tuner, and persist again")
    [[ -d $ROOT/run/systemd/system ]] ||
        IRQ_NOTES+=('warning: systemd is not running, and nothing else starts the unit')
    print_irq_notes
    NUMBERS_MAY_CHANGE=1 find_daemon_conflicts
    print_conflicts
    print_persisted_state
}

# Whether no other user can change program $1, the libraries beside it or a directory above it.
is_only_ours() {
    local path=$1
    local -a paths=()
    [[ ! -d ${path%/*}/lib ]] || paths+=("${path%/*}"/lib{,/*.sh})
    while [[ $path == /?* ]]; do
        paths+=("$path")
        path=${path%/*}
    done
    [[ -z $(find -L "${paths[@]}" -maxdepth 0 \( ! -uid 0 ! -uid "$EUID" -o -perm /022 \) 2>/dev/null) ]]
}

# For --boot: takes the CPUs that are offline out of CORES.
drop_offline_cores() {
    local cpu
    local -a usable=() offline=()
    parse_cpu_list "$CORES" || return 0
    read_online
    for cpu in "${CPU_LIST[@]}"; do
        if [[ -n ${ONLINE[cpu]:-} ]]; then usable+=("$cpu"); else offline+=("$cpu"); fi
    done
    ((${#offline[@]})) || return 0
    cpu_ranges "${offline[@]}"
    printf 'warning: cores %s of --cores %s are not online, and are left out\n' "$REPLY" "$CORES"
    cpu_ranges "${usable[@]}"
    CORES=$REPLY
}

# For --boot: waits until NIC exists, and the cards of --wait-for are below it and have their interrupts.
# Returns 1 if it gives up.
await_cards() {
    local seconds=${RINGBOLT_TUNE_CARD_SECONDS:-30} began=$SECONDS
    find_late_card || return 0
    printf 'Waiting up to %d seconds for %s.\n' "$seconds" "$REPLY"
    while find_late_card; do
        if ((SECONDS - began >= seconds)); then
            printf 'warning: %s is not ready, so the plan goes on without it\n' "$REPLY"
            return 1
        fi
        sleep 0.5
    done
}

# Returns 1 if no card is late.
find_late_card() {
    local card
    find_cards "$NIC" || { REPLY=$NIC && return; }
    read_interrupt_names
    for card in "${WAIT_FOR[@]}"; do
        find_queue_interrupts "$card"
        [[ " ${CARDS[*]} " == *" $card "* && ${#QUEUE_NAME[@]} != 0 ]] || { REPLY=$card && return; }
    done
    return 1
}

# For --boot: ends the program if NIC is missing. Its plan enters the journal, so that `verify` reports it.
end_if_card_is_missing() {
    ! find_cards "$NIC" || return 0
    local why=$REPLY
    ! journal_is_empty || JOURNAL_FINISHED=1
    [[ -z $CORES ]] || remember_plan
    save_journal
    die "$EXIT_DIFFERS" "$why, so its plan is not applied: restart $UNIT_NAME when it is back"
}
