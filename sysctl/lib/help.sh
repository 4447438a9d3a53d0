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
        *) help_all ;;
    esac
}

# The man page is generated from the help texts.
print_man_page() {
    local name
    printf '%s\n' '.TH RINGBOLT-TUNE 1' '.SH NAME' 'ringbolt\-tune \- reversible host tuning for ringbolt'
    for name in description show plan apply try revert verify explain irq; do
        printf '.SH %s\n' "${name^^}"
        # An indented line with two columns becomes a tagged paragraph.
        help_for "$name" | sed -E 's/-/\\-/g; s/→/\\(->/g; s/…/.../g; s/ +\(root\)$/ (needs root)/
            s/^$/.PP/; s/^(ringbolt|KEY )/.PP\n&/; s/^  (([^ ]+ )+) +/.TP\n.B \1\n/'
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
  ringbolt-tune verify PROFILE              check that the host matches a profile
  ringbolt-tune explain KEY                 show the purpose, risk and source of a setting
  ringbolt-tune irq plan|apply|revert       assign a network card's interrupts and queues        (root)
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
  1   verify found a difference, or some values could not be applied or restored
  2   invalid command line; nothing was changed
  75  another ringbolt-tune is running; nothing was changed
  77  the command needs root; nothing was changed
  78  a profile or the journal cannot be used; the message says what was changed, if anything
END
}

help_choices() {
    cat <<'END'
  --cores LIST        the server's cores, such as 2-7; needed to move kernel work to the other cores
  --with KEY[=VALUE]  enable an opt-in setting, or override a setting's value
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

Prints the changes that `apply` would make, without making them. Does not need root.

END
    help_choices
}

help_apply() {
    cat <<'END'
ringbolt-tune apply PROFILE [--cores LIST] [--with KEY[=VALUE]] [--without KEY]

Saves the current values to the journal, writes the new values and reads each one back. Applying a profile
again rewrites values that have drifted and keeps the saved originals. Applying a different profile has the
same result as reverting first. Changes do not survive a reboot.

Exits with 1 if the kernel rejected some values, and lists them.

END
    help_choices
}

help_try() {
    cat <<'END'
ringbolt-tune try PROFILE [--cores LIST] [--with KEY[=VALUE]] [--without KEY]

Reads lines from standard input. "on" gives the host the values that `apply` would, and "off" restores the
values from before, including those of an applied profile. The end of the input or a signal restores them
too. Until then, no other ringbolt-tune can change the host. `ringbolt-loadgen ab` uses this command.

Exits with 1 if some values could not be restored. They move to the journal for the next revert.

END
    help_choices
}

help_revert() {
    cat <<'END'
ringbolt-tune revert [--keep-drift] [--all]

Restores the values saved by the first `apply`, in reverse order, and reads each one back. It also works
after an interrupted apply or revert. Values that another program has changed since are reported and
restored too.

  --keep-drift   keep values that another program has changed since apply
  --all          also revert the changes made by `irq apply`

Exits with 1 if some values could not be restored. They stay in the journal for the next revert.
END
}

help_verify() {
    cat <<'END'
ringbolt-tune verify PROFILE [--strict] [--cores LIST] [--with KEY[=VALUE]] [--without KEY] [--json]

Exits with 0 if the host matches the profile. Otherwise exits with 1 and lists each difference with its
cause: never applied, rejected by the kernel, or changed since. Without --cores, --with or --without, it
uses the options of the profile's last apply. Also reports conflicts with TuneD, irqbalance,
power-profiles-daemon and sysctl files. Does not need root.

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
ringbolt-tune irq plan   --nic NAME --cores LIST [--rps auto|on|off] [--busy-poll] [--rx-usecs N] [--json]
ringbolt-tune irq apply  --nic NAME --cores LIST [same options]
ringbolt-tune irq revert --nic NAME [--keep-drift]

Assigns the card's queue interrupts to the cores in LIST round-robin. Also sets the cores that send (XPS)
and, with fewer queues than cores, those that receive (RPS and RFS). Interrupts managed by the driver are
reported and left unchanged. The last note gives the flags of ringbolt-server that go with the plan.

  --rps auto|on|off  spread received packets in software: auto enables it with fewer queues than cores
  --busy-poll        defer interrupts for a program that polls the card, which ringbolt-server does not do:
                     napi_defer_hard_irqs 2, gro_flush_timeout 200000
  --rx-usecs N       fixed interrupt coalescing delay in microseconds (needs ethtool); 0 is the fastest
END
}
