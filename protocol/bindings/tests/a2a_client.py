"""Finishes a task with the official Python client. a2a_client.cjs does the same in JavaScript.

The test kills the agent after the first line of output, and writes a line once it has started another.
"""

import asyncio
import sys
from collections.abc import AsyncIterator
from contextlib import suppress

import httpx
from a2a.client import A2AClientError, ClientConfig, create_client
from a2a.types import a2a_pb2 as proto

artifacts: dict[str, str] = {}
task = proto.Task()


async def follow(events: AsyncIterator[proto.StreamResponse], announcement: str = "") -> None:
    async for event in events:
        if event.HasField("task"):
            task.CopyFrom(event.task)
            artifacts.update({artifact.artifact_id: artifact.parts[0].text for artifact in task.artifacts})
        elif event.HasField("status_update"):
            task.status.CopyFrom(event.status_update.status)
        else:
            artifact = event.artifact_update.artifact
            before = artifacts[artifact.artifact_id] if event.artifact_update.append else ""
            artifacts[artifact.artifact_id] = before + artifact.parts[0].text
        if artifacts and announcement:
            print(announcement, flush=True)
            announcement = ""
        if task.status.state == proto.TASK_STATE_INPUT_REQUIRED:
            break
    print(proto.TaskState.Name(task.status.state), *(part.text for part in task.status.message.parts))


def request(text: str) -> proto.SendMessageRequest:
    message = proto.Message(message_id=text, task_id=task.id, role=proto.ROLE_USER, parts=[{"text": text}])
    message.metadata.MergeFrom(task.status.message.metadata)
    return proto.SendMessageRequest(message=message)


async def main() -> None:
    http = httpx.AsyncClient(headers={"Authorization": "Bearer secret"}, timeout=60, trust_env=False)
    async with await create_client(sys.argv[1], ClientConfig(httpx_client=http)) as agent:
        with suppress(A2AClientError):
            await follow(agent.send_message(request("draft")), "streaming")
        input()
        await follow(agent.subscribe(proto.SubscribeToTaskRequest(id=task.id)), "resubscribed")
        await follow(agent.send_message(request("yes")))
    print(*artifacts.values(), sep="|")


asyncio.run(main())
