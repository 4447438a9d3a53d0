"""Gives the node n3 a link and a disk of its own, and impairs them. Needs root."""

import subprocess
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace
from pathlib import Path

from cluster import Cluster, Site

FOLLOWER = "n3"
NEAR, FAR = "192.0.2.1", "192.0.2.3"
# The image is sparse.
DISK_BYTES = 16 << 30
# The command that gives a process the namespaces which `build_network` requires.
UNSHARE = ["unshare", "--net", "--mount"]


def shell(script: str, *arguments: Path) -> str:
    run = subprocess.run(["sh", "-ec", script, "sh", *arguments], capture_output=True, text=True, check=False)
    if run.returncode:
        raise ValueError(f"cannot set up a link or disk: {run.stderr.strip()}")
    return run.stdout


def build_network() -> None:
    if shell("ip -o address"):
        raise ValueError("the network namespace must be new")
    shell(f"""
        mount -t tmpfs none /run; ip netns add {FOLLOWER}
        ip link add near type veth peer name far netns {FOLLOWER}
        ip address add {NEAR}/24 dev near; ip link set near up; ip link set lo up
        ip -n {FOLLOWER} address add {FAR}/24 dev far
        ip -n {FOLLOWER} link set far up; ip -n {FOLLOWER} link set lo up
    """)


@contextmanager
def sites(fault: str, disk: Path) -> Iterator[list[Site]]:
    """Mounts a new file system at `disk` if the fault needs one. A loop device would slow the other runs."""
    follower = Site(FAR, ["ip", "netns", "exec", FOLLOWER])
    if fault not in ("full", "stalled"):
        yield [Site(NEAR), Site(NEAR), follower]
        return
    disk.mkdir()
    # The loop device keeps the deleted image until the last process leaves the file system.
    script = f"""
        truncate -s {DISK_BYTES} "$1.img"; trap 'rm "$1.img"' EXIT
        mkfs.ext4 -q -m 0 -T largefile -E lazy_itable_init,lazy_journal_init "$1.img"
        mount -o loop,noinit_itable "$1.img" "$1"
    """
    shell(script, disk)
    try:
        yield [Site(NEAR), Site(NEAR), replace(follower, disk=disk)]
    finally:
        shell('umount --lazy "$1"; rmdir "$1"', disk)


@contextmanager
def healthy(_: Cluster) -> Iterator[None]:
    yield


@contextmanager
def slow(_: Cluster) -> Iterator[None]:
    """Limits the link to 0.5 MB/s in each direction."""
    limit = "root tbf rate 4mbit burst 64kb latency 100ms"
    shell(f"tc qdisc add dev near {limit}; tc -n {FOLLOWER} qdisc add dev far {limit}")
    try:
        yield
    finally:
        shell(f"tc qdisc del dev near root; tc -n {FOLLOWER} qdisc del dev far root")


@contextmanager
def full(cluster: Cluster) -> Iterator[None]:
    """ext4 keeps the blocks of an allocation that it cannot complete."""
    disk = cluster.store(FOLLOWER).parent
    script = f'fallocate -l {DISK_BYTES} "$1/filler" || true; stat --file-system --format %a "$1"'
    if (blocks := int(shell(script, disk))) > 256:
        raise ValueError(f"{disk} still has {blocks} free blocks")
    yield


@contextmanager
def stalled(cluster: Cluster) -> Iterator[None]:
    """A process that writes to a frozen file system cannot be killed, so the shell thaws it in any case."""
    script = 'fsfreeze --freeze "$0"; trap \'fsfreeze --unfreeze "$0"\' EXIT; trap "" PIPE; echo; cat'
    command = ["sh", "-ec", script, str(cluster.store(FOLLOWER).parent)]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True
    ) as sh:
        if not (sh.stdout and sh.stdout.readline()):
            raise ValueError("cannot freeze the follower's file system")
        yield


@contextmanager
def dead(cluster: Cluster) -> Iterator[None]:
    cluster.kill(FOLLOWER)
    yield


FAULTS: dict[str, Callable[[Cluster], AbstractContextManager[None]]] = {
    fault.__name__: fault for fault in (healthy, slow, full, stalled, dead)
}
