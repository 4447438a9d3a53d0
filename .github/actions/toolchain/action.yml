name: toolchain
description: Adds Rust and Python's venv to a Debian 12 container that has Node.js
runs:
  using: composite
  steps:
    # The version of rustc is that of benches/instructions.toml.
    - shell: bash
      run: |
        git config --global --add safe.directory "$PWD"
        apt-get update -qq
        apt-get install -qq -y --no-install-recommends python3-venv
        curl --proto '=https' -fsS https://sh.rustup.rs | sh -s -- -y --default-toolchain 1.95.0
        echo "$HOME/.cargo/bin" >>"$GITHUB_PATH"
