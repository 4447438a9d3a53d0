# shellcheck shell=bash
# Shared by the scripts in this directory. The variables name the tools that .ci/tools installs, for the
# scripts and the tests of the clients. `cargo test` finds them by itself.

TOOLS=$(realpath -m "${CARGO_TARGET_DIR:-target}/ci-tools")
export RINGBOLT_PYTHON=$TOOLS/python/bin/python
export RINGBOLT_NATS_SERVER=$TOOLS/python/bin/nats-server
export RINGBOLT_NATS_SERVER_2_10=$TOOLS/python/nats-2.10/bin/nats-server
export RINGBOLT_NODE_MODULES=$TOOLS/node/node_modules
export PATH=$PATH:$TOOLS/bin:/usr/sbin

# Runs the functions step_NAME in order, prints the time each took, and fails if any of them failed.
run_steps() {
    local name started status summary='' failed=0
    for name; do
        if ! declare -F "step_$name" >/dev/null; then
            echo "unknown step '$name'; the steps are: $(compgen -A function step_ | cut -c6- | xargs)" >&2
            return 2
        fi
    done
    for name; do
        printf '\n== %s\n' "$name"
        started=$SECONDS
        # Bash ignores `set -e` inside a command whose status is tested, so read the status afterwards.
        set +e
        (
            set -e
            "step_$name"
        )
        status=$?
        set -e
        if ((status)); then status=FAILED failed=1; else status=ok; fi
        printf -v status '%-14s %5d s  %s\n' "$name" $((SECONDS - started)) "$status"
        printf '== %s' "$status"
        summary+=$status
    done
    printf '\n%s%-14s %5d s\n' "$summary" total "$SECONDS"
    return "$failed"
}
