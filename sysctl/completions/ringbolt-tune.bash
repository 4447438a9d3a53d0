# shellcheck shell=bash
_ringbolt_tune() {
    local current=${COMP_WORDS[COMP_CWORD]} previous=${COMP_WORDS[COMP_CWORD - 1]} words=''
    case $previous in
        plan | apply | try | verify)
            [[ ${COMP_WORDS[1]} == irq ]] || words='latency throughput development'
            ;;
        irq) words='plan apply revert' ;;
        completions) words='bash zsh fish' ;;
        --rps) words='auto on off' ;;
        --nic | --wait-for) words=$(command ls /sys/class/net) ;;
    esac
    ((COMP_CWORD > 1)) || words='show plan apply try revert verify explain irq persist completions man'
    [[ $current != -* ]] || words='--help --version --json --strict --keep-drift --all --busy-poll --root
        --state --nic --cores --rps --rx-usecs --with --without --isolate --remove --boot --wait-for'
    mapfile -t COMPREPLY < <(compgen -W "$words" -- "$current")
}
complete -o default -F _ringbolt_tune ringbolt-tune
