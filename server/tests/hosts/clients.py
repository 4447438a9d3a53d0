"""Opens and closes connections beside one that stays, and compares the kernel's counts before and after.

usage: clients.py CGROUP KIND COUNT

A guest has only the standard library, so each client speaks just enough of its protocol to be admitted.
"""

import base64
import functools
import itertools
import json
import socket
import ssl
import struct
import sys
import time
from pathlib import Path

PATIENCE = 120
LOGIN = b'CONNECT {"verbose":false}\r\nPING\r\n'
numbers = itertools.count()


def dial(port):
    connection = socket.socket()
    connection.settimeout(PATIENCE)
    connection.connect(("127.0.0.1", port))
    return connection


def read_until(connection, end):
    received = b""
    while end not in received:
        more = connection.recv(4096)
        assert more, f"the server closed the connection after {received!r}"
        received += more
    return connection


def ask(connection, request, answer):
    connection.sendall(request)
    return read_until(connection, answer)


def nats():
    return ask(dial(4222), LOGIN, b"PONG")


@functools.cache
def authority():
    return ssl.create_default_context(cafile="/data/certs/ca.pem")


def tls():
    greeted = read_until(dial(4222), b"\r\n")
    return ask(authority().wrap_socket(greeted, server_hostname="localhost"), LOGIN, b"PONG")


def websocket():
    key = base64.b64encode(bytes(16)).decode()
    upgrade = (
        "GET / HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
        f"Sec-WebSocket-Key: {key}\r\nSec-WebSocket-Version: 13\r\n\r\n"
    )
    connection = ask(dial(8080), upgrade.encode(), b"INFO")
    return ask(connection, bytes([0x82, 0x80 | len(LOGIN)]) + bytes(4) + LOGIN, b"PONG")


def mqtt():
    name = b"device-%d" % next(numbers)
    body = b"\0\4MQTT\4\2\0\0" + struct.pack(">H", len(name)) + name
    return ask(dial(1883), bytes([0x10, len(body)]) + body, b"\x20\2\0\0")


def unix():
    connection = socket.socket(socket.AF_UNIX)
    connection.settimeout(PATIENCE)
    connection.connect("/tmp/bus.sock")
    return connection


def link(port, **fields):
    name = f"peer-{next(numbers)}"
    login = json.dumps({"verbose": False, "name": name, **fields})
    return ask(read_until(dial(port), b"\r\n"), f"CONNECT {login}\r\nPING\r\n".encode(), b"PONG")


def leaf():
    return link(7422)


def route():
    return link(6222, cluster="here")


@functools.cache
def hub():
    listener = socket.create_server(("127.0.0.1", 7423))
    listener.settimeout(PATIENCE)
    return listener


def dialled():
    return hub().accept()[0]


def kernel_counts(group):
    memory = dict(line.split() for line in (group / "memory.stat").read_text().splitlines())
    return {
        "sockets": int(Path("/proc/net/sockstat").read_text().split()[2]),
        "files": int(Path("/proc/sys/fs/file-nr").read_text().split()[0]),
        "KiB": int(memory["kernel"]) >> 10,
    }


def come_and_go(group, kind, count):
    """Every third client leaves with a reset, and the others close in order."""
    group, connect, count = Path(group), globals()[kind], int(count)
    staying = tls() if kind == "tls" else nats()
    connect().close()
    before = kernel_counts(group)
    for number in range(count):
        with connect() as connection:
            if number % 3 == 0:
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        if number % 20 == 0:
            # The answer to a ping of the server comes first.
            ask(staying, b"PONG\r\nPING\r\n", b"PONG")
    # The kernel adds up its count of files in batches of 32 per CPU.
    allowed = {"sockets": min(50, count // 4), "files": 100, "KiB": 4096}
    deadline = time.monotonic() + 30
    while True:
        after = kernel_counts(group)
        is_freed = all(after[name] - before[name] <= allowed[name] for name in allowed)
        if is_freed or time.monotonic() > deadline:
            break
        time.sleep(0.2)
    print(f"{count} connections of the kind {kind}: the kernel had {before}, and has {after}")
    ask(staying, b"PING\r\n", b"PONG")
    assert is_freed


if __name__ == "__main__":
    come_and_go(*sys.argv[1:])
