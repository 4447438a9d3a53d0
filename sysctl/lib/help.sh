# shellcheck shell=bash
# The help texts.

help_for() {
    case $1 in
        show) help_show ;;
        plan) help_plan ;;
        apply) help_apply ;;
        try) help_try ;;
        revert) help_revert ;;
        verify) help_verify ;;
        explain) help_explain ;;
        irq) help_irq ;;
        persist) help_persist ;;
        *) help_all ;;
    esac
}

# The man page is generated from the help texts.
print_man_page() {
    local name
    printf '%s\n' '.TH RINGBOLT-TUNE 1' '.SH NAME' 'ringbolt\-tune \- reversible host tuning for ringbolt'
    for name in description show plan apply try revert verify explain irq persist; do
        printf '.SH %s\n' "${name^^}"
        # An indented line with two columns becomes a tagged paragraph.
        help_for "$name" | sed -E 's/-/\\-/g; s/→/\\(->/g; s/…/.../g; s/ +\(root\)$/ (needs root)/
            s/^ {4,}//; s/^$/.PP/; s/^(ringbolt|KEY )/.PP\n&/; s/^  (([^ ]+ )+) +/.TP\n.B \1\n/'
    done
    printf '%s\n' '.SH SEE ALSO' '.BR ringbolt\-server (1),' '.BR ringbolt\-loadgen (1)'
}

help_all() {
    cat <<'END'
ringbolt-tune: reversible host tuning for a ringbolt server.

  ringbolt-tune show                        show current values, applied changes and conflicts
  ringbolt-tune plan PROFILE                show the changes that apply would make
  ringbolt-tune apply PROFILE               save the current values, then apply a profile        (root)
  ringbolt-tune try PROFILE                 switch a profile on and off, then restore the host   (root)
  ringbolt-tune revert                      restore the values saved by the first apply          (root)
  ringbolt-tune verify [PROFILE]            check that the host matches a profile and the plans for its cards
  ringbolt-tune explain KEY                 show the purpose, risk and source of a setting
  ringbolt-tune irq plan|apply|revert       assign a network card's interrupts and queues        (root)
  ringbolt-tune persist [--remove]          repeat the applied profile and plans at every boot   (root)
  ringbolt-tune completions bash|zsh|fish   print a shell completion script
  ringbolt-tune man                         print the man page

PROFILE is latency, throughput or development, or the path of a profile or a sysctl.d file.
Every command accepts --help.

Common options:
  --root DIR     work on the /proc, /sys, /etc and /var below DIR (for tests)
  --state DIR    directory of the journal of saved values (default /var/lib/ringbolt-tune)
  --json         print JSON (show, plan and verify)
  --version      print the version

Exit codes:
  0   success
  1   verify found a difference, a setting is missing, or some values could not be applied or restored
  2   invalid command line; nothing was changed
  75  another ringbolt-tune is running; nothing was changed
  77  the command needs root; nothing was changed
  78  a profile, the journal or the unit cannot be used; the message says what was changed, if anything
END
}

help_choices() {
    cat <<'END'
  --cores LIST        the server's cores, such as 2-7; sizes the huge pages and moves kernel work elsewhere
  --with KEY[=VALUE]  enable an opt-in setting, or override a setting's value; the host must have it
  --without KEY       skip a setting
KEY is a full key such as sysctl:vm.swappiness, or its short name (see `explain`).
END
}

help_show() {
    cat <<'END'
ringbolt-tune show [--json]

Prints the current value of every setting in the profiles, and the original value of those that this tool
changed. Also prints the open-file and locked-memory limits, and other software that changes the same
settings. Does not need root.
END
}

help_plan() {
    cat <<'END'
ringbolt-tune plan PROFILE [--cores LIST] [--with KEY[=VALUE]] [--without KEY] [--json]

Prints the changes that `apply` would make, without making them. Does not need root. Exits with 1 if the host
lacks a setting that is not optional.

END
    help_choices
}

help_apply() {
    cat <<'END'
ringbolt-tune apply PROFILE [--cores LIST] [--with KEY[=VALUE]] [--without KEY] [--boot]

Saves the current values to the journal, writes the new values and reads each one back. Applying a profile
again rewrites values that have drifted and keeps the saved originals. Applying a different profile has the
same result as reverting first. Changes survive a reboot only after `persist`.

Exits with 1 if the kernel rejected some values, or if the host lacks a setting that is not optional,
and lists them. The other values are applied.

  --boot              for the unit of `persist`: leave out offline cores instead of refusing them
END
    help_choices
}

