"""Checks that `ringbolt migrate` does not reconnect to an address that its source has named before TLS.

Usage: migrating_tls.py RINGBOLT_SERVER RINGBOLT TARGET_ADDRESS
"""

import json
import select
import socket
import ssl
import subprocess
import sys

SERVER, PROGRAM, TARGET = sys.argv[1:]


def address_of(listener: socket.socket) -> str:
    return f"127.0.0.1:{listener.getsockname()[1]}"


def accept_login(source: socket.socket, named: str) -> None:
    """Closes the connection at the first request."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain("certs/server.pem", "certs/server-key.pem")
    greeting = {"tls_required": True, "max_payload": 1 << 20, "version": "2.12.0", "connect_urls": [named]}
    source.settimeout(60)
    plain, _ = source.accept()
    plain.sendall(f"INFO {json.dumps(greeting)}\r\n".encode())
    with context.wrap_socket(plain, server_side=True) as secure, secure.makefile("rb") as lines:
        for line in lines:
            if line == b"PING\r\n":
                secure.sendall(b"PONG\r\n")
            elif line.startswith(b"PUB"):
                return


subprocess.run([SERVER, "dev-certs", "certs"], check=True)
with socket.create_server(("127.0.0.1", 0)) as source, socket.create_server(("127.0.0.1", 0)) as named:
    command = [PROGRAM, "migrate", "--timeout=60s", f"tls://a:b@{address_of(source)}", TARGET]
    with subprocess.Popen(command, env={"SSL_CERT_FILE": "certs/ca.pem"}) as migration:
        try:
            accept_login(source, address_of(named))
            for _ in range(4):
                dialed, _, _ = select.select([source, named], [], [], 60)
                assert dialed == [source], dialed
                source.accept()[0].close()
        finally:
            migration.kill()
