"""Starts the Kubernetes or Compose example from its files, and uses it.

Usage, in new namespaces: scenarios.py kubernetes|compose RINGBOLT_SERVER RINGBOLT
"""

import asyncio
import json
import shutil
import ssl
import sys
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import aiohttp
import containers
import nats
import yaml
from containers import CLIENT, DEPLOY, NETWORK, Process
from nats.js.api import StreamConfig

SERVER, COMMAND = map(Path, sys.argv[2:])


async def eventually(step: Callable[..., Awaitable[object]], *arguments: object) -> None:
    deadline = time.monotonic() + 60
    while True:
        try:
            await asyncio.wait_for(step(*arguments), 15)
            return
        except (OSError, AssertionError, aiohttp.ClientError, aiohttp.WSMessageTypeError, nats.errors.Error):
            if time.monotonic() > deadline:
                raise
            await asyncio.sleep(0.1)


def secret(name: str) -> str:
    return Path("secrets", name).read_text()


def tls() -> ssl.SSLContext:
    return ssl.create_default_context(cafile="secrets/ca.pem")


async def get(url: str, token: str = "") -> None:
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    async with (
        aiohttp.ClientSession(headers=headers) as session,
        session.get(url, ssl=tls(), server_hostname="ringbolt-nodes") as response,
    ):
        assert response.status == 200, f"{url}: {await response.text()}"


async def store(url: str, number: int) -> None:
    """Store message `number` on three replicas, and read all messages so far."""
    login = {"user": "app", "password": secret("app-password")}
    secured = {"tls": tls(), "tls_hostname": "ringbolt"}
    async with await nats.connect(url, allow_reconnect=False, **secured, **login) as client:
        assert not client.discovered_servers
        streams = client.jetstream(timeout=2)
        if number == 1:
            await streams.add_stream(StreamConfig(name="ORDERS", subjects=["orders"], num_replicas=3))
        await streams.publish("orders", b"%d" % number, headers={"Nats-Msg-Id": str(number)})
        for sequence in range(1, number + 1):
            assert (await streams.get_msg("ORDERS", sequence)).data == b"%d" % sequence


async def publish_natively(address: str) -> None:
    url = f"tls://app:{secret('app-password')}@{address}"
    words = ["--server", url, "--ca", "secrets/ca.pem", "pub", "greeting", "hello"]
    process = await asyncio.create_subprocess_exec(COMMAND, *words)
    assert await process.wait() == 0


def start_pod(objects: dict[str, Any], ordinal: int, address: str) -> Process:
    stateful_set, name = objects["StatefulSet/ringbolt"]["spec"], f"ringbolt-{ordinal}"
    pod = stateful_set["template"]["spec"]
    [container], [claim] = pod["containers"], stateful_set["volumeClaimTemplates"]
    assert pod["securityContext"]["runAsUser"] == containers.USER
    # The default seccomp profile blocks io_uring.
    env, fields = {"RINGBOLT_IO": "epoll"}, {"metadata.name": name, "metadata.namespace": "shop"}
    for variable in container["env"]:
        match variable.get("valueFrom"):
            case {"fieldRef": {"fieldPath": field}}:
                env[variable["name"]] = fields[field]
            case {"secretKeyRef": {"name": "ringbolt", "key": key}}:
                env[variable["name"]] = secret(key)
            case _:
                env[variable["name"]] = variable["value"].replace("$(", "{").replace(")", "}").format(**env)
    volumes = {claim["metadata"]["name"]: containers.volume(name)}
    for volume in pod["volumes"]:
        path = volumes[volume["name"]] = containers.volume(f"{name}-{volume['name']}")
        if volume.get("secret", {}).get("secretName") == "ringbolt":
            shutil.copytree("secrets", path, dirs_exist_ok=True)
            continue
        for file, text in objects[f"ConfigMap/{volume['configMap']['name']}"]["data"].items():
            (path / file).write_text(text)
    mounts = {mount["mountPath"]: volumes[mount["name"]] for mount in container["volumeMounts"]}
    return containers.start_server(SERVER, address, mounts, env)


