"""Checks that a server built with the `fips` feature serves TLS, and only with approved cipher suites."""

import json
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from pathlib import Path


def await_address(server: subprocess.Popen[bytes], ports: Path) -> tuple[str, int]:
    deadline = time.monotonic() + 60
    while not (ports.exists() and "}" in ports.read_text()):
        assert server.poll() is None and time.monotonic() < deadline, "the server did not start"
        time.sleep(0.05)
    host, port = json.loads(ports.read_text())["nats"].split(":")
    return host, int(port)


def accepts(address: tuple[str, int], authority: Path, suite: str | None) -> bool:
    """Whether a handshake succeeds with this TLS 1.2 suite, or with the client's defaults."""
    context = ssl.create_default_context(cafile=authority)
    if suite:
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        context.set_ciphers(suite)
    try:
        with socket.create_connection(address, timeout=30) as connection:
            with connection.makefile("rb") as reader:
                assert reader.readline().startswith(b"INFO ")
            context.wrap_socket(connection, server_hostname="localhost").close()
    except (ssl.SSLError, ConnectionError) as error:
        print(f"{suite or 'default suites'}: refused ({error})")
        return False
    print(f"{suite or 'default suites'}: accepted")
    return True


def check(program: Path, directory: Path) -> None:
    subprocess.run([program, "dev-certs", "certs"], cwd=directory, check=True, stdout=subprocess.DEVNULL)
    flags = [f"--{name}=127.0.0.1:0" for name in ("native", "nats", "admin")]
    flags += ["--tls-cert-file=certs/server.pem", "--tls-key-file=certs/server-key.pem"]
    flags += ["--shards=1", "--wait=efficient", "--log=error", "--ports-file=ports"]
    with subprocess.Popen([program, *flags], cwd=directory) as server:
        try:
            address = await_address(server, directory / "ports")
            authority = directory / "certs/ca.pem"
            assert accepts(address, authority, None)
            assert accepts(address, authority, "ECDHE-ECDSA-AES128-GCM-SHA256")
            assert not accepts(address, authority, "ECDHE-ECDSA-CHACHA20-POLY1305")
        finally:
            server.kill()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        check(Path(sys.argv[1]).resolve(), Path(scratch))
