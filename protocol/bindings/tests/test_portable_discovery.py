"""Which addresses of other nodes the portable wheel uses with TLS."""

import asyncio
import json
import socket
import ssl
from contextlib import suppress
from pathlib import Path

import pytest
import ringbolt
from conftest import PROGRAM, Server, run, temporary_server, wait_until
from ringbolt import aio

pytestmark = pytest.mark.portable_wheel


def info(**fields: object) -> bytes:
    return f"INFO {json.dumps(fields)}\r\n".encode()


@pytest.mark.parametrize("offer", ["tls_required", "tls_available"])
def test_address_in_the_unencrypted_greeting_gets_no_login(tmp_path: Path, offer: str) -> None:
    run(PROGRAM, "dev-certs", tmp_path / "certs")
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(tmp_path / "certs/server.pem", tmp_path / "certs/server-key.pem")
    addresses: dict[str, str] = {}
    dialed: list[str] = []
    has_connected = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Accepts the first login, and closes every connection."""
        is_first = not dialed
        dialed.append("{}:{}".format(*writer.get_extra_info("sockname")))
        if is_first:
            writer.write(info(connect_urls=[addresses["named"]], **{offer: True}))
            await writer.start_tls(context)
            await reader.readuntil(b"PING\r\n")
            writer.write(b"PONG\r\n")
            await has_connected.wait()
        writer.transport.abort()

    async def main() -> None:
        given, named = [await asyncio.start_server(serve, "127.0.0.1", 0) for _ in range(2)]
        for name, listener in ("given", given), ("named", named):
            addresses[name] = "{}:{}".format(*listener.sockets[0].getsockname())
        options = {"tls_ca_file": tmp_path / "certs/ca.pem", "connection_timeout": 60, "max_reconnects": 4}
        async with given, named, await aio.connect(f"tls://a:b@{addresses['given']}", **options):
            has_connected.set()
            while len(dialed) < 5:
                await asyncio.sleep(0.01)
        assert set(dialed) == {addresses["given"]}

    asyncio.run(main())


def test_client_moves_to_a_node_that_the_server_has_named_over_tls(unstarted: Server, tmp_path: Path) -> None:
    certs = tmp_path / "certs"
    run(PROGRAM, "dev-certs", certs)
    flags = [f"--tls-cert-file={certs}/server.pem", f"--tls-key-file={certs}/server-key.pem"]
    flags += ["--cluster=127.0.0.1:0", "--cluster-name=test", "--tls-cluster=off"]

    def is_advertised(address: str) -> bool:
        with (
            socket.create_connection(unstarted.reservation.getsockname()) as probe,
            probe.makefile() as lines,
        ):
            return address in lines.readline()

    with temporary_server() as second:
        unstarted.start("--name=first", *flags)
        second.start("--name=second", f"--cluster-routes={unstarted.ports['cluster']}", *flags)
        wait_until(lambda: is_advertised(second.nats))
        with ringbolt.connect(
            f"tls://{unstarted.nats}", tls_ca_file=certs / "ca.pem", request_timeout=20
        ) as client:
            client.request("$REG.find", "{}")
            unstarted.kill()
            with suppress(ringbolt.UncertainError):
                client.request("$REG.find", "{}")
            client.request("$REG.find", "{}")
