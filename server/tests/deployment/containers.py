"""Runs programs as a container engine would: with their own address, /etc, /run and volumes."""

import os
import re
import shlex
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

DEPLOY = Path(__file__).resolve().parents[3] / "deploy"
NETWORK = "172.30.42"
CLIENT = f"{NETWORK}.1"
IMAGE = (DEPLOY / "Containerfile").read_text()
USER = int(re.findall(r"^USER (\d+)", IMAGE, re.MULTILINE)[0])

Process = subprocess.Popen[bytes]


def shell(script: str) -> str:
    return subprocess.check_output(["sh", "-ec", script], text=True)


def prepare() -> None:
    assert os.getpid() == 1 and not shell("ip -o address"), "the namespaces must be new"
    os.umask(0o022)
    shell(f"""
        mount -t tmpfs none /run
        ip link set lo up
        ip link add hub address 02:00:00:00:00:01 up type bridge
        ip address add {CLIENT}/24 dev hub
        cp /etc/passwd /etc/group .
        echo 'hosts: files' >nsswitch.conf
        echo 'multi on' >host.conf
    """)
    subprocess.run([DEPLOY / "make-secrets", "secrets", "shop"], check=True)


def start(
    address: str, command: Sequence[str], mounts: Mapping[str, Path], env: Mapping[str, str]
) -> Process:
    """Names are resolved from the file `hosts`."""
    name = "host" + address.split(".")[-1]
    if not Path("/run/netns", name).exists():
        shell(f"""
            ip netns add {name}
            ip link add {name} up master hub type veth peer name eth0 netns {name}
            ip -n {name} address add {address}/24 dev eth0
            ip -n {name} link set eth0 up
            ip -n {name} link set lo up
        """)
    lines = [f"mount -t tmpfs -o mode=755 none {path}" for path in ["/etc", "/run", "/var/lib", "/var/log"]]
    system = {
        f"/etc/{file}": Path(file) for file in ["hosts", "nsswitch.conf", "host.conf", "passwd", "group"]
    }
    for target, source in {**system, **mounts}.items():
        assert target.startswith(("/etc/", "/run/", "/var/lib/", "/var/log/")), target
        lines.append(f"mkdir -p {target}" if source.is_dir() else f"install -D /dev/null {target}")
        lines.append(f"mount --bind {shlex.quote(str(source))} {target}")
    script = "\n".join([*lines, "cd /", f"exec {shlex.join(command)}"])
    # `ip netns exec` makes a new mount namespace.
    return Process(
        ["ip", "netns", "exec", name, "sh", "-ec", script], env={"PATH": os.environ["PATH"], **env}
    )


def start_server(program: Path, address: str, mounts: Mapping[str, Path], env: Mapping[str, str]) -> Process:
    """Uses the user and the environment of the image."""
    command = f"setpriv --reuid {USER} --regid {USER} --clear-groups --no-new-privs /run/server --shards 2"
    image_env = dict(re.findall(r"^ENV (\w+)=(.*)", IMAGE, re.MULTILINE))
    return start(address, command.split(), {"/run/server": program, **mounts}, {**image_env, **env})


def volume(name: str) -> Path:
    Path(name).mkdir(exist_ok=True)
    os.chown(name, USER, USER)
    return Path(name)
