# shellcheck shell=bash disable=SC2154
# The wheels of deploy/build-packages, which sources this file and sets the variables that it reads.

PACKING_TOOLS=(auditwheel==6.8.2 wheel==0.48.0)
COMPILING_TOOLS=(maturin==1.17.1 ziglang==0.17.1)
CLIENT_DEPENDENCIES=(nats-py==2.16.0)

# Installs the given Python packages in the virtual environment $tools, unless it has them.
install_tools() {
    "$tools/bin/pip" --version &>/dev/null || python3 -m venv --clear "$tools"
    "$tools/bin/pip" install --quiet --disable-pip-version-check "$@" >&2
}

# Packs the directory $1. auditwheel reads which symbols its binaries need, and sets the manylinux tag.
pack_wheel() {
    local scratch
    scratch=$(mktemp -d -p "$work")
    "$tools/bin/wheel" pack --dest-dir "$scratch" "$1" >/dev/null
    # Without a patcher, a dependency on a library outside the manylinux policy is an error.
    "$tools/bin/auditwheel" repair --patcher none --wheel-dir "$scratch/audited" "$scratch"/*.whl \
        &>"$scratch/log" || die "auditwheel refused ${1##*/}:"$'\n'"$(<"$scratch/log")"
    deliver "$scratch"/audited/*.whl
}

build_server_wheel() {
    local name=ringbolt_server-$version
    local root=$work/$name
    local metadata=$root/$name.dist-info
    install_tools "${PACKING_TOOLS[@]}"
    install -D -t "$root/$name.data/scripts" "$prefix"/bin/ringbolt{,-mcp,-server}
    install -Dm644 -t "$metadata/licenses" "$repository"/LICENSE-*
    third_party_licenses --package=ringbolt-{cli,mcp,server} >"$metadata/licenses/THIRD-PARTY-LICENSES"
    cat >"$metadata/METADATA" <<END
Metadata-Version: 2.4
Name: ringbolt-server
Version: $version
Summary: The ringbolt message bus: its server, command-line client and MCP server
License-Expression: MIT OR Apache-2.0
License-File: LICENSE-APACHE
License-File: LICENSE-MIT
License-File: THIRD-PARTY-LICENSES
Classifier: Operating System :: POSIX :: Linux
Description-Content-Type: text/markdown${address:+
Project-URL: Repository, $address}

# ringbolt-server

ringbolt is a message bus for AI agents and services, with tasks, publish/subscribe, work queues and
replicated streams. NATS and MQTT clients connect unchanged. This package installs its server, the
\`ringbolt\` command and \`ringbolt-mcp\` on Linux. The Python client is the separate package \`ringbolt\`.

    ringbolt-server --streams-directory data
END
    cat >"$metadata/WHEEL" <<END
Wheel-Version: 1.0
Generator: build-packages
Root-Is-Purelib: false
Tag: py3-none-linux_$arch
END
    pack_wheel "$root"
}

# Zig compiles and links against glibc 2.17, the oldest that Rust supports, whichever version the host has.
compile_client_wheel() {
    # At exit, CPython ends daemon threads with pthread_exit, which unwinds with libgcc_s. With the unwinder
    # that Zig links by default, that crashes a thread that is waiting inside the extension.
    local unwinder compiler=${cross:+${cross}gcc}
    unwinder=$(realpath -e "$("${compiler:-cc}" -print-file-name=libgcc_s.so.1)")
    install_tools "${COMPILING_TOOLS[@]}"
    PATH=$tools/bin:$PATH maturin build --manifest-path "$repository/protocol/python/Cargo.toml" --locked \
        --profile dist --zig --compatibility manylinux_2_17 --target-dir "$target/manylinux" \
        "${cargo_target[@]}" --out "$work/maturin" -- -C "link-arg=$unwinder" >&2
    echo "$work"/maturin/*.whl
}

build_portable_wheel() {
    mkdir "$work/portable"
    python3 "$repository/protocol/python/build_portable.py" "$work/portable" >/dev/null
    deliver "$work/portable/ringbolt-$version-py3-none-any.whl"
}

# With these beside them, the client's wheels install without an index.
fetch_client_dependencies() {
    local wheel
    install_tools pip
    "$tools/bin/pip" download --quiet --disable-pip-version-check --only-binary :all: \
        --dest "$work/dependencies" "${CLIENT_DEPENDENCIES[@]}" >&2
    for wheel in "$work"/dependencies/*.whl; do deliver "$wheel"; done
}

build_client_wheel() {
    local name=ringbolt-$version
    [[ -n $client_wheel ]] || client_wheel=$(compile_client_wheel)
    install_tools "${PACKING_TOOLS[@]}"
    "$tools/bin/wheel" unpack --dest "$work" "$client_wheel" >/dev/null
    [[ $(nm --dynamic --undefined-only "$work/$name"/ringbolt/*.so) == *_Unwind_GetLanguageSpecificData* ]] ||
        die "${client_wheel##*/} has its own unwinder, which crashes at exit: link it with libgcc_s"
    third_party_licenses --package=ringbolt-python --features extension \
        >"$work/$name/$name.dist-info/licenses/THIRD-PARTY-LICENSES"
    pack_wheel "$work/$name"
}
