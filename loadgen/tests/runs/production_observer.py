"""Runs the production row on one system, and checks its configuration and traffic as another client."""

import json
import os
import re
import socket
import ssl
import subprocess
import sys
import time
from itertools import pairwise
from pathlib import Path

LOADGEN, SYSTEM, WRAPPER = sys.argv[1:]
CONFIG = (Path(__file__).parents[2] / "workloads/production.conf").read_text()


def find_server():
    """Returns a connection to the started server, the text of its nats.conf, and its certificate."""
    arguments = Path(f"{WRAPPER}.arguments").read_text().splitlines()
    value = dict(pairwise(arguments))
    config = Path(value["-c"]).read_text()
    if SYSTEM == "ringbolt":
        address = json.loads(Path(value["--ports-file"]).read_text())["nats"]
        certificate = value["--tls-cert-file"]
    else:
        address, certificate = re.findall(r'(?:listen|cert_file): "(.+?)"', config)
    return socket.create_connection(("127.0.0.1", int(address.split(":")[1])), 60), config, certificate


def log_in(user, operations):
    deadline = time.monotonic() + 60
    while True:
        try:
            plain, config, certificate = find_server()
            break
        except (OSError, KeyError):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.05)
    assert config.endswith(CONFIG), config
    assert b'"tls_required":true' in plain.makefile("rb", 0).readline()
    secure = ssl.create_default_context(cafile=certificate).wrap_socket(plain, server_hostname="localhost")
    login = json.dumps({"user": user, "pass": "benchmark", "headers": True, "verbose": False})
    secure.sendall(f"CONNECT {login}\r\n{operations}".encode())
    return secure.makefile("rb")


def next_line(reader):
    while (line := reader.readline()).startswith((b"PING", b"INFO")):
        pass
    return line.decode()


def sample(user, pattern, count):
    """The subject, headers and payload size of the next messages."""
    reader = log_in(user, f"SUB {pattern} 1\r\nUNSUB 1 {count}\r\n")
    for _ in range(count):
        line = next_line(reader)
        assert line.startswith("HMSG "), line
        _, subject, _, header_bytes, total_bytes = line.split()
        headers = reader.read(int(total_bytes) + 2)[: int(header_bytes)]
        yield subject, headers.decode(), int(total_bytes) - int(header_bytes)


def check():
    subjects, headers, sizes = zip(*sample("agent", "rb.>", 3000))
    assert set(sizes) == {200, 2048, 16384, 65536}, set(sizes)
    assert len(set(subjects)) > 100, set(subjects)
    assert {subject.split(".")[2] for subject in subjects} == {"m", "current", "shared"}
    assert len(set(headers)) == len(headers), "each message has its own trace"
    for block in headers:
        assert re.fullmatch(r"NATS/1.0\r\ntraceparent: 00-[0-9a-f]{32}-[0-9a-f]{16}-01\r\n\r\n", block), block
    assert len(list(sample("partner", "rb.*.shared", 10))) == 10
    for user, operation in [("agent", "PUB rb.1.admin 0\r\n\r\n"), ("partner", "SUB rb.0.m 1\r\n")]:
        assert "Permissions Violation" in next_line(log_in(user, operation))


command = [LOADGEN, "peers", "--rows=production", "--duration=5m", "--system", SYSTEM, "--nats-server", WRAPPER]
with subprocess.Popen(command, env=os.environ | {"RINGBOLT_SERVER": WRAPPER}) as generator:
    try:
        check()
    finally:
        generator.terminate()
