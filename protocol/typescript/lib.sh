# shellcheck shell=bash
# Shared by `pack` and `check`. Source it from the repository root. It builds in the target directory, so
# that the checkout gets no node_modules.

BUILD=$(realpath -m "${CARGO_TARGET_DIR:-target}/typescript")
export PATH=$BUILD/node_modules/.bin:$PATH
export npm_config_audit=false npm_config_fund=false npm_config_update_notifier=false npm_config_loglevel=error

# Copies the package to $BUILD, installs its pinned tools there, and compiles it.
build_package() {
    mkdir -p "$BUILD"
    find "$BUILD" -mindepth 1 -maxdepth 1 ! -name node_modules -exec rm -rf {} +
    tar -C protocol/typescript --create --dereference --exclude={node_modules,dist,out} . | tar -C "$BUILD" -x
    if ! cmp -s "$BUILD/package-lock.json" "$BUILD/node_modules/.installed"; then
        (cd "$BUILD" && npm ci --ignore-scripts --include=dev >&2)
        cp "$BUILD/package-lock.json" "$BUILD/node_modules/.installed"
    fi
    tsc --project "$BUILD"
    # For `require`, which jest and Node.js before 20.19 cannot use on an ES module.
    tsc --project "$BUILD/tsconfig.commonjs.json"
    echo '{ "type": "commonjs", "sideEffects": false }' >"$BUILD/dist/commonjs/package.json"
}

# Writes the archive to a directory, given as an absolute path, and prints its name.
pack_package() {
    mkdir -p "$1"
    (cd "$BUILD" && npm pack --pack-destination "$1")
}
