# shellcheck shell=bash
# The line "include PROFILE" of a profile.
#
# An include means the same as the other file's rows in its place. So a profile can be flattened into one
# text, PROFILE_LINES, which the journal keeps and `persist` installs. A shipped profile stays an include
# there, so that a later release can improve it.

# Includes multiply: twenty files that each include the next twice would make a million.
INCLUDES_MAX=100

# Loads what the line $3 at place $1 includes into profile $2. The caller is parse_rows.
include_profile() {
    local name=${3#include} file outer
    [[ -z ${text[opt-in]:-}${text[name]:-} ]] ||
        die "$EXIT_BROKEN" "$1: an include cannot be opt-in or have a name: put that above each of its rows"
    # TuneD writes include=NAME.
    [[ ${name%%[[:space:]]#*} =~ ^[[:space:]]*=?[[:space:]]*(.*[^[:space:]])?[[:space:]]*$ ]]
    name=${BASH_REMATCH[1]}
    [[ $name != \"*\" && $name != \'*\' ]] || name=${name:1:-1}
    [[ -n $name ]] || die "$EXIT_BROKEN" "$1: write include PROFILE, with a shipped name or a path"
    ((++INCLUDE_COUNT <= INCLUDES_MAX)) ||
        die "$EXIT_BROKEN" "$1: the profile has more than $INCLUDES_MAX includes: merge some of its files"
    for file in "$HERE/profiles/$name".{conf,inc}; do
        [[ $name != */* && -f $file ]] || continue
        include_shipped "$file" "$2"
        PROFILE_LINES+=("include $name")
        return
    done
    file=$name
    [[ $name == /* ]] || file=$(dirname "$(readlink -f "${INCLUDING[-1]}")")/$name
    if [[ ! -f $file ]]; then
        name_profiles
        die "$EXIT_BROKEN" "$1: there is no profile $name, and $file is not a file: include one of$REPLY, or \
give the path of a file"
    fi
    for outer in "${INCLUDING[@]}"; do
        [[ ! $file -ef $outer ]] ||
            die "$EXIT_BROKEN" "$1: $name includes itself through this line: remove one include of the cycle"
    done
    load_rows "$file" "$2"
}

include_shipped() {
    local -a PROFILE_LINES=()
    load_rows "$1" "$2"
}