help_try() {
    cat <<'END'
ringbolt-tune try [PROFILE] [--nic NAME] [--cores LIST] [--with KEY[=VALUE]] [--without KEY]

Reads lines from standard input. "on" gives the host the values that `apply` would, and "off" restores the
values from before, including those of an applied profile. The end of the input or a signal restores them
too. Until then, no other ringbolt-tune can change the host. `ringbolt-loadgen ab` uses this command.

With --nic, "on" also applies the plan for that card, which takes the options of `irq apply`.

Exits with 1 at once if the host lacks a setting that is not optional, and at the end if the kernel rejected
some values. Also if some values could not be restored: they move to the journal for the next revert.

END
    help_choices
}

help_revert() {
    cat <<'END'
ringbolt-tune revert [--keep-drift] [--all]

Restores the values saved by the first `apply`, in reverse order, and reads each one back. It also works
after an interrupted apply or revert. Values that another program has changed since are reported and
restored too. The unit of `persist` stays, because a shutdown runs this command.

  --keep-drift   keep values that another program has changed since apply
  --all          also revert the changes made by `irq apply`

Exits with 1 if some values could not be restored. They stay in the journal for the next revert.
END
}

help_verify() {
    cat <<'END'
ringbolt-tune verify [PROFILE] [--strict] [--cores LIST] [--with KEY[=VALUE]] [--without KEY] [--json]

Exits with 0 if the host matches the profile and every plan of `irq apply`. Otherwise exits with 1 and lists
each difference with its cause: never applied, rejected by the kernel, or changed since. PROFILE defaults to
the applied one. Without --cores, --with or --without, it uses the options of the profile's last apply. Also
reports conflicts with TuneD, power-profiles-daemon, sysctl files, and an irqbalance that is not banned from
the plans. Does not need root.

  --strict            treat conflicts as differences
END
    help_choices
}

help_explain() {
    cat <<'END'
ringbolt-tune explain KEY

Prints a setting's purpose, risk, source and current value, or the reason why no profile includes it.
The argument is a full key, a path below /proc/sys or /sys, a short name (such as thp, governor, c-states,
bbr or limits), or part of any of these.
END
}

help_irq() {
    cat <<'END'
ringbolt-tune irq plan   --nic NAME [--cores LIST] [--isolate] [--rps auto|on|off] [--busy-poll]
                         [--rx-usecs N] [--json]
ringbolt-tune irq apply  --nic NAME [same options] [--boot] [--wait-for CARD]
ringbolt-tune irq revert --nic NAME [--keep-drift]

Assigns the card's queue interrupts to the cores in LIST round-robin. Also sets the cores that send (XPS)
and, with fewer queues than cores, those that receive (RPS and RFS). A bond, a VLAN or a bridge stands for
the cards below it. Interrupts that the kernel manages are reported and left unchanged. The last note gives
the flags of ringbolt-server that go with the plan.

  --cores LIST       the server's cores; the default is one thread of each physical core on the card's node
  --isolate          move all other interrupts off those cores and their sibling threads
  --rps auto|on|off  spread received packets in software: auto enables it with fewer queues than cores
  --busy-poll        defer interrupts for a program that polls the card, which ringbolt-server does not do:
                     napi_defer_hard_irqs 2, gro_flush_timeout 200000
  --rx-usecs N       fixed interrupt coalescing delay in microseconds (needs ethtool); 0 is the fastest
  --boot             for the unit of `persist`: leave out offline cores, wait up to 30 seconds for NAME, and
                     exit with 1 if it is still missing
  --wait-for CARD    wait up to 30 seconds until CARD is NAME or lies below it, and has its interrupts
END
}

help_persist() {
    cat <<'END'
ringbolt-tune persist [--remove]

Writes and enables /etc/systemd/system/ringbolt-tune.service. At every boot, the unit repeats the profile and
the plans of `irq apply` that are applied now. It finds interrupts by the card's name, because their numbers
change. A profile of your own is copied to /etc/ringbolt-tune/persisted.conf. After any later apply, run persist
again. Changes no kernel setting.

  --remove   disable and remove the unit and the copy; the applied values stay until revert or a reboot
END
}
