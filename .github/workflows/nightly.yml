# Runs the long test tier, one job per step, and the nightly benchmarks.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
    inputs:
      accept:
        description: Make this run the reference of the benchmarks
        type: boolean

permissions:
  contents: read

concurrency: nightly

defaults:
  run:
    shell: bash

jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      steps: ${{ steps.list.outputs.steps }}
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - id: list
        run: .ci/long --list | jq -Rnr '"steps=\([inputs] - ["tools"])"' >>"$GITHUB_OUTPUT"

  long:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(needs.list.outputs.steps) }}
    runs-on: ubuntu-24.04
    # The tests create namespaces, cgroups and loop devices. Podman cannot store images on an overlay.
    container:
      image: node:22-bookworm
      options: --init --privileged --cgroupns host --volume /tmp
    steps:
      # The upgrade tests build the last release from the history.
      - uses: actions/checkout@v5
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: ./.github/actions/toolchain
      - uses: mamba-org/setup-micromamba@v3
        if: contains(fromJSON('["aarch64", "container", "node-versions", "workflows"]'), matrix.step)
        with: {init-shell: none}
      - run: .ci/long tools "$STEP"
        env:
          STEP: ${{ matrix.step }}

  benchmarks:
    # Times from shared runners are noisy. Set this variable to the label of an idle machine.
    runs-on: ${{ vars.BENCHMARK_RUNNER || 'ubuntu-24.04' }}
    container:
      image: node:22-bookworm
      options: --init --security-opt seccomp=unconfined --ulimit memlock=-1
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: ./.github/actions/toolchain
      - uses: actions/cache/restore@v5
        with:
          path: target/nightly
          key: nightly-${{ github.run_id }}-${{ github.run_attempt }}
          restore-keys: nightly-
      - run: |
          .ci/tools instructions
          source .ci/lib.sh
          benches/nightly target/nightly --nats-server "$RINGBOLT_NATS_SERVER" ${ACCEPT:+--accept} |
            tee "$GITHUB_STEP_SUMMARY"
        env:
          ACCEPT: ${{ inputs.accept || '' }}
      # A regression fails the job, and belongs in the history too.
      - uses: actions/cache/save@v5
        if: ${{ !cancelled() }}
        with:
          path: target/nightly
          key: nightly-${{ github.run_id }}-${{ github.run_attempt }}
