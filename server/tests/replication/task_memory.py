"""Runs millions of tasks through one server in a small memory cgroup, kills it, and reads old results.

With --waiting, the tasks get a worker only after the restart. Needs root.
"""

import argparse
import random
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import cgroup
from loopback import HOST, PATIENCE, Node, workspace

PORT = 14222
# The number of requests in flight, and the worker's slots.
WINDOW = 256
# The number of old results that are read, and of tasks that are added after the restart.
SAMPLES = 2000


def task_id(number: int) -> bytes:
    return b"task-%017d" % number


def payload(number: int) -> bytes:
    return b"%0128d" % number


class Client:
    """A caller and an echoing worker on one connection. A client library would be slower than the server."""

    def __init__(self) -> None:
        self.socket = socket.create_connection((HOST, PORT), timeout=PATIENCE)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = b""
        self.output = [b'CONNECT {"verbose":false,"headers":true,"no_responders":true}\r\nSUB in.* 1\r\n']

    def publish(self, subject: bytes, reply: bytes, header: bytes, body: bytes) -> None:
        block = b"NATS/1.0\r\n%b\r\n\r\n" % header
        sizes = (len(block), len(block) + len(body))
        self.output.append(b"HPUB %b %b %d %d\r\n%b%b\r\n" % (subject, reply, *sizes, block, body))

    def exchange(self) -> Iterator[tuple[int, bytes, bytes]]:
        """Sends the output and serves jobs. Yields the number, the headers and the body of each answer."""
        self.socket.sendall(b"".join(self.output))
        self.output.clear()
        received = self.socket.recv(1 << 20)
        assert received, "the server has closed the connection"
        data, start = self.input + received, 0
        while (line_end := data.find(b"\r\n", start)) >= 0:
            words = data[start:line_end].split()
            if words[0] not in (b"MSG", b"HMSG"):
                assert words[0] != b"-ERR", words
                if words[0] == b"PING":
                    self.output.append(b"PONG\r\n")
                start = line_end + 2
                continue
            end = line_end + 2 + int(words[-1])
            if end + 2 > len(data):
                break
            body_start = line_end + 2 + (int(words[-2]) if words[0] == b"HMSG" else 0)
            if words[2] == b"1":
                yield int(words[1][3:]), data[line_end + 2 : body_start], data[body_start:end]
            elif words[3].startswith(b"$"):
                self.publish(words[3], b"confirmed", b"Ringbolt-Ack: result", data[body_start:end])
            start = end + 2
        self.input = data[start:]

    def start_worker(self) -> None:
        self.output.append(b"SUB $TASK.job.echo task-echo;ack;durable;task;slots=%d 2\r\n" % WINDOW)

    def request(self, verb: bytes, number: int) -> None:
        body = b"" if verb == b"wait" else payload(number)
        self.publish(b"$TASKAPI.%b.echo" % verb, b"in.%d" % number, b"Task-Id: " + task_id(number), body)

    def run(self, verb: bytes, numbers: range | list[int], existed: bool = False) -> None:
        """Sends one request per task, and checks the answers."""
        sent = answered = 0
        progressed = time.monotonic()
        while answered < len(numbers):
            while sent < min(answered + WINDOW, len(numbers)):
                self.request(verb, numbers[sent])
                sent += 1
            for number, headers, body in self.exchange():
                if headers[9:12] in (b"409", b"429", b"503"):
                    assert time.monotonic() < progressed + PATIENCE, (number, headers, body)
                    time.sleep(0.001)
                    self.request(verb, number)
                    continue
                assert headers.startswith(b"NATS/1.0\r\n"), (number, headers, body)
                assert verb == b"submit" or body == payload(number), (number, headers, body)
                assert not existed or b"Task-Existed" in headers, (number, headers)
                answered += 1
                progressed = time.monotonic()


def start(node: Node) -> Client:
    node.spawn(
        f"--shards 2 --wait efficient --native off --admin off --streams-directory store --nats {HOST}:{PORT}"
    )
    deadline = time.monotonic() + PATIENCE
    while True:
        assert node.process and node.process.poll() is None, "the server has exited"
        try:
            return Client()
        except ConnectionRefusedError:
            assert time.monotonic() < deadline, "the server does not listen"
            time.sleep(0.02)


def kill(node: Node) -> None:
    """Also waits for the port: the kernel releases the listener of a ring shortly after its process."""
    assert node.process
    node.process.kill()
    node.process.wait()
    for _ in range(10 * PATIENCE):
        try:
            socket.create_server((HOST, PORT)).close()
            return
        except OSError:
            time.sleep(0.1)


@contextmanager
def phase(title: str, group: cgroup.Cgroup) -> Iterator[None]:
    """Prints the time and the memory."""
    started, peak, done = time.monotonic(), 0, threading.Event()

    def watch() -> None:
        nonlocal peak
        while not done.wait(0.02):
            peak = max(peak, group.anonymous_bytes())

    watcher = threading.Thread(target=watch)
    watcher.start()
    try:
        yield
    finally:
        done.set()
        watcher.join()
        last = group.anonymous_bytes()
        memory = f"{last / 2**20:.0f} MiB at the end, {max(peak, last) / 2**20:.0f} MiB at the peak"
        print(f"{title}: {time.monotonic() - started:.1f} s; anonymous memory: {memory}", flush=True)
        assert not group.oom_kills(), "the server was killed for lack of memory"


def run(node: Node, group: cgroup.Cgroup, count: int, waiting: bool) -> None:
    with phase("the first task", group):
        client = start(node)
        client.run(b"submit", [0])
    if not waiting:
        client.start_worker()
    with phase(f"{'submitting' if waiting else 'finishing'} {count} tasks", group):
        client.run(b"submit" if waiting else b"call", range(count))
    kill(node)
    print(f"the store has {sum(file.stat().st_size for file in Path('store').iterdir()) >> 20} MiB")
    with phase("from the restart to the first new result", group):
        client = start(node)
        client.start_worker()
        client.run(b"call", [0 if waiting else count])
    if waiting:
        with phase("finishing the waiting tasks", group):
            client.run(b"wait", range(0, count, WINDOW))
    with phase(f"finishing {SAMPLES} more tasks", group):
        client.run(b"call", range(count, count + SAMPLES))
    old = [0, *random.Random(count).sample(range(count), min(count, SAMPLES))]
    with phase(f"reading {len(old)} old results, and submitting their ids again", group):
        client.run(b"wait", old)
        client.run(b"submit", old, existed=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("server", type=Path, help="ringbolt-server")
    parser.add_argument("--tasks", type=int, default=3_000_000, help="default: 3000000")
    parser.add_argument("--memory", type=int, default=256, help="the limit in MiB; default: 256")
    parser.add_argument("--waiting", action="store_true", help="restart before any task has run")
    parser.add_argument(
        "--directory",
        type=Path,
        help="for the store, on a disk: files in tmpfs count as memory; default: the temporary directory",
    )
    options = parser.parse_args()
    if options.tasks < 1 or options.memory < 1:
        parser.error("--tasks and --memory must be positive")
    server = options.server.resolve(strict=True)
    with ExitStack() as cleanup:
        try:
            group = cleanup.enter_context(cgroup.limited("tasks", options.memory << 20))
        except OSError as error:
            raise SystemExit(f"task-memory: needs root and a memory cgroup: {error}") from error
        node = Node(server, 1, wrapper=group.wrapper)
        with workspace([node], "ringbolt-task-memory-", options.directory):
            run(node, group, options.tasks, options.waiting)
    print("PASS")


if __name__ == "__main__":
    main()
