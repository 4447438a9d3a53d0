#compdef ringbolt-tune

local context state state_descr line
typeset -A opt_args

_arguments \
    '--help[Print help]' \
    '--version[Print the version]' \
    '--json[Print JSON]' \
    '--strict[Count conflicts as differences]' \
    '--keep-drift[Keep values that another program changed]' \
    '--all[Also revert interrupt settings]' \
    '--busy-poll[Prepare the network card for busy polling]' \
    '--isolate[Move other interrupts off the cores]' \
    '--remove[Remove the unit of persist]' \
    '--boot[Go on without offline cores and missing cards]' \
    '*--wait-for[Card to wait for]:value:_net_interfaces' \
    '--root[Use another root directory]:value:_files -/' \
    '--state[Directory of the journal]:value:_files -/' \
    '--nic[Network card]:value:_net_interfaces' \
    '--cores[Cores of the server]:value: ' \
    '--rps[Receive packet steering]:value:(auto on off)' \
    '--rx-usecs[Interrupt delay in microseconds]:value: ' \
    '*--with[Enable or override a profile row]:value: ' \
    '*--without[Omit a profile row]:value: ' \
    '1:command:(show plan apply try revert verify explain irq persist completions man)' \
    '2:argument:->argument' && return

[[ $state == argument ]] || return
case $line[1] in
    plan | apply | try | verify) _alternative 'profiles:profile:(latency throughput development)' \
        'files:file:_files' ;;
    irq) compadd plan apply revert ;;
    completions) compadd bash zsh fish ;;
esac
