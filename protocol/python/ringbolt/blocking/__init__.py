# Generated from aio/__init__.py by unasync.py. Do not edit.
"""The blocking client. Messages, exceptions and other shared types are in the package ringbolt."""

from ._client import Client, connect
from ._job import Job
from ._kv import Bucket, KeyValue
from ._objects import Download, Objects, ObjectStore, Upload
from ._pipeline import PendingAck, Pipeline
from ._registry import Agent, Registry
from ._sources import Reader, Subscription
from ._streams import Consumer, Streams
from ._task import Task
from ._tasks import Tasks
from ._transfers import Receiver, Sender, Transfers
from ._worker import Worker

__all__ = [
    "Agent",
    "Bucket",
    "Client",
    "Consumer",
    "Download",
    "Job",
    "KeyValue",
    "ObjectStore",
    "Objects",
    "PendingAck",
    "Pipeline",
    "Reader",
    "Receiver",
    "Registry",
    "Sender",
    "Streams",
    "Subscription",
    "Task",
    "Tasks",
    "Transfers",
    "Upload",
    "Worker",
    "connect",
]
