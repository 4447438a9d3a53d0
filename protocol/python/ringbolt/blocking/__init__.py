# Generated from aio/__init__.py by unasync.py. Do not edit.
"""The blocking client. Messages, exceptions and other shared types are in the package ringbolt."""

from ._client import Client, connect
from ._kv import Bucket, KeyValue
from ._registry import Agent, Registry
from ._sources import Reader, Subscription
from ._streams import Consumer, Streams
from ._tasks import Job, Task, Tasks, Worker

__all__ = [
    "Agent",
    "Bucket",
    "Client",
    "Consumer",
    "Job",
    "KeyValue",
    "Reader",
    "Registry",
    "Streams",
    "Subscription",
    "Task",
    "Tasks",
    "Worker",
    "connect",
]
