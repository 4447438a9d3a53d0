# Runs the long test tier, one job per step on a shared build, and the nightly benchmarks.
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
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The build looks for what the tests need, so it has the container of the tests. They create namespaces,
    # cgroups and loop devices. Podman cannot store images on an overlay.
    container: &container
      image: node:22-bookworm
      options: --init --privileged --cgroupns host --volume /tmp
    outputs:
      steps: ${{ steps.list.outputs.steps }}
    steps:
      # The upgrade tests build the last release from the history.
      - &checkout
        uses: actions/checkout@v5
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: ./.github/actions/toolchain
      - id: list
        run: |
          .ci/long --list | grep -vx tools |
            xargs node -p '"steps=" + JSON.stringify(process.argv.slice(1))' >>"$GITHUB_OUTPUT"
      - run: .ci/long tools
      - run: .ci/run build
      # An artifact keeps neither modes nor times, and cargo compares the times of sources and outputs.
      - run: tar --create --gzip --format posix --exclude ./.git --file /tmp/build.tar.gz .
      - uses: actions/upload-artifact@v6
        with: {name: build, path: /tmp/build.tar.gz, compression-level: 0, retention-days: 1}

  long:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(needs.build.outputs.steps) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container: *container
    steps:
      - *checkout
      - uses: ./.github/actions/toolchain
      - uses: actions/download-artifact@v7
        with: {name: build, path: /tmp}
      - run: tar --extract --file /tmp/build.tar.gz && rm /tmp/build.tar.gz
      - uses: mamba-org/setup-micromamba@v3
        if: contains(fromJSON('["aarch64", "container", "node-versions", "workflows"]'), matrix.step)
        with: {init-shell: none}
      - run: .ci/long tools "$STEP"
        env:
          STEP: ${{ matrix.step }}

  benchmarks:
    # Times from shared runners are noisy. Set this variable to the label of an idle machine.
    runs-on: ${{ vars.BENCHMARK_RUNNER || 'ubuntu-24.04' }}
    timeout-minutes: 180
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
