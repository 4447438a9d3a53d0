"""Runs the programs under the rules of the packaged unit and of seccomp.json, without systemd.

Usage, in an empty directory with the programs on the PATH: service.py unit-filter|profile|late-address
"""

import ctypes
import errno
import json
import os
import re
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
UNIT = (ROOT / "deploy/ringbolt-server.service").read_text()
LIBSECCOMP = ctypes.CDLL("libseccomp.so.2")


def settings(key: str) -> list[str]:
    return re.findall(rf"^{key}=(.*)", UNIT, re.MULTILINE)


def is_system_call(name: str) -> bool:
    return LIBSECCOMP.seccomp_syscall_resolve_name(name.encode()) >= 0


def expand(names: list[str]) -> set[str]:
    """Replaces systemd's groups with their system calls."""
    calls = {name for name in names if is_system_call(name)}
    if groups := [name for name in names if name.startswith("@")]:
        listing = subprocess.check_output(["systemd-analyze", "syscall-filter", *groups], text=True)
        calls |= expand(re.findall(r"^ +([^#\s]+)$", listing, re.MULTILINE))
    return calls


def profile_of_unit() -> dict[str, Any]:
    allowed: set[str] = set()
    for line in settings("SystemCallFilter"):
        calls = expand(line.removeprefix("~").split())
        allowed = allowed - calls if line.startswith("~") else allowed | calls
    rules: list[dict[str, Any]] = [{"names": sorted(allowed - {"socket"})}]
    for family in settings("RestrictAddressFamilies")[0].split():
        is_family = {"index": 0, "value": getattr(socket, family), "op": "SCMP_CMP_EQ"}
        rules.append({"names": ["socket"], "args": [is_family]})
    rules = [{"action": "SCMP_ACT_ALLOW", **rule} for rule in rules]
    return {"defaultAction": "SCMP_ACT_ERRNO", "defaultErrnoRet": errno.ENOSYS, "syscalls": rules}


def calls_in_source() -> set[str]:
    """A run cannot reach those that need reserved huge pages or several NUMA nodes."""
    folders = ["server/src", "server/ring/src", "protocol/shm/src"]
    text = "".join(file.read_text() for folder in folders for file in (ROOT / folder).rglob("*.rs"))
    names = re.findall(r"libc::SYS_(\w+)", text) + re.findall(r"libc::(\w+)\(", text)
    # The function eventfd makes the call eventfd2.
    return set(filter(is_system_call, names)) - {"eventfd"}


def run_job_under(profile: dict[str, Any]) -> None:
    Path("profile.json").write_text(json.dumps(profile))
    # The server watches a store on XFS, so every file system reports that type.
    strace = ["strace", "-fZo", "failed", "-e", f"inject=fstatfs:poke_exit=@arg2={b'BSFX'.hex()}"]
    confine = [sys.executable, ROOT / "deploy/with_seccomp.py", "profile.json"]
    # Neither filter allows syslog, so dmesg shows that the filter is active and that strace reports it.
    job = ["sh", "-c", 'dmesg --syslog >/dev/null 2>&1; exec "$0"', HERE / "job"]
    status = subprocess.call([*strace, *confine, *job])
    failed = re.findall(r"^\d+ +(?:<\.\.\. )?(\w+).* = -1 ENOSYS ", Path("failed").read_text(), re.MULTILINE)
    allowed = {name for rule in profile["syscalls"] if "args" not in rule for name in rule["names"]}
    # Filters cannot read the flags of clone3, and libc then uses clone.
    refused = (set(failed) | calls_in_source()) - allowed - {"clone3"}
    assert refused == {"syslog"}, f"the filter refuses {sorted(refused)}"
    assert status == 0, "the job failed"


def start_with_late_address() -> None:
    """Restarts as systemd does, on a clock that counts only its pauses. Needs a new network namespace."""
    assert not subprocess.check_output(["ip", "-o", "address"]), "the network namespace must be new"
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    os.environ |= {"RINGBOLT_NATS": "192.0.2.1:4222", "RINGBOLT_OPEN": "yes", "RINGBOLT_SHARDS": "1"}
    assert settings("Restart") in (["on-failure"], ["always"])
    pause, interval, burst = (
        float([default, *settings(key)][-1])
        for key, default in [("RestartSec", 0.1), ("StartLimitIntervalSec", 10), ("StartLimitBurst", 5)]
    )
    [check], starts = settings("ExecStartPre"), [0.0]
    while subprocess.call(check.split()) != 0:
        assert starts[-1] < 20, "the check fails although the host has the address"
        starts.append(now := starts[-1] + pause)
        assert sum(now - start < interval for start in starts) <= burst, f"systemd gives up after {now} s"
        if now >= 20:
            subprocess.run(["ip", "address", "add", "192.0.2.1/32", "dev", "lo"], check=True)
    assert starts[-1] >= 20, "the check passes without the address"


match sys.argv[1]:
    case "unit-filter":
        run_job_under(profile_of_unit())
    case "profile":
        run_job_under(json.loads((ROOT / "deploy/seccomp.json").read_text()))
    case "late-address":
        start_with_late_address()
    case other:
        sys.exit(f"unknown scenario {other}")
