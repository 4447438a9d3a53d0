# Runs the checks that every change must pass.
name: checks

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: checks-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

defaults:
  run:
    shell: bash

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # An ordinary container denies io_uring, and the mounts that tests make in their own namespaces.
    container:
      image: node:22-bookworm
      options: --init --privileged --ulimit memlock=-1
    steps:
      - uses: actions/checkout@v5
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: ./.github/actions/toolchain
      - run: .ci/run
