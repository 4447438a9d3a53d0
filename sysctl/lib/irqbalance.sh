# shellcheck shell=bash
# Whether the running irqbalance would undo the plans for the cards, and the settings that stop it.
#
# The two kinds of ban do different jobs. Banned interrupts stay where they are, which the queues need. Banned
# CPUs get no interrupts, which --isolate needs; on its own, that ban would move the queues away too. The
# tuner reads the process and not only its file of settings, because a change counts only after a restart.

# Adds a conflict for the irqbalance whose directory in /proc is $1, unless it leaves all plans alone.
find_irqbalance_conflict() {
    local irq numbers='' cure='' is_banned=1 knows_drivers=1 has_script=0
    if ((${#PLAN_NICS[@]} == 0)); then
        add_conflict irqbalance "irqbalance is running and may move interrupts to the server's cores: \
\"ringbolt-tune irq plan --nic NAME --isolate\" prints the settings that prevent it"
        return
    fi
    read_irqbalance "$1"
    ! is_irqbalance_old || knows_drivers=0
    ((!NUMBERS_MAY_CHANGE)) || BANNED_IRQS=()
    read_interrupt_names
    survey_plans
    for irq in "${!PLANNED_DRIVER[@]}"; do
        numbers+=" --banirq=$irq"
        [[ -n ${BANNED_IRQS[irq]:-} ]] || is_banned_by_name "$irq" || is_banned=0
    done
    if ((!is_banned && has_script)); then
        UNJUDGED="irqbalance has a --policyscript, so whether it leaves the card's interrupts alone cannot \
be judged: \"ringbolt-tune verify\" finds those that it has moved"
    elif ((!is_banned)); then
        cure="IRQBALANCE_ARGS=\"${numbers# }\""
        if bans_by_name; then
            cure+=" (or \"$REPLY\", which still holds when the numbers change)"
            ((!NUMBERS_MAY_CHANGE)) || cure="IRQBALANCE_ARGS=\"$REPLY\""
        fi
    fi
    if ! bans_shielded_cpus; then
        cpu_ranges "${!SHIELDED[@]}"
        cure+="${cure:+ and }IRQBALANCE_BANNED_CPULIST=$REPLY"
    fi
    [[ -z $cure ]] || add_conflict irqbalance "irqbalance is running and moves interrupts back within about \
10 seconds: restart it with $cure, or stop it unless the card's vendor recommends it (AWS does, for ENA)"
}

# Whether the installed irqbalance is older than 1.9.1. The program of the process is not asked, because any
# user can give a process that name.
is_irqbalance_old() {
    local program
    for program in "$ROOT"/usr/{sbin,bin}/irqbalance; do
        [[ -x $program ]] || continue
        [[ $("$program" --version 2>/dev/null) =~ version\ ([0-9]+)\.([0-9]+)\.([0-9]+) ]] || return 0
        ((10#${BASH_REMATCH[1]} * 10000 + 10#${BASH_REMATCH[2]} * 100 + 10#${BASH_REMATCH[3]} < 10901))
        return
    done
    return 1
}

# Whether --banmod=$2 bans interrupt $1. From irqbalance 1.9.1 on, it matches a part of the name of a PCI
# device's driver. Otherwise it matches the name of the interrupt.
ban_matches() {
    local driver=''
    ((!knows_drivers)) || driver=${PLANNED_DRIVER[$1]}
    [[ ${driver:-${INTERRUPT_NAME[$1]}} == *"$2"* ]]
}

is_banned_by_name() {
    local name
    for name in "${BANNED_NAMES[@]}"; do
        ! ban_matches "$1" "$name" || return 0
    done
    return 1
}

# The options that ban all planned interrupts by their drivers. Returns 1 if one cannot be banned that way.
bans_by_name() {
    local irq driver
    REPLY=' '
    for irq in "${!PLANNED_DRIVER[@]}"; do
        driver=${PLANNED_DRIVER[irq]}
        [[ -n $driver ]] && ban_matches "$irq" "$driver" || return 1
        [[ $REPLY == *" --banmod=$driver "* ]] || REPLY+="--banmod=$driver "
    done
    REPLY=${REPLY# }
    REPLY=${REPLY% }
}

bans_shielded_cpus() {
    local cpu
    for cpu in "${!SHIELDED[@]}"; do
        [[ -n ${BANNED_CPUS[cpu]:-} ]] || return 1
    done
}

# Fills the sets BANNED_IRQS and BANNED_CPUS and the array BANNED_NAMES for the process in directory $1.
# Sets the caller's `has_script` if it has a policy script.
read_irqbalance() {
    local -a arguments=()
    local -A setting=()
    BANNED_IRQS=() BANNED_CPUS=() BANNED_NAMES=()
    read_irqbalance_settings "$1"
    mapfile -d '' arguments 2>/dev/null <"$1/cmdline" || read -r -a arguments <<<"${setting[ARGS]:-}"
    set -- "${arguments[@]}"
    while (($#)); do
        case $1 in
            --banirq=* | --banmod=*) add_ban "${1%%=*}" "${1#*=}" ;;
            --banirq | --banmod | -i | -m) add_ban "$1" "${2:-}" ;;
            -[im]*) add_ban "${1:0:2}" "${1:2}" ;;
            --policyscript | --policyscript=* | -l*) has_script=1 ;;
        esac
        shift
    done
    if [[ -n ${setting[BANNED_CPUS]:-} ]]; then
        add_mask BANNED_CPUS "${setting[BANNED_CPUS]}"
    elif [[ -n ${setting[BANNED_CPULIST]:-} ]]; then
        add_cpus BANNED_CPUS "${setting[BANNED_CPULIST]}"
    else
        add_isolated_cpus BANNED_CPUS
    fi
}

add_ban() {
    case $1 in
        --banirq | -i) [[ ! $2 =~ ^[0-9]{1,9}$ ]] || BANNED_IRQS[10#$2]=1 ;;
        *) [[ -z $2 ]] || BANNED_NAMES+=("$2") ;;
    esac
}

# Fills the caller's map `setting` with the IRQBALANCE_ variables. Only root may read the environment of the
# process, so other users get what the service would be started with.
read_irqbalance_settings() {
    local file line
    local -a lines=()
    if ! mapfile -d '' lines 2>/dev/null <"$1/environ"; then
        for file in "$ROOT"/etc/{default,sysconfig}/irqbalance; do
            [[ ! -r $file ]] || mapfile -t -O "${#lines[@]}" lines <"$file"
        done
    fi
    for line in "${lines[@]}"; do
        [[ ! $line =~ ^[[:space:]]*IRQBALANCE_([A-Z_]+)=(.*)$ ]] ||
            setting[${BASH_REMATCH[1]}]=${BASH_REMATCH[2]//[\"\'$'\r']/}
    done
}
