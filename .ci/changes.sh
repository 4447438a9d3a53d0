# shellcheck shell=bash
# The steps of .ci/run that run only after a change to their inputs.
#
# A clean clone has no base commit to compare with. Instead, .ci/passed records the hash of the inputs with
# which each step last passed. A wrong or missing record only makes a step run.

PASSED=.ci/passed
LOGS=${CARGO_TARGET_DIR:-target}/ci-logs

# The inputs of every step, besides the compiler's version.
SHARED_INPUTS='.cargo .ci/lib.sh .ci/run .ci/tools Cargo.lock Cargo.toml protocol/Cargo.toml protocol/src'

PYTHON_CLIENT='protocol/bindings protocol/client protocol/messages protocol/python protocol/shm'
# Tasks and the registry, from the clients to the store.
AGENT_SYSTEM="$PYTHON_CLIENT protocol/cli protocol/typescript server/shard/src server/streams/src"

# A step that starts a server lists the parts of the server that it talks to. Tests that always run cover
# the other parts, and the long tier runs every step.
declare -A INPUTS=(
    [instructions]='benches/Cargo.toml benches/benches/core benches/instructions benches/instructions.toml
        benches/lib.rs server/shard server/streams/Cargo.toml server/streams/src'
    [bindings]="$PYTHON_CLIENT benches/python_client.py docs/guides/c.md docs/guides/python.md
        docs/guides/typed-messages.md docs/reference/binding-options.md protocol/c server/src/io/transport
        server/streams/src/config"
    [typescript]="$AGENT_SYSTEM docs/guides/typescript.md server/src/io/transport"
    [packages]="$AGENT_SYSTEM deploy/build-packages deploy/debian deploy/wheels.sh docs/guides/agent-system.md
        protocol/mcp server/src/io/admin server/tests/manual"
    [browser]='server/src/io/admin server/src/io/telemetry server/src/io/transport server/testkit server/web
        server/tests/end_to_end/live_page.cjs server/tests/end_to_end/live_page.rs
        server/tests/websocket/browser.cjs server/tests/websocket/browser.rs'
    [proxies]='deploy/Containerfile deploy/compose deploy/make-secrets deploy/proxies server/src/config
        server/src/io/admin server/src/io/transport server/testkit server/tests/deployment'
    [prometheus]='deploy/monitoring docs/reference/metrics.md server/shard/src/metrics
        server/shard/src/metrics.rs server/src/io/admin server/src/io/telemetry server/testkit
        server/tests/harness server/tests/monitoring/prometheus.rs server/tests/replication/support.rs'
)

# Prints the files below the given paths, except those that git ignores.
list_files() {
    local file
    git ls-files -z --cached --others --exclude-standard -- "$@" | LC_ALL=C sort -zu |
        while IFS= read -rd '' file; do
            [[ ! -f $file ]] || echo "$file"
        done
}

# Prints the hash of a step's inputs.
hash_inputs() {
    local path paths
    read -ra paths <<<"$SHARED_INPUTS ${INPUTS[$1]//$'\n'/ }"
    for path in "${paths[@]}"; do
        if [[ ! -e $path ]]; then
            echo "$path, an input of the step $1, does not exist: correct .ci/changes.sh" >&2
            return 1
        fi
    done
    {
        rustc --version && list_files "${paths[@]}" | xargs -d '\n' sha256sum
    } | sha256sum | cut -c1-32
}

# Whether the step has passed with the present inputs.
has_passed() {
    local hash
    hash=$(hash_inputs "$1") && grep -qsxF "$1 $hash" "$PASSED"
}

# Runs a command as the given step, and records the step's inputs if the command passes without a skip.
run_and_record() {
    local step=$1 hash output records
    shift
    hash=$(hash_inputs "$step")
    mkdir -p "$LOGS"
    output=$LOGS/$step.log
    "$@" 2>&1 | tee "$output"
    if grep -q SKIPPED "$output"; then
        echo "the pass of $step is not recorded, because a test was skipped"
    elif [[ $(hash_inputs "$step") != "$hash" ]]; then
        echo "the pass of $step is not recorded, because its inputs changed during the run"
    elif ! has_passed "$step"; then
        records=$(grep -sv "^$step " "$PASSED" || true)
        printf '%s\n' "$records" "$step $hash" | grep . | LC_ALL=C sort >"$PASSED"
        echo "recorded the pass of $step: commit $PASSED"
    fi
}
