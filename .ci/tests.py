"""Runs the executables and doctests of `cargo test`, several at a time, and prints the time of each.

Most tests that start a server wait for it, and fail if it is starved of CPU. Simulations only compute, so
they run beside those tests at the lowest priority.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import threading
import time
import tomllib
from dataclasses import dataclass
from pathlib import Path

# No other test with a server runs beside these. The first two check rates and response times, and the last
# changes the kernel settings of the host.
EXCLUSIVE = {"ringbolt-loadgen/runs", "ringbolt-server/stress", "ringbolt-tune/tune"}
# These tests have no real-time limits.
COMPUTING = {
    "ringbolt-protocol/lib",
    "ringbolt-protocol/protocol",
    "ringbolt-server/ledger",
    "ringbolt-server/simulated",
    "ringbolt-server/sleeper",
    "ringbolt-server/tidy",
    "ringbolt-shard/lib",
    "ringbolt-streams/lib",
    "ringbolt-streams/sim",
}
# The longest executable has a lane of its own, and is the one that --skip applies to.
PROCESS = "ringbolt-server/process"
# Ends a test that hangs, so that its output is printed.
SECONDS_MAX = 3600

PRINTING = threading.Lock()


@dataclass
class Job:
    name: str
    command: list[str]
    directory: Path
    environment: dict[str, str]
    has_passed: bool = False
    seconds: float = 0

    def summary(self) -> str:
        return f"{self.name:<40} {self.seconds:5.0f} s  {'ok' if self.has_passed else 'FAILED'}"

    def run(self, logs: Path) -> None:
        """Prints all output of a failed job, and the skips and totals of one that passed."""
        log = logs / f"{self.name.replace('/', '.')}.log"
        started = time.monotonic()
        with log.open("wb") as output:
            status = subprocess.call(
                ["timeout", "--foreground", "--verbose", str(SECONDS_MAX), *self.command],
                cwd=self.directory,
                env=os.environ | self.environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
        self.seconds = time.monotonic() - started
        text = log.read_text(errors="replace")
        if status == 0:
            text = "".join(re.findall(r"(?:SKIPPED |test result: ).*\n", text))
        self.has_passed = status == 0
        with PRINTING:
            print(f"-- {self.summary()}\n{text}", end="", flush=True)


def build_executables() -> list[Job]:
    """Returns a job for each test executable, with the directory and the variables that cargo gives it."""
    command = ["cargo", "test", "--locked", "--no-run", "--quiet", "--message-format=json-render-diagnostics"]
    build = subprocess.run(command, stdout=subprocess.PIPE, check=False)
    if build.returncode != 0:
        sys.exit("the tests do not build")
    settings = tomllib.loads(Path(".cargo/config.toml").read_text()).get("env", {})
    defaults = {name: value for name, value in settings.items() if name not in os.environ}
    jobs = []
    for message in map(json.loads, build.stdout.splitlines()):
        if not (message.get("executable") and message["profile"]["test"]):
            continue
        manifest = Path(message["manifest_path"])
        package = tomllib.loads(manifest.read_text())["package"]["name"]
        target = message["target"]
        kind = target["kind"][0]
        name = {"test": target["name"], "bin": f"bin-{target['name']}"}.get(kind, kind)
        environment = defaults | {
            "CARGO_MANIFEST_DIR": str(manifest.parent),
            "CARGO_MANIFEST_PATH": str(manifest),
            "CARGO_PKG_NAME": package,
        }
        jobs.append(Job(f"{package}/{name}", [message["executable"]], manifest.parent, environment))
    return sorted(jobs, key=lambda job: job.name)


def start_lane(jobs: list[Job], logs: Path) -> threading.Thread:
    """Starts a thread that runs the jobs in order."""

    def run() -> None:
        for job in jobs:
            job.run(logs)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return thread


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--logs", type=Path, required=True, help="directory for the complete output")
    parser.add_argument("--skip", action="append", default=[], help="leave out the matching process tests")
    arguments = parser.parse_args()
    arguments.logs.mkdir(parents=True, exist_ok=True)

    jobs = build_executables()
    if unknown := (EXCLUSIVE | COMPUTING | {PROCESS}) - {job.name for job in jobs}:
        sys.exit(f"cargo built no executable for {', '.join(sorted(unknown))}: correct .ci/tests.py")
    jobs.append(Job("doctests", ["cargo", "test", "--locked", "--doc", "--no-fail-fast"], Path(), {}))

    exclusive, process, waiting, computing = [], [], [], []
    for job in jobs:
        if job.name in EXCLUSIVE:
            exclusive.append(job)
        elif job.name == PROCESS:
            job.command += [f"--skip={pattern}" for pattern in arguments.skip]
            process.append(job)
        elif job.name in COMPUTING:
            job.command = ["nice", "-n", "19", *job.command]
            computing.append(job)
        else:
            waiting.append(job)

    print(f"Running {len(jobs)} jobs. Their complete output is in {arguments.logs}.", flush=True)
    background = start_lane(computing, arguments.logs)
    for lane in [start_lane(process, arguments.logs), start_lane(waiting, arguments.logs)]:
        lane.join()
    start_lane(exclusive, arguments.logs).join()
    background.join()
    print("\nThe slowest jobs, and those that failed:")
    for rank, job in enumerate(sorted(jobs, key=lambda job: -job.seconds)):
        if rank < 8 or not job.has_passed:
            print(job.summary())
    sys.exit(0 if all(job.has_passed for job in jobs) else 1)


if __name__ == "__main__":
    main()
