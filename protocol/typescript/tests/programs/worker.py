"""The Python process of the interoperability test: worker.py SERVER,...

Its worker holds a job while the file named in the job exists. Its agent makes the calls of a Python client.
"""

import json
import sys
from contextlib import suppress
from pathlib import Path

import ringbolt


def hold(job: ringbolt.Job) -> str:
    gate = Path(job.data.decode())
    Path(f"{gate}.python").touch()
    while gate.exists() and not job.wait_canceled(0.02):
        pass
    return f"python {job.id}"


def perform(client: ringbolt.Client, order: list[str]) -> bytes:
    match order:
        case ["submit", task_id, data]:
            return client.tasks.submit("shared", data, id=task_id).id.encode()
        case ["result", task_id]:
            return client.tasks.get(task_id).result()
        case ["call", capability, data]:
            return client.registry.call(capability, data).data
    raise ValueError(f"unknown order {order}")


def main() -> None:
    with (
        suppress(KeyboardInterrupt),
        ringbolt.connect(sys.argv[1]) as client,
        client.registry.register("python-agent", caps=["perform"]) as agent,
        client.tasks.work("shared", hold, name="python"),
    ):
        for call in agent:
            client.respond(call, perform(client, json.loads(call.data)))


main()