async def kubernetes() -> None:
    documents = yaml.safe_load_all((DEPLOY / "kubernetes/ringbolt.yaml").read_text())
    objects = {f"{item['kind']}/{item['metadata']['name']}": item for item in documents}
    spec = objects["StatefulSet/ringbolt"]["spec"]
    [container] = spec["template"]["spec"]["containers"]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    for service in (objects[f"Service/{name}"]["spec"] for name in ["ringbolt", spec["serviceName"]]):
        assert service["selector"] == spec["template"]["metadata"]["labels"]
        assert all(ports[port["targetPort"]] == port["port"] for port in service["ports"])
    addresses = [f"{NETWORK}.{20 + ordinal}" for ordinal in range(spec["replicas"])]

    def update_dns() -> None:
        # Only the absolute name resolves. A resolver would try its search domains for any other.
        name = f"{spec['serviceName']}.shop.svc.cluster.local."
        Path("hosts").write_text("".join(f"{address} {name}\n" for address in addresses))

    async def check(address: str, number: int) -> None:
        for probe in (container[f"{kind}Probe"]["httpGet"] for kind in ["startup", "readiness", "liveness"]):
            await get(f"{probe['scheme'].lower()}://{address}:{ports[probe['port']]}{probe['path']}")
        await get(f"https://{address}:{ports['admin']}/healthz")
        await get(f"https://{address}:{ports['admin']}/metrics", secret("reader-token"))
        await store(f"nats://{address}:{ports['nats']}", number)
        Path("client-hosts").write_text(f"{address} ringbolt\n")
        await publish_natively(f"ringbolt:{ports['native']}")

    update_dns()
    Path("client-hosts").touch()
    containers.shell("mount --bind client-hosts /etc/hosts")
    pods = [start_pod(objects, ordinal, address) for ordinal, address in enumerate(addresses)]
    for address in addresses:
        await eventually(check, address, 1)
    for ordinal, pod in enumerate(pods):
        pod.terminate()
        assert pod.wait(spec["template"]["spec"]["terminationGracePeriodSeconds"]) == 0
        addresses[ordinal] = f"{NETWORK}.{30 + ordinal}"
        update_dns()
        pods[ordinal] = start_pod(objects, ordinal, addresses[ordinal])
        await eventually(check, addresses[ordinal], 2 + ordinal)


async def check_proxy(proxy: str, nodes: set[str], number: int) -> None:
    """The proxy spreads clients over `nodes`, which see each client's own address."""
    connections = [await asyncio.open_connection(proxy, 4222) for _ in range(6)]
    lines = [(await reader.readline()).decode() for reader, _ in connections]
    for _, writer in connections:
        writer.close()
    url, forged = f"https://{proxy}:8080", {"X-Forwarded-For": "192.0.2.1"}
    async with (
        aiohttp.ClientSession(headers=forged) as session,
        session.ws_connect(url, origin=url, ssl=tls()) as socket,
    ):
        lines.append((await socket.receive_bytes()).decode())
    assert all(line.startswith("INFO ") for line in lines), lines
    infos = [json.loads(line.removeprefix("INFO ")) for line in lines]
    assert {(info["server_name"], info["client_ip"]) for info in infos} == {(node, CLIENT) for node in nodes}
    await store(f"nats://{proxy}:4222", number)
    await store(f"wss://{proxy}:8080", number)
    await publish_natively(f"{proxy}:7700")


async def compose() -> None:
    project = yaml.safe_load((DEPLOY / "compose/compose.yaml").read_text())
    services = project["services"]
    addresses = {name: service["networks"]["default"]["ipv4_address"] for name, service in services.items()}
    configs = {name: DEPLOY / "compose" / config["file"] for name, config in project["configs"].items()}
    Path("hosts").write_text("".join(f"{address} {name}\n" for name, address in addresses.items()))

    def start_node(name: str) -> Process:
        service = services[name]
        env = dict(Path(file).read_text().strip().split("=") for file in service["env_file"])
        mounts = {config["target"]: configs[config["source"]] for config in service["configs"]}
        mounts |= {f"/run/secrets/{key}": Path(project["secrets"][key]["file"]) for key in service["secrets"]}
        mounts |= {
            mount.split(":")[1]: containers.volume(mount.split(":")[0]) for mount in service["volumes"]
        }
        return containers.start_server(SERVER, addresses[name], mounts, env | service["environment"])

    nodes: dict[str, Process] = {}
    for number, command, config in [
        (1, ["haproxy", "-f"], configs["haproxy"]),
        (3, ["nginx", "-g", "daemon off;", "-c"], DEPLOY / "proxies/nginx.conf"),
    ]:
        nodes |= {name: start_node(name) for name in services["proxy"]["depends_on"] if name not in nodes}
        for name in nodes:
            await eventually(get, f"https://{addresses[name]}:9090/healthz")
        mounts = {"/etc/proxy": config} | {
            f"/var/{kind}/nginx": containers.volume(kind) for kind in ["lib", "log"]
        }
        proxy = containers.start(addresses["proxy"], [*command, "/etc/proxy"], mounts, {})
        await eventually(check_proxy, addresses["proxy"], set(nodes), number)
        with nodes.pop(f"bus-{number}") as victim:
            victim.kill()
        await eventually(check_proxy, addresses["proxy"], set(nodes), number + 1)
        proxy.terminate()
        proxy.wait()


containers.prepare()
asyncio.run({"kubernetes": kubernetes, "compose": compose}[sys.argv[1]]())
