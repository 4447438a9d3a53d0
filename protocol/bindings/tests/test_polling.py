"""Counts the system calls of clients that poll shared memory."""

import re
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import pytest
from conftest import PROGRAM, Server, wait_until
from test_c import SOURCES, build

REQUESTS = 100
# A polling client checks its socket ten times per second. On a busy host it may also have to wake a stalled
# server, or wait for the lock of a preempted thread.
TIMED_CALLS = ["recvfrom", "sendto", "futex"]
TIMED_CALLS_PER_SECOND_MAX = 30

# It takes the arguments of polling.c.
PYTHON_CLIENT = """
import sys, ringbolt

role, address, count = sys.argv[1:]
with ringbolt.connect(address, spin=60) as client:
    requests = None if role == "call" else client.subscribe("echo")
    print("ready", flush=True)
    for _ in range(int(count)):
        if role == "call":
            client.request("echo", b"ping", timeout=60)
        elif role == "serve":
            client.publish(requests.next(timeout=60).reply, b"pong")
        else:
            client.publish("echo", b"ping")
            requests.next(timeout=60)
    print("done", flush=True)
"""


@pytest.fixture
def address(unstarted: Server) -> str:
    """A server that polls too, because a client wakes a sleeping one through its socket."""
    flags = [f"--{name}=127.0.0.1:0" for name in ("native", "nats", "admin")]
    flags += ["--shards=1", "--wait=latency", "--log=error", "--native-unix=socket", "--ports-file=ports"]
    unstarted.process = subprocess.Popen([PROGRAM, *flags], cwd=unstarted.directory)
    wait_until((unstarted.directory / "ports").exists)
    return f"shm://{unstarted.directory}/socket"


def count_calls(trace: Path) -> tuple[Counter[str], float]:
    """Returns the system calls between the program's two lines of output, and the seconds between them."""
    calls = re.findall(r"^(\d+) +([\d.]+) (\w+)\((.*)", trace.read_text(), re.MULTILINE)
    first, last = (index for index, call in enumerate(calls) if re.match(r'1, "[a-z]', call[3]))
    caller, start, *_ = calls[first]
    # Python's background thread sleeps in a futex for a millisecond at a time, whatever the traffic.
    names = [name for thread, _, name, _ in calls[first + 1 : last] if thread == caller or name != "futex"]
    return Counter(names), float(calls[last][1]) - float(start)


@pytest.mark.parametrize("roles", [["both"], ["serve", "call"]], ids=["one thread", "two processes"])
@pytest.mark.parametrize("language", ["c", "python"])
def test_polling_makes_no_system_call_per_message(
    address: str, tmp_path: Path, language: str, roles: list[str]
) -> None:
    program: list[str | Path] = [sys.executable, "-c", PYTHON_CLIENT]
    if language == "c":
        program = [build(SOURCES / "tests/polling.c", tmp_path)]
    processes = []
    with ExitStack() as stack:
        for role in roles:
            command = ["strace", "-f", "-ttt", "-o", tmp_path / role, *program, role, address, str(REQUESTS)]
            process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE))
            assert process.stdout and process.stdout.readline()
            processes.append(process)
        assert not any(process.wait() for process in processes)
    for role in roles:
        calls, seconds = count_calls(tmp_path / role)
        print(f"{role}: {dict(calls)} in {seconds:.2f} s")
        timed = sum(calls[name] for name in TIMED_CALLS)
        assert calls.total() - timed < REQUESTS / 10
        assert timed < REQUESTS / 2 + TIMED_CALLS_PER_SECOND_MAX * seconds
