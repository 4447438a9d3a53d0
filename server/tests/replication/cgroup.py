"""A memory cgroup for one server, in version 1 or 2 of the interface."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

MOUNT = Path("/sys/fs/cgroup")


def find_parent() -> Path:
    """The nearest cgroup of this process whose children can have a memory limit."""
    groups = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    own = Path(f"{MOUNT}/memory{groups['memory']}" if "memory" in groups else f"{MOUNT}{groups.get('', '')}")
    for group in [own, *own.parents]:
        if "memory" in groups and (group / "memory.stat").exists():
            return group
        # Version 2 limits only the children of groups that have no processes themselves.
        control = group / "cgroup.subtree_control"
        if control.exists() and "memory" in control.read_text().split():
            return group
    raise FileNotFoundError("no cgroup of this process has the memory controller enabled")


class Cgroup:
    def __init__(self, path: Path) -> None:
        self.path, self.is_version_1 = path, (path / "memory.limit_in_bytes").exists()
        # Runs the command in its arguments inside the group.
        self.wrapper = ["/bin/sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', str(path)]

    def limit(self, size: int) -> None:
        (self.path / ("memory.limit_in_bytes" if self.is_version_1 else "memory.max")).write_text(str(size))
        name, value = ("memory.memsw.limit_in_bytes", size) if self.is_version_1 else ("memory.swap.max", 0)
        # A kernel without swap accounting lacks this file.
        if (self.path / name).exists():
            (self.path / name).write_text(str(value))

    def read(self, file: str, key: str) -> int:
        return int(dict(line.split() for line in (self.path / file).read_text().splitlines())[key])

    def anonymous_bytes(self) -> int:
        return self.read("memory.stat", "rss" if self.is_version_1 else "anon")

    def oom_kills(self) -> int:
        return self.read("memory.oom_control" if self.is_version_1 else "memory.events", "oom_kill")


@contextmanager
def limited(name: str, size: int) -> Iterator[Cgroup]:
    """Removes the group at the end, so its processes must have exited by then."""
    path = find_parent() / f"ringbolt-{os.getpid()}-{name}"
    path.mkdir()
    try:
        group = Cgroup(path)
        group.limit(size)
        yield group
    finally:
        path.rmdir()
