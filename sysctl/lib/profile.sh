# shellcheck shell=bash
# Profile files: one row a setting, "KEY RULE VALUE", with what explains it in "#:" comments above it.
#
#   #: why     one reason, may go on in lines beginning "#:         "
#   #: risk    what may go wrong
#   #: source  who measured or recommends it
#   #: name    short names for `explain` (optional)
#   #: opt-in  when to ask for it; such a row is used only with --with KEY (optional)
#   #: optional  which hosts lack it; on those, such a row is skipped instead of failing (optional)
#   sysctl:net.core.somaxconn  raise-only  4096  # an optional comment
#
# A line of sysctl.d(5) is a row too, and needs no comments. "include PROFILE" stands for another's rows.
#
# The list of what is not shipped has the same comments (asked, instead, why, source) above "not-shipped KEY".

ROW_FIELDS=(why risk source name opt-in optional asked instead)

forget_rows() {
    ROW_KEY=()
    ROW_RULE=()
    ROW_VALUE=()
    ROW_TEXT=()
    ROW_PROFILE=()
    ROW_COUNT=0
    ROWS_OF_KEY=()
    PROFILE_LINES=()
    INCLUDING=()
    INCLUDED=()
}

# Sets PROFILE_FILE and PROFILE_NAME for a profile given by name or by path. A shipped name comes first.
find_profile() {
    if [[ $1 == */* || ! -f $HERE/profiles/$1.conf ]]; then
        PROFILE_FILE=$1
        [[ $1 == /* ]] || PROFILE_FILE=$PWD/$1
        PROFILE_NAME=$PROFILE_FILE
    else
        PROFILE_FILE=$HERE/profiles/$1.conf
        PROFILE_NAME=$1
    fi
    [[ ! -f $PROFILE_FILE ]] || return 0
    name_profiles
    die "$EXIT_USAGE" "there is no profile $1: choose one of$REPLY, or give the path of a file"
}

# The names of the shipped profiles, each after a space.
name_profiles() {
    local file
    REPLY=''
    for file in "$HERE"/profiles/*.conf; do
        file=${file##*/}
        REPLY+=" ${file%.conf}"
    done
}

# Sets REPLY to the text of file $1, with LF line endings and without byte order marks or no-break spaces.
read_text() {
    local newlines
    [[ -r $1 ]] || die "$EXIT_BROKEN" "$1: permission denied: make the file readable"
    # read succeeds only if it finds the delimiter, a NUL byte.
    if IFS= read -r -d '' REPLY <"$1"; then
        [[ $REPLY != $'\xff\xfe'* && $REPLY != $'\xfe\xff'* ]] ||
            die "$EXIT_BROKEN" "$1: the file is UTF-16 or UTF-32: save it as UTF-8"
        newlines=${REPLY//[!$'\n']/}
        die "$EXIT_BROKEN" "$1:$((${#newlines} + 1)): the line contains a NUL byte: save the file as UTF-8"
    fi
    REPLY=${REPLY//$'\xef\xbb\xbf'/}
    REPLY=${REPLY//$'\xc2\xa0'/ }
    REPLY=${REPLY//$'\r\n'/$'\n'}
    REPLY=${REPLY//$'\r'/$'\n'}
}

# Appends the rows of file $1; $2 is the profile's name.
load_rows() {
    read_text "$1"
    INCLUDING+=("$1")
    parse_rows "$1" "$2" "$REPLY"
    unset 'INCLUDING[-1]'
}

# Appends the rows of text $3, which errors call $1, to profile $2.
parse_rows() {
    local line field='' number=0
    local -a lines comments=()
    local -A text=()
    mapfile -t lines <<<"$3"
    for line in "${lines[@]}"; do
        number=$((number + 1))
        [[ $line != [[:space:]]* ]] || line=${line#"${line%%[![:space:]]*}"}
        [[ $line != *[[:space:]] ]] || line=${line%"${line##*[![:space:]]}"}
        if [[ $line =~ ^\#:\ ([a-z-]+)[[:blank:]]+(.+)$ ]]; then
            field=${BASH_REMATCH[1]}
            [[ " ${ROW_FIELDS[*]} " == *" $field "* ]] ||
                die "$EXIT_BROKEN" "$1:$number: #: $field is unknown: use one of ${ROW_FIELDS[*]}"
            text[$field]=${BASH_REMATCH[2]}
            comments+=("$line")
        elif [[ $line == '#: optional' ]]; then
            text[optional]=yes field=''
            comments+=("$line")
        elif [[ $line =~ ^\#:\ \ +(.+)$ && -n $field ]]; then
            text[$field]+=" ${BASH_REMATCH[1]}"
            comments+=("$line")
        elif [[ $line == include || $line == include[[:space:]=]* ]]; then
            include_profile "$1:$number" "$2" "$line"
            text=() comments=() field=''
        elif [[ $line == [!#\;]* ]]; then
            if [[ ${line%%[./=]*} != *:* ]] && parse_sysctl_line "$line"; then
                add_sysctl_row "$1:$number" "$2"
            else
                add_row "$1:$number" "$2" "${line%%[[:space:]]#*}"
            fi
            PROFILE_LINES+=("${comments[@]}" "$line")
            text=() comments=() field=''
        fi
    done
}

# Checks and appends the row in $3; the text of its comments is the caller's.
add_row() {
    local key rule value name missing=''
    local -a words
    IFS=$' \t' read -r key rule value <<<"$3"
    [[ $key == not-shipped ]] || check_key "$1" "$key"
    if [[ $value == \"*\" || $value == \'*\' ]]; then
        value=${value:1:-1}
        [[ $value == *[![:blank:]]* ]] || value=$EMPTY
    fi
    [[ $value == "$EMPTY" || $key$value != *[\"\']* ]] ||
        die "$EXIT_BROKEN" "$1: unexpected quote: write KEY RULE VALUE"
    if [[ $key == not-shipped ]]; then
        key=$rule
        rule=not-shipped
        value=${text[asked]:-}
    fi
    inherit_text "$key" "$2"
    SYSCTL_MAY_FAIL["$key"]=''
    for name in why source; do
        [[ -n ${text[$name]:-} ]] || missing=$name
    done
    [[ -z $missing ]] ||
        die "$EXIT_BROKEN" "$1: $key has no line \"#: $missing …\": every row says why, risk and source"
    case $rule in
        set | not-shipped) ;;
        raise-only)
            is_number_for "$key" "$value" ||
                die "$EXIT_BROKEN" "$1: raise-only takes whole numbers, not \"$value\""
            ;;
        *) die "$EXIT_BROKEN" "$1: the rule of $key is \"$rule\": write set or raise-only" ;;
    esac
    if [[ $rule != not-shipped ]]; then
        [[ -n ${text[risk]:-} ]] || die "$EXIT_BROKEN" "$1: $key has no line \"#: risk …\""
        [[ -n $value ]] ||
            die "$EXIT_BROKEN" "$1: $key has no value: write KEY RULE VALUE, or $EMPTY for none"
    fi
    IFS=$' \t' read -r -a words <<<"$value"
    append_row "$key" "$rule" "${words[*]}" "$2"
}

# Whether value $2 of key $1 is, or will become, one or more whole numbers.
is_number_for() {
    [[ $2 =~ ^[0-9]+([[:space:]]+[0-9]+)*$ || ($1 == hugepages:* && $2 == @shards) ]]
}

# A row for key $1 needs no comments if profile $2 has explained that key already.
inherit_text() {
    local name rows=${ROWS_OF_KEY["$2 $1"]:-}
    [[ -n $rows ]] || return 0
    for name in why risk source name; do
        [[ -n ${text[$name]:-} ]] || ! row_text "${rows##* }" "$name" || text[$name]=$REPLY
    done
}

# Key, rule, value, profile. The text of the comments is that of parse_rows. The row replaces the profile's
# earlier rows for its key, unless it is opt-in: they then still count without --with.
append_row() {
    local name row joined=''
    if [[ -z ${text[opt-in]:-} && $2 != not-shipped ]]; then
        for row in ${ROWS_OF_KEY["$4 $1"]:-}; do
            unset ROW_{KEY,RULE,VALUE,TEXT,PROFILE}"[$row]"
        done
        ROWS_OF_KEY["$4 $1"]=''
    fi
    row=$((ROW_COUNT++))
    ROWS_OF_KEY["$4 $1"]+=" $row"
    ROW_KEY[row]=$1 ROW_RULE[row]=$2 ROW_VALUE[row]=$3 ROW_PROFILE[row]=$4
    for name in "${ROW_FIELDS[@]}"; do
        [[ -z ${text[$name]:-} ]] || joined+="$name"$'\t'"${text[$name]}"$'\n'
    done
    ROW_TEXT[row]=$joined
}

# A profile is a file an operator may write: it names settings, never a way out of /proc/sys and /sys.
check_key() {
    case $2 in
        *..*) die "$EXIT_BROKEN" "$1: the key $2 may not contain two dots in a row" ;;
        sysctl:*//*) die "$EXIT_BROKEN" "$1: the key $2 may not contain two slashes, which mean two dots" ;;
        sysctl:?* | sysfs:?*) ;;
        hugepages:*)
            [[ $2 =~ ^hugepages:[1-9][0-9]*kB$ ]] ||
                die "$EXIT_BROKEN" "$1: write a page size such as hugepages:2048kB"
            ;;
        process:*/scheduling) ;;
        *)
            die "$EXIT_BROKEN" "$1: the key $2 has no known scheme: use sysctl:, sysfs:, hugepages: or \
process:NAME/scheduling, or write KEY = VALUE as in sysctl.d"
            ;;
    esac
}

# The text of field $2 of row $1.
row_text() {
    local fields=$'\n'${ROW_TEXT[$1]} label=$'\n'$2$'\t'
    REPLY=''
    [[ $fields == *"$label"* ]] || return 1
    REPLY=${fields#*"$label"}
    REPLY=${REPLY%%$'\n'*}
}

# Applies --with and --without to row $1: sets CHOSEN (use it, opt-in or dropped) and CHOSEN_VALUE, and
# CHOSEN_REQUIRED if the host must have the setting.
choose_row() {
    local key=${ROW_KEY[$1]} asked
    CHOSEN=use
    CHOSEN_VALUE=${ROW_VALUE[$1]}
    CHOSEN_REQUIRED=1
    ! row_text "$1" optional && [[ -z ${SYSCTL_MAY_FAIL["$key"]:-} ]] || CHOSEN_REQUIRED=''
    ! row_text "$1" opt-in || CHOSEN=opt-in
    for asked in "${WITH[@]}"; do
        if [[ ${asked%%=*} == "$key" ]]; then
            CHOSEN=use CHOSEN_REQUIRED=1
            [[ $asked != *=* ]] || CHOSEN_VALUE=${asked#*=}
        fi
    done
    for asked in "${WITHOUT[@]}"; do
        [[ $asked != "$key" ]] || CHOSEN=dropped
    done
    if [[ ${ROW_RULE[$1]} == raise-only ]] && ! is_number_for "$key" "$CHOSEN_VALUE"; then
        die "$EXIT_USAGE" "--with $key takes whole numbers, not \"$CHOSEN_VALUE\""
    fi
}

# --with and --without name rows by their full key or a short name; here short names become keys.
resolve_choices() {
    local index
    for index in "${!WITH[@]}"; do
        resolve_key "${WITH[index]%%=*}"
        if [[ ${WITH[index]} == *=* ]]; then
            WITH[index]="$REPLY=${WITH[index]#*=}"
            [[ -n ${WITH[index]#*=} ]] || die "$EXIT_USAGE" "--with $REPLY= has no value after the ="
        else
            WITH[index]=$REPLY
        fi
    done
    for index in "${!WITHOUT[@]}"; do
        resolve_key "${WITHOUT[index]}"
        WITHOUT[index]=$REPLY
    done
}

resolve_key() {
    local row names
    for row in "${!ROW_KEY[@]}"; do
        row_text "$row" name
        names=" $REPLY "
        if [[ ${ROW_KEY[row]} == "$1" || ${ROW_KEY[row]#*:} == "$1" || $names == *" $1 "* ]]; then
            REPLY=${ROW_KEY[row]}
            return 0
        fi
    done
    die "$EXIT_USAGE" "the profile $PROFILE_NAME has no row $1: see ringbolt-tune plan $PROFILE_NAME"
}
