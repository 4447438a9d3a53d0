"""Clients of all kinds, one after the other: who comes in, and what the others see. Run by main.rs, in a folder with
their certificates: clients.py PORT MONITORING_PORT WEBSOCKET_PORT GREETS, which says whether
INFO comes "at once" or "later"."""

import asyncio
import json
import socket
import ssl
import sys
import urllib.request

import nats

PORT, MONITORING_PORT, WEBSOCKET_PORT, GREETS = sys.argv[1:5]
ADDRESS = ("127.0.0.1", int(PORT))


def context(ca="ca.pem", own=None, version=None):
    made = ssl.create_default_context(cafile=ca)
    if own:
        made.load_cert_chain(f"{own}.pem", f"{own}.key")
    if version:
        made.minimum_version = made.maximum_version = version
    return made


async def connect(tls=None, first=False, url=None, **options):
    """Whether nats-py comes in. What it says of why not is chance: what it writes may meet a closed socket before it
    reads the alert."""

    async def note(_):
        pass

    scheme = "tls" if tls else "nats"
    if tls:
        options |= {"tls": tls, "tls_hostname": options.pop("host", "localhost"), "tls_handshake_first": first}
    try:
        client = await nats.connect(
            url or f"{scheme}://127.0.0.1:{PORT}",
            allow_reconnect=False,
            max_reconnect_attempts=1,
            reconnect_time_wait=0.01,
            connect_timeout=5,
            error_cb=note,
            **options,
        )
        answers = await client.subscribe("ann.x")
        await client.publish("ann.x", b"x" * 100_000)
        await client.flush(2)
        try:
            length = len((await answers.next_msg(1)).data)
        except nats.errors.TimeoutError:
            length = 0
        await client.close()
        return f"{length} bytes in"
    except Exception:
        return "out"


def shown(error):
    if isinstance(error, ssl.SSLError) and error.reason:
        return error.reason
    return "closed"


def info(line):
    """What INFO says of TLS."""
    said = json.loads(line.split(b" ", 1)[1])
    return {key: said.get(key) for key in ("tls_required", "tls_verify", "tls_available", "auth_required")}


def read(stream):
    """What comes until the end, or an error."""
    told = b""
    try:
        while part := stream.recv(65536):
            told += part
    except TimeoutError:
        return told, "open"
    except OSError as error:
        return told, shown(error)
    return told, "closed"


def raw(*parts, seconds=3.5):
    """What a client reads that sends these, without TLS."""
    with socket.create_connection(ADDRESS) as stream:
        stream.settimeout(seconds)
        for part in parts:
            stream.sendall(part)
        told, end = read(stream)
    # When the first PING comes is each server's own.
    lines = [line for line in told.split(b"\r\n") if line != b"PING"]
    shown = [info(line) if line.startswith(b"INFO") else line.decode("latin1") for line in lines]
    return f"{shown} {end}"


def secured(tls, words, greeted=True):
    """What a client reads that does the handshake by itself."""
    with socket.create_connection(ADDRESS) as stream:
        stream.settimeout(3.5)
        told = stream.recv(65536) if greeted else b""
        try:
            with tls.wrap_socket(stream, server_hostname="localhost") as inside:
                about = f"{inside.version()} {inside.cipher()[0]}"
                inside.sendall(words)
                more, end = read(inside)
        except OSError as error:
            return shown(error)
    told += more
    lines = [line.decode("latin1") for line in told.split(b"\r\n") if not line.startswith(b"INFO")]
    return f"{about} {lines} {end}"


def alert(tls, host="localhost"):
    """What a client reads that does the handshake and says nothing."""
    with socket.create_connection(ADDRESS) as stream:
        stream.settimeout(1)
        if GREETS == "at once":
            stream.recv(65536)
        try:
            with tls.wrap_socket(stream, server_hostname=host) as inside:
                return read(inside)[1]
        except OSError as error:
            return shown(error)


def alert_by_websocket(tls):
    """Likewise."""
    with socket.create_connection(("127.0.0.1", int(WEBSOCKET_PORT)), 5) as stream:
        try:
            with tls.wrap_socket(stream, server_hostname="localhost") as inside:
                inside.settimeout(1)
                return read(inside)[1]
        except OSError as error:
            return shown(error)


def watched(path):
    with urllib.request.urlopen(f"https://127.0.0.1:{MONITORING_PORT}{path}", context=context()) as answer:
        return json.load(answer)


async def connections():
    """What monitoring says of a connection."""
    try:
        client = await nats.connect(
            f"tls://127.0.0.1:{PORT}", tls=context(own="ann"), tls_hostname="localhost", allow_reconnect=False
        )
    except Exception as error:
        return shown(error)
    seen = max(watched("/connz?auth=1")["connections"], key=lambda connection: connection["cid"])
    await client.close()
    return {key: value for key, value in seen.items() if key.startswith("tls") or key == "authorized_user"}


async def main():
    kinds = {
        "plain": connect(),
        "secured": connect(context()),
        "with TLS 1.2": connect(context(version=ssl.TLSVersion.TLSv1_2)),
        "that trusts others": connect(context(ca="other-ca.pem")),
        "that looks for another": connect(context(), host="example.org"),
        "ann": connect(context(own="ann")),
        "ann, who says she is bob": connect(context(own="ann"), user="bob", password=""),
        "bob": connect(context(own="bob")),
        "eve, whom nobody knows": connect(context(own="eve")),
        "ann of old": connect(context(own="old")),
        "nobody": connect(context(own="nobody")),
        **{
            f"{own} by WebSocket": connect(context(own=own), url=f"wss://127.0.0.1:{WEBSOCKET_PORT}")
            for own in (None, "ann", "eve", "old")
        },
    }
    if GREETS == "later":
        # Otherwise it is chance whether INFO is there before the handshake.
        kinds["secured from the start"] = connect(context(), first=True)
    for name, kind in kinds.items():
        print(f"{name}: {await kind}", flush=True)
    contexts = {
        "no certificate": context(),
        "no certificate, TLS 1.2": context(version=ssl.TLSVersion.TLSv1_2),
        "no trust": context(ca="other-ca.pem"),
        **{own: context(own=own) for own in ("ann", "bob", "eve", "old", "nobody")},
    }
    for way in (alert, alert_by_websocket):
        alerts = await asyncio.gather(*(asyncio.to_thread(way, tls) for tls in contexts.values()))
        for name, told in zip(contexts, alerts):
            print(f"{way.__name__} for {name}: {told}", flush=True)
    print("alert for another host:", alert(context(), "example.org"))
    hello = ssl.MemoryBIO()
    inside = context().wrap_bio(ssl.MemoryBIO(), hello, server_hostname="localhost")
    try:
        inside.do_handshake()
    except ssl.SSLWantReadError:
        pass
    print("silent:", raw())
    print("plain words:", raw(b"CONNECT {}\r\nPING\r\n"))
    print("words before the handshake:", raw(b"CONNECT {}\r\n" + hello.read()))
    words = b'CONNECT {"verbose":false}\r\nPING\r\nFOO\r\n'
    print("words inside:", secured(context(own="ann"), words))
    server = watched("/varz")
    shown_keys = ("tls_required", "tls_verify", "tls_cert_not_after")
    print("server:", {key: server.get(key) for key in shown_keys}, float(server["tls_timeout"]))
    print("connection:", await connections())


asyncio.run(main())
