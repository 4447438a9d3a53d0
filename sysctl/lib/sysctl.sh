# shellcheck shell=bash
# The syntax of sysctl.d(5), for profiles and for the search for conflicts.

# The path of sysctl key $1. Its first separator counts; the other is then part of a name, as in
# net.ipv4.conf.eth0/100.forwarding.
sysctl_path() {
    local name=$1
    if [[ ${name#"${name%%[./]*}"} == .* ]]; then
        name=${name//\//$'\n'}
        name=${name//.//}
        name=${name//$'\n'/.}
    fi
    REPLY=/proc/sys/${name#/}
}

# Splits "KEY = VALUE", "-KEY = VALUE" or "-KEY" into SYSCTL_MINUS, SYSCTL_KEY and SYSCTL_VALUE, which is
# blank only in the last form. Returns 1 for any other line.
parse_sysctl_line() {
    local form='^[[:space:]]*(-?)[[:space:]]*([^-#;=[:space:]][^=[:space:]]*)[[:space:]]*(=(.*))?$'
    local commented='^([-0-9, ]*[0-9]) [#;]'
    local -a words
    [[ $1 =~ $form && -n ${BASH_REMATCH[1]}${BASH_REMATCH[3]} ]] || return 1
    SYSCTL_MINUS=${BASH_REMATCH[1]} SYSCTL_KEY=${BASH_REMATCH[2]} SYSCTL_VALUE=''
    [[ -n ${BASH_REMATCH[3]} ]] || return 0
    IFS=$' \t\r' read -r -a words <<<"${BASH_REMATCH[4]}"
    SYSCTL_VALUE=${words[*]:-$EMPTY}
    # The format has no comments after a value, but files have them, because the kernel ignores what follows
    # the numbers that it needs.
    [[ ! $SYSCTL_VALUE =~ $commented ]] || SYSCTL_VALUE=${BASH_REMATCH[1]}
}

# Appends the line just parsed as a row of profile $2; $1 is its place.
add_sysctl_row() {
    local key=sysctl:$SYSCTL_KEY
    check_key "$1" "$key"
    sysctl_path "$SYSCTL_KEY"
    SYSCTL_NAMED["$REPLY"]=1
    [[ -n $SYSCTL_VALUE ]] || return 0
    SYSCTL_MAY_FAIL["$key"]=$SYSCTL_MINUS
    inherit_text "$key" "$2"
    append_row "$key" set "$SYSCTL_VALUE" "$2"
}

# Decides skip for item $1, which the kernel refused, if its line began with a minus sign.
excuse_refusal() {
    [[ -n ${SYSCTL_MAY_FAIL["${ITEM_KEY[$1]}"]:-} ]] || return 0
    ITEM_STATUS[$1]=skip
}
