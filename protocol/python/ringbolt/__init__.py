"""The client of the ringbolt message bus. connect() blocks, and ringbolt.aio has the same API for asyncio."""

import os

from . import _native
from ._native import Message
from .blocking import (
    Agent,
    Bucket,
    Client,
    Consumer,
    Job,
    KeyValue,
    Reader,
    Registry,
    Streams,
    Subscription,
    Task,
    Tasks,
    Worker,
    connect,
)
from .errors import (
    ApiError,
    BufferFullError,
    ClosedError,
    ConnectError,
    DisconnectedError,
    Error,
    InvalidError,
    NoRespondersError,
    NotFoundError,
    ProtocolError,
    RefusedError,
    RejectTask,
    SlowConsumerError,
    TaskCanceledError,
    TaskFailedError,
    TimedOutError,
    UnauthorizedError,
    UncertainError,
    WrongRevisionError,
)
from .types import Entry, Event, PublishAck, TaskStatus, TaskUpdate

__all__ = [
    "Agent",
    "ApiError",
    "Bucket",
    "BufferFullError",
    "Client",
    "ClosedError",
    "ConnectError",
    "Consumer",
    "DisconnectedError",
    "Entry",
    "Error",
    "Event",
    "InvalidError",
    "Job",
    "KeyValue",
    "Message",
    "NoRespondersError",
    "NotFoundError",
    "ProtocolError",
    "PublishAck",
    "Reader",
    "RefusedError",
    "Registry",
    "RejectTask",
    "SlowConsumerError",
    "Streams",
    "Subscription",
    "Task",
    "TaskCanceledError",
    "TaskFailedError",
    "TaskStatus",
    "TaskUpdate",
    "Tasks",
    "TimedOutError",
    "UnauthorizedError",
    "UncertainError",
    "Worker",
    "WrongRevisionError",
    "connect",
]
__version__ = _native.VERSION

os.register_at_fork(after_in_child=_native.after_fork)
