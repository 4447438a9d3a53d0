"""Compares a request through the C library with one through Rust's `Connection`, over shared memory.

Builds the clients, and prints the medians of interleaved rounds. The server and each client process poll on
a core of their own, so the row for two processes needs three cores. Two sleeping processes share one core.
"""

import argparse
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
CORES = sorted(os.sched_getaffinity(0))
# The role of each process, and the position of its core.
LAYOUTS = {
    "one thread": {"both": 1},
    "two processes": {"serve": 1, "call": 2},
    "two sleeping processes": {"serve": 1, "call": 1},
}


def cargo_build(profile: str, *selection: str) -> None:
    subprocess.run(["cargo", "build", "--locked", "--profile", profile, *selection], cwd=ROOT, check=True)


def build_clients(profile: str, folder: Path) -> dict[str, Path]:
    cargo_build(profile, "-p", "ringbolt-c", "-p", "ringbolt-client", "--lib", "--example", "round-trip")
    built, sources, program = TARGET / profile, ROOT / "protocol/c", folder / "round_trip"
    install: list[str | Path] = [sources / "install", "--prefix", folder, "--from", built]
    subprocess.run(install, check=True, stdout=subprocess.DEVNULL)
    library = [f"-I{folder}/include", f"-L{folder}/lib", f"-Wl,-rpath,{folder}/lib", "-lringbolt"]
    subprocess.run(["cc", "-O2", sources / "benches/round_trip.c", *library, "-o", program], check=True)
    return {"Rust": built / "examples/round-trip", "C": program}


@contextmanager
def pinned(core: int, *command: str | Path) -> Iterator[subprocess.Popen[str]]:
    arguments = ["taskset", "-c", str(core), *command]
    with subprocess.Popen(arguments, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


@contextmanager
def serving(program: Path, folder: Path) -> Iterator[str]:
    flags = [f"--{name}=127.0.0.1:0" for name in ("native", "nats", "admin")]
    flags += [f"--native-unix={folder}/socket", f"--ports-file={folder}/ports"]
    with pinned(CORES[0], program, "--shards=1", "--wait=latency", "--log=error", *flags) as server:
        while not (folder / "ports").exists():
            if server.poll() is not None:
                raise SystemExit("the server did not start")
            time.sleep(0.01)
        yield f"shm://{folder}/socket"


def measure(program: Path, roles: dict[str, int], address: str, requests: int) -> float:
    """Returns the median time of a request in microseconds, as the last role reports it."""
    mode = ["sleep"] if len(set(roles.values())) < len(roles) else []
    with ExitStack() as stack:
        for role, position in roles.items():
            process = stack.enter_context(pinned(CORES[position], program, role, address, str(requests), *mode))
            if not process.stdout or not process.stdout.readline():
                raise SystemExit(f"{program.name} did not start")
            output = process.stdout
        if process.wait() != 0:
            raise SystemExit(f"{program.name} failed")
        return int(output.read().split()[-1]) / 1000


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", type=Path, help="an optimized ringbolt-server (default: build one)")
    parser.add_argument("--profile", choices=["release", "dist"], default="release", help="Cargo profile")
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--requests", type=int, default=100_000, help="per round")
    options = parser.parse_args()
    if min(options.rounds, options.requests) < 1:
        parser.error("--rounds and --requests must be at least 1")
    if not options.server:
        cargo_build(options.profile, "--bin", "ringbolt-server")
    server = options.server or TARGET / options.profile / "ringbolt-server"
    with tempfile.TemporaryDirectory() as folder:
        programs = build_clients(options.profile, Path(folder))
        print("| | Rust, µs | C, µs | ratio | range of the ratio |\n|---|--:|--:|--:|--:|")
        with serving(server, Path(folder)) as address:
            for layout, roles in LAYOUTS.items():
                if len(CORES) <= max(roles.values()):
                    print(f"| {layout} (not measured: needs {len(roles) + 1} cores) | - | - | - | - |")
                    continue
                rust, c = [], []
                for _ in range(options.rounds):
                    rust.append(measure(programs["Rust"], roles, address, options.requests))
                    c.append(measure(programs["C"], roles, address, options.requests))
                ratios = [own / peer for own, peer in zip(c, rust, strict=True)]
                medians = " | ".join(f"{statistics.median(values):.2f}" for values in (rust, c, ratios))
                print(f"| {layout} | {medians} | {min(ratios):.2f} to {max(ratios):.2f} |")


if __name__ == "__main__":
    main()
