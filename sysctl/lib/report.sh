# shellcheck shell=bash
# What the operator reads: aligned lines, or JSON for programs.

NUMBERED_NAME='^(.*(/cpu|/policy|/node|/[rt]x-)|interrupt |thread )([0-9]+)([/ ].*)?$'
LINE_KEYS=()
declare -A LINE_NAME=() LINE_NUMBERS=()

die() {
    print_lines
    printf 'ringbolt-tune: %s\n' "$2" >&2
    exit "$1"
}

# Collects a line of status $1, name $2 and text $3 for print_lines. Lines that differ only in the number of a
# CPU, node, queue, thread or interrupt become one: a host may have hundreds of each.
say_item() {
    local before=$2 number='' after='' key
    if [[ $2 =~ $NUMBERED_NAME ]]; then
        before=${BASH_REMATCH[1]} number=${BASH_REMATCH[3]} after=${BASH_REMATCH[4]}
        # The name of an interrupt counts its device's queues.
        [[ $before != 'interrupt ' || ! $after =~ ^([^@]*[^0-9@])[0-9]+((@.*)?\))$ ]] ||
            after="${BASH_REMATCH[1]}*${BASH_REMATCH[2]}"
    fi
    key=$1$'\n'$before$'\n'$after$'\n'$3
    if [[ -z ${LINE_NUMBERS["$key"]+known} ]]; then
        LINE_KEYS+=("$key")
        LINE_NAME["$key"]=$2
    fi
    LINE_NUMBERS["$key"]+=${number:+ $number}
}

print_lines() {
    local key name number before after REPLY
    local -a numbers
    for key in "${LINE_KEYS[@]}"; do
        name=${LINE_NAME["$key"]}
        numbers=()
        for number in ${LINE_NUMBERS["$key"]}; do
            numbers[10#$number]=1
        done
        before=${key#*$'\n'}
        after=${before#*$'\n'}
        if ((${#numbers[@]} > 1)); then
            cpu_ranges "${!numbers[@]}"
            name="${before%%$'\n'*}[$REPLY]${after%%$'\n'*}"
        fi
        printf '  %-9s %-58s %s\n' "${key%%$'\n'*}" "$name" "${after#*$'\n'}"
    done
    LINE_KEYS=() LINE_NAME=() LINE_NUMBERS=()
}

# A locator as an operator knows it.
show_name() {
    local pid tid
    case $1 in
        /proc/sys/*)
            REPLY=${1#/proc/sys/}
            REPLY=${REPLY//\//.}
            ;;
        /sys/devices/system/*) REPLY=${1#/sys/devices/system/} ;;
        /sys/*) REPLY=${1#/sys/} ;;
        /proc/irq/default_smp_affinity) REPLY=${1#/proc/} ;;
        /proc/irq/*)
            REPLY=${1#/proc/irq/}
            REPLY="interrupt ${REPLY%%/*}"
            ;;
        scheduling\ *)
            IFS=' ' read -r _ pid tid _ <<<"$1"
            REPLY="thread $tid of process $pid"
            ;;
        *) REPLY=$1 ;;
    esac
}

# Prints the items whose status is one of those given.
print_items() {
    local index name text
    for index in "${!ITEM_LOCATOR[@]}"; do
        [[ " $* " == *" ${ITEM_STATUS[index]} "* ]] || continue
        show_name "${ITEM_LOCATOR[index]}"
        name=$REPLY
        [[ ${ITEM_LOCATOR[index]} != /proc/irq/*/* ]] || name+=" (${ITEM_KEY[index]##*/})"
        case ${ITEM_STATUS[index]} in
            change | written) text="${ITEM_NOW[index]} → ${ITEM_AFTER[index]}" ;;
            refused | partial | managed) text="${ITEM_NOW[index]}, not ${ITEM_AFTER[index]}" ;;
            differs) text=${ITEM_NOW[index]:+${ITEM_NOW[index]}, wanted ${ITEM_AFTER[index]}} ;;
            same | ok) text=${ITEM_NOW[index]} ;;
            *) text='' ;;
        esac
        [[ ${ITEM_RULE[index]} != raise-only || -z $text ]] || text+=' (raise-only)'
        [[ -z ${ITEM_NOTE[index]} ]] || text+="${text:+: }${ITEM_NOTE[index]}"
        say_item "${ITEM_STATUS[index]}" "$name" "$text"
    done
    print_lines
}

