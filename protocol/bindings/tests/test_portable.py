"""What only the portable wheel does. The tests that are marked both_wheels cover the rest."""

import ast
import asyncio
import inspect
import json
import re
import sys
from contextlib import suppress
from pathlib import Path

import pytest
import ringbolt
from conftest import ROOT, Server, in_flavor, run, wait_until
from ringbolt import Client, aio
from ringbolt.messages import Codec

pytestmark = pytest.mark.portable_wheel
PACKAGE = Path(ringbolt.__file__).parent

# Leaves only what Python has on Windows too.
WITHOUT_UNIX = """
import asyncio, os, select, selectors, signal, socket, sys
import concurrent.futures.thread, random

selectors.DefaultSelector = selectors.SelectSelector
for name in "add_reader", "add_writer", "add_signal_handler", "create_unix_connection":
    setattr(asyncio.SelectorEventLoop, name, None)
del os.eventfd, os.fork, os.register_at_fork, os.pipe2, os.getuid, os.uname
del select.epoll, select.poll, signal.SIGHUP, signal.pthread_sigmask
sys.modules.update(dict.fromkeys(["fcntl", "grp", "pwd", "resource", "termios"]))
"""


def test_wheel_has_no_native_code_and_defaults_to_the_nats_port() -> None:
    assert {path.suffix for path in PACKAGE.rglob("*.*")} <= {".py", ".pyc", ".pyi", ".typed"}
    assert inspect.signature(ringbolt.connect).parameters["servers"].default == "127.0.0.1:4222"


def test_every_method_of_the_extension_has_a_counterpart() -> None:
    from ringbolt._portable import Bucket, Client, Job, Message, Task, Tasks, Worker

    stub = {
        node.name: node.body
        for node in ast.parse((PACKAGE / "_native.pyi").read_text()).body
        if isinstance(node, ast.ClassDef)
    }
    for own in Bucket, Client, Job, Message, Task, Tasks, Worker:
        assert {method.name for method in stub[own.__name__]} <= set(dir(own))


@pytest.mark.parametrize("platform", ["darwin", "win32"])
def test_package_uses_only_what_the_platform_has(platform: str, tmp_path: Path) -> None:
    flags = ["--strict", f"--platform={platform}", f"--cache-dir={tmp_path}"]
    assert "Success" in run(sys.executable, "-m", "mypy", *flags, ROOT / "protocol/python/ringbolt")


@pytest.mark.parametrize("flavor", ["aio", "blocking"])
def test_unclosed_worker_runs_without_unix_calls_and_exits_quietly(
    server: Server, flavor: str, capfd: pytest.CaptureFixture[str]
) -> None:
    code = """
async def handle(job):
    await job.write("chunk")
    return "done"

async def main():
    bus = await connect(sys.argv[1])
    await bus.tasks.work("work", handle)
    print(await bus.tasks.call("work"))

run(main())
"""
    program = WITHOUT_UNIX + in_flavor(flavor, code)
    assert run(sys.executable, "-X", "dev", "-c", program, server.address) == "b'done'\n"
    assert not [
        line for line in capfd.readouterr().err.splitlines() if not re.search("Executing|has ended", line)
    ]


def test_calls_that_need_the_extension_say_so(server: Server, client: Client) -> None:
    for call in [
        lambda: client.publish("a", timestamp_ns=1),
        lambda: client.subscribe("a", "workers;ack"),
        lambda: client.subscribe("a", slow_consumer="drop-oldest"),
        lambda: client.streams.create("A"),
        lambda: client.streams.in_domain("hub").publish("a"),
        lambda: client.objects.create("a"),
        lambda: client.transfers.offer("a", "b"),
        lambda: client.request("a", correlated=True),
        lambda: client.statistics,
        lambda: ringbolt.connect(server.unix),
        lambda: ringbolt.connect(server.address, spin=1),
        Codec,
    ]:
        with pytest.raises(ringbolt.UnsupportedError, match="native extension"):
            call()


def test_native_port_gets_a_hint(server: Server) -> None:
    with pytest.raises(ringbolt.ConnectError, match="NATS port"):
        ringbolt.connect(server.ports["native"], connection_timeout=0.2)


