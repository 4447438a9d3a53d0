# Builds and tests the packages of both architectures. For a tag, it attaches them to a draft release,
# and publishes them if the variable PROJECT_URL is set. CONTRIBUTING.md describes the setup.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

env:
  PROJECT_URL: ${{ vars.PROJECT_URL }}

jobs:
  packages:
    strategy:
      matrix:
        include:
          - {arch: x86_64, runner: ubuntu-24.04}
          - {arch: aarch64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 240
    # The programs need the glibc of the system that builds them.
    container:
      image: node:22-bookworm
      options: --init --security-opt seccomp=unconfined
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - name: Compare the tag with the version
        if: github.ref_type == 'tag'
        run: grep -xF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: ./.github/actions/toolchain
      - run: deploy/publish address "$PROJECT_URL"
        if: vars.PROJECT_URL != ''
      - run: rustup component add llvm-tools
      - run: deploy/optimize-server
      - run: deploy/build-packages --arch ${{ matrix.arch }} --binaries target/optimized --out target/packages
      - name: Follow the guide with the packages
        run: RINGBOLT_PACKAGES=$PWD/target/packages cargo test --locked --test process -- manual::packages --ignored
      - uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.arch }}
          path: target/packages
          if-no-files-found: error

  draft:
    if: github.ref_type == 'tag'
    needs: packages
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
      # Both jobs have built the portable wheel and the npm archive. The release takes those from x86-64.
      - name: Merge the packages
        run: |
          mkdir release
          for arch in aarch64 x86_64; do
            (cd "$arch" && sha256sum --check --strict SHA256SUMS)
            cp "$arch"/ringbolt* release
          done
          cd release
          sha256sum ringbolt* >SHA256SUMS
      - uses: actions/upload-artifact@v6
        with: {name: release, path: release, overwrite: true}
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes 'See CHANGELOG.md.' release/*
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}

  publish:
    if: vars.PROJECT_URL != ''
    needs: draft
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container: node:22-bookworm
    environment: registries
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: ./.github/actions/toolchain
      - uses: actions/download-artifact@v7
        with: {name: release, path: target/release-packages}
      - run: python3 -m venv target/twine && target/twine/bin/pip install twine==7.0.0
      - run: deploy/publish address "$PROJECT_URL"
      - run: PATH=$PATH:$PWD/target/twine/bin deploy/publish upload target/release-packages
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CRATES_TOKEN }}
          TWINE_PASSWORD: ${{ secrets.PYPI_TOKEN }}
          NPM_TOKEN: ${{ secrets.NPM_TOKEN }}
