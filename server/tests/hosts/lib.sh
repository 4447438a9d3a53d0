# shellcheck shell=bash
# What the checks of a guest share. The first command that fails ends a check.
set -eEuo pipefail
trap 'fail "$BASH_COMMAND, in lines $LINENO ${BASH_LINENO[*]}"' ERR
rm -f /tmp/log

# The cgroup of the next server. A check sets its limits with `confine`.
GROUP=
server=

fail() {
    echo "FAILED: $*" >&2
    [[ ! -e /tmp/log ]] || tail /tmp/log >&2
    exit 1
}

# Fails with description $1 unless $2 and $3 are equal.
expect() { [[ $2 == "$3" ]] || fail "$1: got '$2', expected '$3'"; }

# Runs a command until it succeeds. The deadline is far above what even an overloaded emulator needs.
await() {
    local deadline=$((SECONDS + 180))
    until "$@"; do
        ((SECONDS < deadline)) || fail "waited in vain for: $*"
        sleep 0.5
    done
}

# Makes a new cgroup for the following servers. Each argument is FILE=VALUE.
confine() {
    local limit
    GROUP=$(mktemp -d -p /sys/fs/cgroup)
    chmod 755 "$GROUP"
    for limit; do echo "${limit#*=}" >"$GROUP/${limit%%=*}"; done
}

# Replaces the calling shell with a command that runs in that cgroup, without privileges.
become_user() {
    [[ -z $GROUP ]] || echo "$BASHPID" >"$GROUP/cgroup.procs"
    exec setpriv --reuid=1000 --regid=1000 --clear-groups "$@"
}

as_user() { (become_user "$@"); }

# Starts the server with the given flags, and sets `server` to its pid. Fails unless `check-host` approves.
start() {
    as_user ringbolt-server check-host --io uring "$@" >/tmp/verdict 2>&1 || fail "check-host: $(</tmp/verdict)"
    rm -f /tmp/ports
    become_user ringbolt-server --io uring --wait efficient --ports-file /tmp/ports "$@" >/tmp/log 2>&1 &
    server=$!
    await has_started
}

has_started() {
    local status=0
    [[ ! -e /tmp/ports ]] || return 0
    [[ ! -e /proc/$server ]] || return 1
    wait "$server" || status=$?
    fail "check-host approved, and the start ended with status $status"
}

stop() {
    kill "$server"
    wait "$server"
}

crash() {
    kill -KILL "$server"
    wait "$server" 2>/dev/null || true
}

# Expects `check-host` and a start to exit with status 1 and to name cause $1, with the flags that follow.
expect_refusal() {
    local command status
    for command in check-host ''; do
        status=0
        as_user timeout 120 ringbolt-server ${command:+"$command"} "${@:2}" >/tmp/log 2>&1 || status=$?
        expect "the status of ${command:-the start} with ${*:2}" "$status" 1
        grep -q "$1" /tmp/log || fail "${command:-the start} does not name '$1'"
    done
}

client() { ringbolt --timeout 120s "$@"; }

# The values of the metric whose name and labels start with $1, on one line.
metric() { wget -qO- http://127.0.0.1:9090/metrics | awk -v name="$1" 'index($1, name) == 1 { print $2 }' | xargs; }

# The ids of the server's threads with the name $1.
threads_named() { grep -lsx "$1" "/proc/$server"/task/*/comm | cut -d/ -f5 | sort -n || true; }

shard_thread() { threads_named "shard-$1" | sed -n 1p; }

# The CPUs on which a thread of the server may run.
affinity() { awk '/^Cpus_allowed_list/ { print $2 }' "/proc/$server/task/$1/status"; }

# The CPUs of the first $1 shards, on one line.
shard_affinities() {
    local shard
    for ((shard = 0; shard < $1; shard++)); do affinity "$(shard_thread "$shard")"; done | xargs
}

# Expects the shards to have started on the CPUs in $1. On a busy emulator they soon release their pins.
expect_shards_on() { await grep -qF "cores=[${1// /, }]" /tmp/log; }

# Publishes to eight streams in the background. They stay in the store when `load` is killed.
start_load() {
    ringbolt-loadgen streams stream-publish --streams 8 --duration 1h --address 127.0.0.1:4222 \
        "$@" >/tmp/load 2>&1 &
    load=$!
}

stop_load() {
    kill -KILL "$load"
    wait "$load" 2>/dev/null || true
}

# The KiB of receive buffers, which are the large locked mappings, on each node and by page size, as in
# `N0/2048kB=4096 N1/4kB=8192`.
receive_buffers() {
    awk 'FNR == NR {
            if (/^[0-9a-f]+-/) split($1, range, "-")
            if (/^Size:/) size = $2
            if (/^VmFlags:.* dd / && /^VmFlags:.* (hg|ht) / && size >= 1024) is_buffer[range[1]] = 1
            next
        }
        $1 in is_buffer {
            split($NF, page, "=")
            for (i = 3; i < NF; i++)
                if (split($i, pair, "=") == 2 && pair[1] ~ /^N[0-9]+$/) sum[pair[1] "/" page[2] "kB"] += pair[2] * page[2]
        }
        END { for (key in sum) print key "=" sum[key] }' "/proc/$server"/{smaps,numa_maps} | sort | xargs
}
