"""Inject each bug of faults.toml into the working tree and require its test to fail.

The source file is restored after each fault. Do not edit or build in the tree during a run.
"""

import argparse
import os
import signal
import subprocess
import sys
import tomllib
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
SOURCES = ("protocol/src", "server/src", "server/shard/src", "server/streams/src")
TEST_TARGETS = {"server/streams/tests": "sim", "server/tests": "simulated"}
# A randomized test stops at its first failing seed, so a high limit costs time only when a fault is missed.
SEEDS = "10000"


@dataclass
class Fault:
    name: str
    file: Path
    old: str
    new: str
    target: str
    test: str


def read_sources(*directories: str) -> dict[Path, str]:
    return {path: path.read_text() for name in directories for path in (ROOT / name).rglob("*.rs")}


def load(names: list[str]) -> list[Fault]:
    """Locate the code and the test of each fault. Exit with a list of the stale entries, if any."""
    entries = tomllib.loads((ROOT / ".ci/faults.toml").read_text())
    sources = read_sources(*SOURCES)
    tests = {target: "".join(read_sources(name).values()) for name, target in TEST_TARGETS.items()}
    faults, errors = [], []
    for name in names or entries:
        entry = entries.get(name) or sys.exit(f"faults.toml has no fault named {name}")
        files = [path for path, text in sources.items() for _ in range(text.count(entry["old"]))]
        targets = [target for target, text in tests.items() if f"fn {entry['test']}()" in text]
        if len(files) != 1:
            errors.append(f"{name}: expected 1 occurrence of {entry['old']!r}, found {len(files)}")
        elif not targets:
            errors.append(f"{name}: there is no test named {entry['test']}")
        else:
            faults.append(Fault(name, files[0], target=targets[0], **entry))
    if errors:
        sys.exit("\n".join(["update .ci/faults.toml:", *errors]))
    return faults


def expect(verdict: str, fault: Fault, **variables: str) -> bool:
    """Whether the test compiles, runs and ends with this verdict. Prints the output if not."""
    environment = {key: value for key, value in os.environ.items() if not key.startswith("RINGBOLT_")}
    command = [os.environ.get("CARGO", "cargo"), "test", "--test", fault.target, fault.test]
    result = subprocess.run(
        command, cwd=ROOT, env=environment | variables, capture_output=True, text=True, check=False
    )
    if f"{fault.test} ... {verdict}" in result.stdout:
        return True
    print(result.stderr[-4000:], result.stdout[-4000:])
    return False


def is_caught(fault: Fault) -> bool:
    original = fault.file.read_text()
    try:
        fault.file.write_text(original.replace(fault.old, fault.new))
        caught = expect("FAILED", fault, RINGBOLT_SEEDS=SEEDS)
    finally:
        fault.file.write_text(original)
    print(f"{fault.name}: {'caught' if caught else 'NOT CAUGHT'}", flush=True)
    return caught


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="only check that the faults still apply")
    parser.add_argument("names", nargs="*", help="faults to inject (default: all)")
    arguments = parser.parse_args()
    faults = load(arguments.names)
    if arguments.check:
        print(f"{len(faults)} faults apply")
        return
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    for test, fault in {fault.test: fault for fault in faults}.items():
        if not expect("ok", fault):
            sys.exit(f"{test} does not pass without a fault")
    if missed := [fault.name for fault in faults if not is_caught(fault)]:
        sys.exit(f"not caught, or did not compile: {', '.join(missed)}")


if __name__ == "__main__":
    main()
