# Builds and tests the packages of both architectures. For a tag, it attaches them to a draft release.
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

jobs:
  packages:
    strategy:
      matrix:
        include:
          - {arch: x86_64, runner: ubuntu-24.04}
          - {arch: aarch64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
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
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes 'See CHANGELOG.md.' release/*
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
