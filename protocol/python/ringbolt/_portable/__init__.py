"""Tasks, agents, messages and buckets on nats-py, behind the interface of the extension (../_native.pyi).

The portable wheel installs this as ringbolt._native, so both wheels share the public classes.
"""

from .buckets import Bucket
from .client import Client, Missing, Streams, open
from .job import Job
from .message import Message
from .runtime import Driver, Operation, after_fork
from .sources import Source
from .task import Task
from .tasks import Tasks
from .worker import Worker

Codec = Missing("typed messages")
# Only annotations use these.
Download = ObjectStore = PendingAck = Pipeline = Receiver = Sender = Transfers = Upload = Missing

__all__ = [
    "Bucket",
    "Client",
    "Codec",
    "Download",
    "Driver",
    "Job",
    "Message",
    "ObjectStore",
    "Operation",
    "PendingAck",
    "Pipeline",
    "Receiver",
    "Sender",
    "Source",
    "Streams",
    "Task",
    "Tasks",
    "Transfers",
    "Upload",
    "Worker",
    "after_fork",
    "open",
]
