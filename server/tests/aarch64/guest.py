"""The checks inside the machine that `run` starts."""

import json
import os
import platform
import shlex
import socket
import subprocess
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path

import ringbolt

PATIENCE = 300


def run(command):
    done = subprocess.run(shlex.split(command), capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command}: status {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stdout


@contextmanager
def killed_afterwards(command):
    with subprocess.Popen(shlex.split(command)) as process:
        try:
            yield process
        finally:
            process.kill()


@contextmanager
def server(flags):
    Path("ports").unlink(missing_ok=True)
    common = "--shards 2 --wait efficient --log error --ports-file ports --streams-directory store"
    with killed_afterwards(f"ringbolt-server {common} {flags}") as process:
        while not Path("ports").exists():
            assert process.poll() is None, "the server did not start"
            time.sleep(0.2)
        yield


def tasks_outlast_a_kill(io):
    command = f"ringbolt --timeout {PATIENCE}s task"
    with server(f"--io {io}"):
        run(f"{command} submit shout ahoy --id kept")
    with server(f"--io {io}"), killed_afterwards(f"{command} work shout --command 'tr a-z A-Z'"):
        assert run(f"{command} result kept").strip() == "AHOY"
        with ringbolt.connect("127.0.0.1:7700") as bus:
            assert bus.tasks.submit("shout", {"a": "b"}).result_json() == {"A": "B"}


def load_generator_passes(arguments):
    report = run(f"ringbolt-loadgen {arguments}")
    assert "PASS" in report, report


def contains(actual, recorded):
    """Later versions may add fields to an object."""
    if isinstance(actual, dict) and isinstance(recorded, dict):
        return all(contains(actual.get(key), value) for key, value in recorded.items())
    if isinstance(actual, list) and isinstance(recorded, list):
        return len(actual) == len(recorded) and all(map(contains, actual, recorded))
    return actual == recorded


def assert_answers(user, records):
    with socket.create_connection(("127.0.0.1", 4222), PATIENCE) as client, client.makefile("rb") as lines:
        login = json.dumps({"user": user, "pass": user, "verbose": False})
        client.sendall(f"CONNECT {login}\r\nSUB answer 1\r\n".encode())
        for record in records:
            body = "" if record["request"] is None else json.dumps(record["request"])
            client.sendall(f"PUB $JS.API.{record['call']} answer {len(body)}\r\n{body}\r\n".encode())
            while not (line := lines.readline()).startswith(b"MSG "):
                assert line.startswith((b"INFO", b"PING")), line
                client.sendall(b"PONG\r\n")
            answer = json.loads(lines.read(int(line.split()[-1]) + 2))
            assert contains(answer, record["answer"]), (answer, record)


def store_from_x86_64_gives_the_recorded_answers(archive):
    run(f"busybox tar -xzf {archive}")
    run("ringbolt-server streams check store")
    records = [json.loads(line) for line in Path("answers.jsonl").read_text().splitlines()]
    assert len(records) > 400
    with server("--io uring --access-file access.conf"):
        for user in sorted({record["user"] for record in records}):
            assert_answers(user, [record for record in records if record["user"] == user])


def check(function, argument):
    started = time.monotonic()
    with tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)
        function(argument)
    print(f"ok, {time.monotonic() - started:.0f} s: {function.__name__} {argument}")


def main():
    print(platform.machine(), platform.release())
    stores = sorted(Path("/fixtures").glob("*/*"))
    assert platform.machine() == "aarch64" and stores
    for io in ["uring", "epoll"]:
        check(tasks_outlast_a_kill, io)
    for archive in stores:
        check(store_from_x86_64_gives_the_recorded_answers, archive)
    # A closed loop and a count make the load independent of the emulator's speed.
    load = "--closed --window 8 --count 1000 --warm-up 0s --duration 10m --payload 64..4096"
    for workload in [
        "--io uring --workload fanout --subscribers 6",
        "--io epoll --workload fanout --subscribers 6 --dialect nats",
        "--io uring --workload request --dialect nats --tls",
        "--io uring --workload queue --group 'workers;ack'",
        "--io uring --shm",
    ]:
        check(load_generator_passes, f"{workload} {load} --server-cores 0,1")
    check(load_generator_passes, "streams stream-publish --window 8 --crash-after 3s --rounds 2")
    print("all checks passed")


main()
