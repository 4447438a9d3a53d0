# shellcheck shell=bash
# The line "include PROFILE" of a profile.
#
# An include means the same as the other file's rows in its place. So a profile can be flattened into one
# text, PROFILE_LINES, which the journal keeps and `persist` installs. A shipped profile stays an include
# there, so that a later release can improve it.
#
# As in TuneD, only the first include of a file counts. A second one would undo the changes made in between.

# Loads what the line $3 at place $1 includes into profile $2. The caller is parse_rows.
include_profile() {
    local name=${3#include} file outer
    [[ -z ${text[opt-in]:-}${text[optional]:-}${text[name]:-} ]] ||
        die "$EXIT_BROKEN" "$1: an include cannot be opt-in, optional or named: put that above its rows"
    # TuneD writes include=NAME.
    [[ ${name%%[[:space:]]#*} =~ ^[[:space:]]*=?[[:space:]]*(.*[^[:space:]])?[[:space:]]*$ ]]
    name=${BASH_REMATCH[1]}
    [[ $name != \"*\" && $name != \'*\' ]] || name=${name:1:-1}
    [[ -n $name ]] || die "$EXIT_BROKEN" "$1: write include PROFILE, with a shipped name or a path"
    for file in "$HERE/profiles/$name".{conf,inc}; do
        [[ $name != */* && -f $file ]] || continue
        is_first_include "$file" "$2" || return 0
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
    ! is_first_include "$file" "$2" || load_rows "$file" "$2"
}

# Notes that profile $2 includes file $1. Returns 1 if it has done so before, under any name.
is_first_include() {
    local earlier
    for earlier in "${!INCLUDED[@]}"; do
        [[ ${earlier%%$'\n'*} != "$2" || ! $1 -ef ${earlier#*$'\n'} ]] || return 1
    done
    INCLUDED["$2"$'\n'"$1"]=1
}

include_shipped() {
    local -a PROFILE_LINES=()
    load_rows "$1" "$2"
}
