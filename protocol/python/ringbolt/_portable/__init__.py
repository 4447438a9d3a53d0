"""Tasks and the registry on nats-py, behind the interface of the extension module (../_native.pyi).

The portable wheel installs this as ringbolt._native, so both wheels share the public classes.
"""

from .client import Client, Missing, open
from .job import Job
from .message import Message
from .registry import Source
from .runtime import Driver, Operation, after_fork
from .task import Task
from .tasks import Tasks
from .worker import Worker

Codec = Missing("typed messages")
# Only annotations use these.
Bucket = Download = ObjectStore = PendingAck = Pipeline = Receiver = Sender = Missing
Streams = Transfers = Upload = Missing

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