def test_arguments_cannot_break_the_protocol(client: Client) -> None:
    for call in [
        lambda: client.tasks.submit("work", headers={"A": "b\r\nTask-Key: c"}),
        lambda: client.tasks.submit("work", headers={" Task-Key": "c"}),
        lambda: client.tasks.submit("work\n"),
        lambda: client.tasks.submit("work", bytes(20_000_000)),
        lambda: client.tasks.schedule("work", name="a", cron="@daily\nA: b"),
        lambda: client.registry.call("a 0\r\n"),
        lambda: client.publish("a b"),
        lambda: client.publish("a", reply="b 0\r\n"),
        lambda: client.publish("a", bytes(20_000_000)),
        lambda: client.subscribe("a.>.b"),
        lambda: client.subscribe("a", "b 1\r\n"),
        lambda: client.kv.create("a").put("a b", ""),
        lambda: client.kv.create("a").watch("a\r\n"),
        lambda: client.registry.get("a b"),
        lambda: client.registry.register("a", inbox="*"),
    ]:
        with pytest.raises(ringbolt.InvalidError):
            call()
    assert client.tasks.list_tasks() == []


@pytest.mark.parametrize("accepted", [[], [{}], [{"ringbolt": "0.6.0"}, {"ringbolt": "0.10.0+demo"}]])
def test_server_that_is_too_old_is_refused(accepted: list[dict[str, str]]) -> None:
    """The first greetings are those of servers that the client accepts, and that then go away."""
    greetings = iter(accepted)
    logins = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        greeting = {"version": "2.12.0", "max_payload": 1024, **next(greetings, {"ringbolt": "0.5.0"})}
        writer.write(f"INFO {json.dumps(greeting)}\r\n".encode())
        with suppress(OSError, asyncio.IncompleteReadError):
            logins.append(await reader.readuntil(b"PING\r\n"))
            writer.write(b"PONG\r\n")
            await reader.readuntil(b"SUB ")
        writer.close()

    async def main() -> None:
        async with await asyncio.start_server(serve, "127.0.0.1", 0) as listener:
            address = "{}:{}".format(*listener.sockets[0].getsockname())
            with pytest.raises(ringbolt.ConnectError, match=r"ringbolt 0\.5\.0; upgrade it to 0\.6\.0"):
                async with await aio.connect(address, retry_on_initial_connect=True) as client:
                    await client.tasks.call("work")
        assert len(logins) == len(accepted)

    asyncio.run(main())


def test_closing_worker_hands_back_the_jobs_that_have_not_started(client: Client) -> None:
    backend = client.tasks._tasks
    worker = backend.worker("work", None, 2, (None,) * 4).wait(60)
    for task in client.tasks.submit("work"), client.tasks.submit("work"):
        wait_until(lambda task=task: task.status().attempt)
    worker.stop_within(60)
    assert worker.next().wait(60) is None


def test_token_file_is_read_again_at_a_reconnect(unstarted: Server, tmp_path: Path) -> None:
    unstarted.start_with_access("token: first")
    (tmp_path / "token").write_bytes("\ufefffirst\r\n".encode())
    with ringbolt.connect(unstarted.address, token_file=tmp_path / "token", request_timeout=60) as client:
        (tmp_path / "token").write_text("second")
        unstarted.kill()
        unstarted.start_with_access("token: second")
        assert client.tasks.list_tasks() == []


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
def test_token_file_may_be_utf16(unstarted: Server, tmp_path: Path, encoding: str) -> None:
    unstarted.start_with_access("token: first")
    file = tmp_path / "token"
    file.write_bytes("\ufefffirst\r\n".encode(encoding))
    with ringbolt.connect(unstarted.address, token_file=file) as client:
        assert client.is_connected
    file.write_bytes(b"Gr\xf6\xdfe")
    with pytest.raises(ringbolt.InvalidError, match="token: save the file as UTF-8"):
        ringbolt.connect(unstarted.address, token_file=file)


def test_forked_child_must_connect_again(server: Server) -> None:
    code = """
import os, sys, ringbolt
inherited = ringbolt.connect(sys.argv[1], max_reconnects=0)
if os.fork() == 0:
    try:
        inherited.tasks.submit("work", id="inherited")
    except RuntimeError:
        ringbolt.connect(sys.argv[1]).tasks.submit("work", id="own")
    sys.exit()
os.wait()
print(*(task.id for task in inherited.tasks.list_tasks()))
"""
    assert run(sys.executable, "-c", code, server.address) == "own\n"
