"""Server processes, each in a network namespace of its own, and the faults that they can suffer."""

import os
import random
import shutil
import signal
import subprocess
from pathlib import Path


def shell(script: str) -> str:
    return subprocess.run(["sh", "-ec", script], check=True, stdout=subprocess.PIPE, text=True).stdout


def host(number: int) -> str:
    return f"192.0.2.{number}"


def build_network() -> None:
    assert not shell("ip -o address"), "the network namespace must be new"
    shell(f"mount -t tmpfs none /run; ip link add hub up type bridge; ip address add {host(99)}/24 dev hub")


def heal_network() -> None:
    shell("ip -all netns exec nft flush chain ip t c")


class Node:
    def __init__(self, program: Path, directory: Path, number: int, count: int) -> None:
        self.program, self.name, self.host = program, f"n{number}", host(number)
        self.folder = directory / self.name
        self.process: subprocess.Popen[bytes] | None = None
        self.folder.mkdir()
        routes = ", ".join(f'"nats://{host(other + 1)}:6222"' for other in range(count))
        # The nodes differ in shard count and backend. Little memory makes checkpoints frequent.
        (self.folder / "nats.conf").write_text(f"""
            server_name: {self.name}
            http: "127.0.0.1:8222"
            jetstream {{ store_dir: store }}
            cluster {{ name: faults, port: 6222, no_advertise: true, routes: [{routes}] }}
            ringbolt {{
                shards: {1 + number % 2}, io: {"epoll" if number == 3 else "auto"}
                wait: efficient, memory_bytes_max: "64MiB"
            }}
        """)
        shell(f"""
            n={self.name}; ip netns add $n
            ip link add $n type veth peer name eth0 netns $n; ip link set $n master hub up
            ip -n $n address add {self.host}/24 dev eth0; ip -n $n link set eth0 up; ip -n $n link set lo up
            ip netns exec $n nft add table ip t
            ip netns exec $n nft 'add chain ip t c {{ type filter hook input priority 0; }}'
        """)

    def run(self, arguments: str) -> "subprocess.Popen[bytes]":
        command = ["ip", "netns", "exec", self.name, str(self.program), *arguments.split()]
        environment = {"PATH": os.environ["PATH"], "RINGBOLT_LOSE_UNSYNCED": "1", "RUST_BACKTRACE": "1"}
        with (self.folder / "log").open("a") as log:
            return subprocess.Popen(command, cwd=self.folder, env=environment, stdout=log, stderr=log)

    def start(self) -> None:
        # The kernel releases the listeners of a ring shortly after its process has gone.
        shell(f"while ip netns exec {self.name} ss -Htln | grep -q .; do sleep 0.02; done")
        self.process = self.run("nats -c nats.conf")

    def signal(self, number: signal.Signals) -> None:
        assert self.process
        self.process.send_signal(number)

    def kill(self) -> None:
        """The next start undoes every write that was not synced."""
        if self.process:
            self.process.kill()
            self.process.wait()
        self.process = None

    def assert_alive(self) -> None:
        assert not self.process or self.process.poll() is None, f"{self.name} exited"

    def log(self) -> str:
        return (self.folder / "log").read_text(errors="replace")

    def drop_packets_from(self, other: "Node") -> None:
        shell(f"ip netns exec {self.name} nft add rule ip t c ip saddr {other.host} drop")

    def wipe(self) -> None:
        shutil.rmtree(self.folder / "store")

    def corrupt(self, dice: random.Random) -> None:
        """Flips bits in the written part of every log and segment."""
        flipped = 0
        for path in sorted((self.folder / "store").rglob("*")):
            if path.suffix in (".wal", ".segment") and path.parent.name != "unsynced":
                data = bytearray(path.read_bytes())
                used = len(data.rstrip(b"\0"))
                for place in dice.sample(range(used), min(used, 200)):
                    data[place] ^= 1 << dice.randrange(8)
                    flipped += 1
                path.write_bytes(data)
        assert flipped, "the store has no data to corrupt"
