#!/usr/bin/env python3
"""Run a command under a container seccomp profile, without a container engine.

Usage: with_seccomp.py PROFILE COMMAND [ARGUMENT...]

Supports the subset of the profile format that seccomp.json uses.
"""

import ctypes
import json
import os
import sys
from pathlib import Path

ACTIONS = {"SCMP_ACT_ALLOW": 0x7FFF0000, "SCMP_ACT_ERRNO": 0x00050000}
OPERATORS = {"SCMP_CMP_EQ": 4, "SCMP_CMP_MASKED_EQ": 7}


class Comparison(ctypes.Structure):
    """libseccomp's struct scmp_arg_cmp."""

    _fields_ = (
        ("index", ctypes.c_uint),
        ("operator", ctypes.c_int),
        ("first", ctypes.c_uint64),
        ("second", ctypes.c_uint64),
    )


def check(status: int, operation: str) -> None:
    if status < 0:
        sys.exit(f"with_seccomp: cannot {operation}: {os.strerror(-status)}")


def load(path: Path) -> None:
    profile = json.loads(path.read_bytes())
    library = ctypes.CDLL("libseccomp.so.2")
    library.seccomp_init.restype = ctypes.c_void_p
    default = ACTIONS[profile["defaultAction"]] | profile["defaultErrnoRet"]
    context = ctypes.c_void_p(library.seccomp_init(default))
    for rule in profile["syscalls"]:
        action = ACTIONS[rule["action"]]
        comparisons = [
            Comparison(arg["index"], OPERATORS[arg["op"]], arg["value"], arg.get("valueTwo", 0))
            for arg in rule.get("args", [])
        ]
        array = (Comparison * len(comparisons))(*comparisons)
        for name in rule["names"]:
            number = library.seccomp_syscall_resolve_name(name.encode())
            if number == -1:
                sys.exit(f"with_seccomp: {path}: unknown system call {name}")
            status = library.seccomp_rule_add_array(context, action, number, len(array), array)
            check(status, f"add the rule for {name}")
    check(library.seccomp_load(context), "load the filter")


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    load(Path(sys.argv[1]))
    os.execvp(sys.argv[2], sys.argv[2:])