print_released() {
    local locator
    for locator in "${RELEASED[@]}"; do
        show_name "$locator"
        say_item restore "$REPLY" "back to ${JOURNAL_ORIGINAL["$locator"]}: not in this profile"
    done
    print_lines
}

print_conflicts() {
    local index
    for index in "${!CONFLICT_WITH[@]}"; do
        printf '  conflict  %s: %s\n' "${CONFLICT_WITH[index]}" "${CONFLICT_TEXT[index]}"
    done
    [[ -z $UNJUDGED ]] || printf '  note      %s\n' "$UNJUDGED"
}

count_statuses() {
    local status
    COUNT=([change]=0 [same]=0 [skip]=0 [missing]=0 [opt-in]=0 [ok]=0 [differs]=0)
    for status in "${ITEM_STATUS[@]}"; do
        COUNT["$status"]=$((${COUNT["$status"]:-0} + 1))
    done
}

# Ends the program if the host lacks a setting that was asked for.
end_if_missing() {
    count_statuses
    ((COUNT[missing] == 0)) ||
        die "$EXIT_DIFFERS" "this host lacks ${COUNT[missing]} of the settings, listed as missing: correct \
them, leave them out, or write \"#: optional\" above their rows"
}

# $1 as a JSON string.
json_string() {
    local text=$1 character
    [[ $text != "$EMPTY" ]] || text=''
    text=${text//\\/\\\\}
    text=${text//\"/\\\"}
    for character in b:$'\b' f:$'\f' n:$'\n' r:$'\r' t:$'\t'; do
        text=${text//"${character#*:}"/\\${character%%:*}}
    done
    REPLY="\"$text\""
}

# Prints one JSON object of name and value pairs; values are strings.
json_object() {
    local separator='' name
    printf '{'
    while (($#)); do
        json_string "$1"
        name=$REPLY
        json_string "$2"
        printf '%s%s:%s' "$separator" "$name" "$REPLY"
        separator=,
        shift 2
    done
    printf '}'
}

# The whole answer of plan, verify and show: $1 command, $2 profile, $3 ok (true or false).
print_json() {
    local index separator='' name
    json_string "$1"
    printf '{"command":%s,' "$REPLY"
    json_string "$2"
    printf '"profile":%s,' "$REPLY"
    json_string "$CORES"
    printf '"cores":%s,"ok":%s,"applied":' "$REPLY" "$3"
    json_string "$JOURNAL_PROFILE"
    printf '%s,"finished":%s,"items":[' "$REPLY" "$( ((JOURNAL_FINISHED)) && echo true || echo false)"
    for index in "${!ITEM_LOCATOR[@]}"; do
        printf '%s\n' "$separator"
        show_name "${ITEM_LOCATOR[index]}"
        name=$REPLY
        json_object key "${ITEM_KEY[index]}" name "$name" locator "${ITEM_LOCATOR[index]}" \
            rule "${ITEM_RULE[index]}" now "${ITEM_NOW[index]}" after "${ITEM_AFTER[index]}" \
            original "${JOURNAL_ORIGINAL["${ITEM_LOCATOR[index]}"]:-}" \
            status "${ITEM_STATUS[index]}" note "${ITEM_NOTE[index]}"
        separator=,
    done
    printf '],"restore":['
    separator=''
    for name in "${RELEASED[@]}"; do
        printf '%s' "$separator"
        json_object locator "$name" original "${JOURNAL_ORIGINAL["$name"]}"
        separator=,
    done
    printf '],"conflicts":['
    separator=''
    for index in "${!CONFLICT_WITH[@]}"; do
        printf '%s\n' "$separator"
        json_object with "${CONFLICT_WITH[index]}" text "${CONFLICT_TEXT[index]}"
        separator=,
    done
    printf ']}\n'
}
