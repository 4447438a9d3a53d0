"""Options and results. Durations are seconds unless noted. A newer server may return more keys."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from os import PathLike
from typing import Any, ClassVar, Literal, NotRequired, Protocol, Required, Self, TypedDict

from ._values import decode
from .errors import Error, InvalidError, NotFoundError, TaskCanceledError, TaskFailedError

Payload = bytes | bytearray | memoryview | str
Headers = Mapping[str, str] | Sequence[tuple[str, str]]
Priority = Literal["critical", "high", "normal", "low", "background"]
Compression = Literal["none", "lz4", "zstd"]
SlowConsumerPolicy = Literal["disconnect", "drop-oldest", "drop-newest", "pause-publisher"]
Storage = Literal["file", "memory"]
EntryOperation = Literal["put", "delete", "purge"]
TaskState = Literal["submitted", "working", "completed", "failed", "canceled"]
ListedState = TaskState | Literal["delayed", "suspended", "asking"]
Woken = Literal["signal", "children", "time"]
CutReason = Literal["limit", "full", "expired"]
Overlap = Literal["allow", "skip"]


class _Dataclass(Protocol):
    __dataclass_fields__: ClassVar[dict[str, Any]]


class _Model(Protocol):
    def model_dump(self, *, mode: str, by_alias: bool) -> Any: ...


Value = Payload | Mapping[str, Any] | list[Any] | tuple[Any, ...] | float | _Dataclass | _Model | None
"""What a task carries. A payload is sent as it is, None is empty, and the others are sent as JSON."""


class Readable(Protocol):
    """A binary file."""

    def read(self, size: int, /) -> bytes | None: ...


class ConnectOptions(TypedDict, total=False):
    """See docs/reference/clients.md. None selects the default."""

    name: str | None
    user: str | None
    password: str | None
    token: str | None
    token_file: str | PathLike[str] | None
    nkey: str | None
    jwt: str | None
    credentials: str | None
    credentials_file: str | PathLike[str] | None
    require_tls: bool
    tls_ca_file: str | PathLike[str] | None
    tls_cert_file: str | PathLike[str] | None
    tls_key_file: str | PathLike[str] | None
    tls_server_name: str | None
    connection_timeout: float
    request_timeout: float
    ping_interval: float
    max_reconnects: int | None
    reconnect_delay_min: float
    reconnect_delay_max: float
    retry_on_initial_connect: bool
    retain_servers_order: bool
    ignore_discovered_servers: bool
    inbox_prefix: str
    send_buffer_bytes: int
    receive_buffer_bytes: int
    batching: bool
    spin: float


class MessageOptions(TypedDict, total=False):
    headers: Headers | None
    priority: Priority
    deadline: float | None
    """When the server may drop the undelivered message, on the clock of time.time()."""
    compression: Compression
    """Declares how the payload is already compressed."""
    timestamp_ns: int


class PublishOptions(MessageOptions, total=False):
    reply: str | None
    correlation_id: int


class RequestOptions(MessageOptions, total=False):
    correlated: bool
    """Matches the reply by correlation id. This is faster, but NATS clients cannot answer."""


class _Codec(Protocol):
    """A ringbolt.messages.Codec."""

    def seal(self, subject: str, data: Payload) -> bytes: ...


class TransferOptions(TypedDict, total=False):
    """See docs/guides/rust.md. Where the limits of the two ends differ, the lower one applies."""

    codec: _Codec
    bytes_max: int
    chunk_bytes: int
    window: int
    timeout: float


@dataclass(frozen=True, slots=True)
class Event:
    """A change of the connection, or a report of lost messages."""

    kind: Literal[
        "connected",
        "disconnected",
        "lame_duck",
        "paused",
        "resumed",
        "refused",
        "uncertain",
        "slow_consumer",
        "subscription_ended",
        "closed",
        "other",
    ]
    description: str
    error: Error | None
    publishes: range
    """The numbers of the refused or uncertain publishes."""
    subscription_id: int | None


class ServerInfo(TypedDict):
    address: str
    transport: str
    server_id: str
    server_name: str
    version: str
    payload_bytes_max: int
    account: str
    user: str
    streams: bool
    expires_unix_millis: int
    connect_urls: list[str]


class Statistics(TypedDict):
    published: int
    accepted: int
    refused: int
    uncertain: int
    received: int
    dropped: int
    connects: int


class SubjectTransform(TypedDict, total=False):
    src: str
    dest: str


class Republish(SubjectTransform, total=False):
    headers_only: bool


class External(TypedDict, total=False):
    """The prefixes that reach a stream in another account or domain."""

    api: str
    deliver: str


class SourceConsumer(TypedDict):
    name: str
    deliver_subject: str


class StreamSource(TypedDict, total=False):
    """The origin of a mirror, or one of a stream's sources."""

    name: Required[str]
    opt_start_seq: int
    opt_start_time: str
    filter_subject: str
    subject_transforms: list[SubjectTransform]
    external: External
    consumer: SourceConsumer


class ConsumerLimits(TypedDict, total=False):
    inactive_threshold: float
    max_ack_pending: int


class StreamConfig(TypedDict, total=False):
    """JetStream's stream settings. Those that are not listed reach the server too."""

    subjects: list[str]
    description: str
    metadata: dict[str, str]
    retention: Literal["limits", "interest", "workqueue"]
    storage: Storage
    discard: Literal["old", "new"]
    num_replicas: int
    placement: dict[str, Any]
    max_consumers: int
    max_msgs: int
    max_msgs_per_subject: int
    max_msg_size: int
    max_bytes: int
    max_age: float
    duplicate_window: float
    allow_direct: bool
    allow_rollup_hdrs: bool
    deny_delete: bool
    deny_purge: bool
    discard_new_per_subject: bool
    no_ack: bool
    sealed: bool
    first_seq: int
    compression: Literal["none", "s2"]
    persist_mode: Literal["default", "async"]
    mirror: StreamSource | None
    mirror_direct: bool
    sources: list[StreamSource]
    subject_transform: SubjectTransform | None
    republish: Republish | None
    consumer_limits: ConsumerLimits
    allow_msg_ttl: bool
    subject_delete_marker_ttl: float
    allow_msg_counter: bool
    allow_msg_schedules: bool
    allow_atomic: bool
    allow_batched: bool
    pedantic: bool


class NamedStreamConfig(StreamConfig):
    name: str


class LostMessages(TypedDict):
    msgs: list[int]
    bytes: int


class StreamState(TypedDict):
    messages: int
    bytes: int
    first_seq: int
    last_seq: int
    consumer_count: int
    first_ts: NotRequired[str]
    last_ts: NotRequired[str]
    num_subjects: NotRequired[int]
    num_deleted: NotRequired[int]
    lost: NotRequired[LostMessages]


class ReplicaInfo(TypedDict, total=False):
    name: str
    peer: str
    current: bool
    offline: bool
    active: int
    """Nanoseconds since the last contact."""
    lag: int


class ClusterInfo(TypedDict, total=False):
    name: str
    leader: str
    leader_since: str
    raft_group: str
    replicas: list[ReplicaInfo]
    system_account: bool
    traffic_account: str


class SourceInfo(TypedDict, total=False):
    name: str
    lag: int
    active: int
    """Nanoseconds since the last contact, or -1 before the first."""
    seq: int
    filter_subject: str
    subject_transforms: list[SubjectTransform]
    external: External
    error: dict[str, Any]


class Alternate(TypedDict, total=False):
    name: str
    cluster: str
    domain: str


class StreamInfo(TypedDict):
    config: NamedStreamConfig
    state: StreamState
    created: NotRequired[str]
    ts: NotRequired[str]
    domain: NotRequired[str]
    cluster: NotRequired[ClusterInfo]
    mirror: NotRequired[SourceInfo]
    sources: NotRequired[list[SourceInfo]]
    alternates: NotRequired[list[Alternate]]
    did_create: NotRequired[bool]
    type: NotRequired[str]
    # These three are for pages of subjects, which only Streams.api() can request.
    total: NotRequired[int]
    offset: NotRequired[int]
    limit: NotRequired[int]


@dataclass(frozen=True, slots=True)
class PublishAck:
    stream: str
    sequence: int
    duplicate: bool


class ReaderConfig(TypedDict, total=False):
    filter_subject: str
    deliver_policy: Literal["all", "last", "new", "last_per_subject", "by_start_sequence", "by_start_time"]
    opt_start_seq: int
    opt_start_time: str
    """An RFC 3339 time."""


class ConsumerConfig(ReaderConfig, total=False):
    """JetStream's consumer settings. Those that are not listed reach the server too."""

    durable_name: str
    name: str
    description: str
    metadata: dict[str, str]
    filter_subjects: list[str]
    ack_policy: Literal["explicit", "all", "none", "flow_control"]
    ack_wait: float
    backoff: list[float]
    max_deliver: int
    max_ack_pending: int
    inactive_threshold: float
    headers_only: bool
    mem_storage: bool
    num_replicas: int
    replay_policy: Literal["instant", "original"]
    max_waiting: int
    max_batch: int
    max_bytes: int
    max_expires: float
    sample_freq: str
    pause_until: str
    """An RFC 3339 time."""
    priority_policy: Literal["none", "overflow", "pinned_client", "prioritized"]
    priority_groups: list[str]
    priority_timeout: float
    deliver_subject: str
    deliver_group: str
    flow_control: bool
    idle_heartbeat: float
    rate_limit_bps: int
    direct: bool
    sourcing: bool


class PriorityGroupInfo(TypedDict, total=False):
    group: str
    pinned_client_id: str
    pinned_ts: str


class Position(TypedDict):
    consumer_seq: int
    stream_seq: int


class ConsumerInfo(TypedDict):
    stream_name: str
    name: str
    config: ConsumerConfig
    delivered: Position
    ack_floor: Position
    num_pending: int
    num_ack_pending: int
    num_redelivered: int
    num_waiting: NotRequired[int]
    created: NotRequired[str]
    ts: NotRequired[str]
    cluster: NotRequired[ClusterInfo]
    paused: NotRequired[bool]
    pause_remaining: NotRequired[int]
    """In nanoseconds."""
    priority_groups: NotRequired[list[PriorityGroupInfo]]
    push_bound: NotRequired[bool]
    task_pauses: NotRequired[list[dict[str, str]]]
    type: NotRequired[str]


class BucketConfig(TypedDict, total=False):
    history: int
    limit_marker_ttl: float | None
    """Allows a TTL per key. An expired key leaves a "purge" entry for this many whole seconds."""
    max_age: float
    max_bytes: int
    storage: Storage
    num_replicas: int


@dataclass(frozen=True, slots=True)
class Entry:
    key: str
    value: bytes
    revision: int
    stored_ns: int
    operation: EntryOperation


class ObjectStoreConfig(TypedDict, total=False):
    description: str
    max_age: float
    max_bytes: int
    storage: Storage
    num_replicas: int
    compression: bool


class ObjectOptions(TypedDict, total=False):
    description: str
    headers: Mapping[str, str | list[str]]
    metadata: dict[str, str]
    chunk_bytes: int


class ObjectLink(TypedDict):
    bucket: str
    name: str


class ObjectLayout(TypedDict):
    max_chunk_size: int
    link: NotRequired[ObjectLink]


class ObjectInfo(TypedDict):
    name: str
    description: str
    headers: dict[str, list[str]]
    metadata: dict[str, str]
    options: ObjectLayout
    bucket: str
    nuid: str
    size: int
    chunks: int
    digest: str
    mtime: str
    """An RFC 3339 time."""
    deleted: bool


class Registration(TypedDict, total=False):
    caps: list[str]
    load: float
    load_per_call: float
    healthy: bool
    zone: str
    ttl: float
    inbox: str
    version: str
    meta: dict[str, Any]


class Query(TypedDict, total=False):
    all: list[str]
    any: list[str]
    none: list[str]
    name: str
    zone: str
    health: Literal["healthy", "unhealthy", "any"]
    pick: Literal["least", "random", "all"]
    limit: int
    cursor: object


class AgentInfo(TypedDict):
    id: str
    name: str
    version: str
    caps: list[str]
    zone: str
    meta: Any
    load: float
    healthy: bool
    server: str
    subject: str
    ttl: NotRequired[float | None]
    errors: NotRequired[int]
    breaker: NotRequired[Literal["closed", "open", "half-open"]]


class Found(TypedDict):
    agents: list[AgentInfo]
    total: int
    stale: bool
    cursor: object


class AgentChange(TypedDict):
    event: Literal["up", "down", "healthy", "unhealthy"]
    agent: AgentInfo
    reason: str | None


class ScheduleOptions(TypedDict, total=False):
    """The options of Tasks.submit() that a schedule gives each of its tasks."""

    key: str | None
    priority: Priority
    deadline: float | None
    attempt_timeout: float | None
    headers: Headers | None
    tenant: str | None


class ChildOptions(ScheduleOptions, total=False):
    delay: float | None
    start: datetime | float | None


class SubmitOptions(ChildOptions, total=False):
    id: str | None


class TaskFilter(TypedDict, total=False):
    state: ListedState | None
    capability: str | None
    tenant: str | None
    parent: str | None
    error: str | None
    """Text that the task's error contains."""
    since: datetime | float | None
    id_prefix: str | None
    """The start of the ids. It must not be empty."""


@dataclass(frozen=True, slots=True)
class Attempt:
    """The start of one attempt at a task."""

    step: int
    attempt: int
    worker: str | None
    time: float | None


@dataclass(frozen=True, slots=True)
class Waiting:
    """What a delayed or suspended task waits for. The first of these to occur wakes it."""

    signal: str | None
    children: bool
    until: float | None
    note: str | None
    question: str | None = None
    """The token for Task.answer(), if the task waits for a signal."""
    since: float | None = field(default=None, compare=False)
    """When the wait began, unless it was stored before 0.6.0."""


@dataclass(frozen=True, slots=True)
class WaitsFor:
    """Why a task does not run. str() gives its `text` and its end."""

    cause: str
    """Such as "no_worker", "no_slot", "pause", "rate", "key", "backoff", "declined" or "question"."""
    text: str
    scope: Literal["capability", "tenant"] | None = None
    """Whose pause or limit it is."""
    until: float | None = None
    similar: str | None = None
    """For "no_worker", the nearest capability that has a worker. Only a read without a capability gets it."""

    def __str__(self) -> str:
        if self.until is None:
            return self.text
        return f"{self.text}, until {datetime.fromtimestamp(self.until, UTC):%Y-%m-%dT%H:%M:%SZ}"


@dataclass(frozen=True, slots=True)
class Question:
    """One wait of a task for a signal. No other wait has its `token`. An answer starts `step`."""

    token: str
    signal: str
    note: str | None
    step: int


@dataclass(frozen=True, slots=True)
class Blocked:
    """Why a task cannot start: the task `holder` has its `key`, or the slot that it needs."""

    key: str | None
    holder: str
    deadlock: bool
    """The holder waits for this task in turn."""


@dataclass(frozen=True, slots=True)
class FailedAttempt:
    """Why one attempt at a task had no result."""

    generation: int
    attempt: int
    worker: str | None
    time: float | None
    cause: str
    """One of "failed", "rejected", "timeout", "silent", "disconnected" and "expired"."""
    error: str
    detail: str | None
    """The stack and the chain of causes, if the worker has sent them."""
    step: int = 1


@dataclass(frozen=True, slots=True)
class TaskStatus:
    """What is known about a task. The three times are on the clock of time.time()."""

    id: str
    capability: str | None
    state: TaskState
    attempt: int
    """The latest attempt, or 0 before the first."""
    worker: str | None
    submitted: float | None
    deadline: float | None
    finished: float | None
    result: bytes | None
    reason: str | None
    """Why the task failed: "exhausted", "expired", "rejected", "poison" or "lost"."""
    error: str | None
    """What the last worker of a failed task reported."""
    generation: int = 1
    """Rises each time that the task is retried under its id."""
    errors: tuple[FailedAttempt, ...] = ()
    """Oldest first."""
    attempts: tuple[Attempt, ...] = ()
    step: int = 1
    """Rises with each suspension."""
    tenant: str | None = None
    parent: str | None = None
    children: int = 0
    waiting: Waiting | None = None
    signals: tuple[str, ...] = ()
    """The names of the signals that no suspension has taken yet."""
    blocked: Blocked | None = None
    deleted: bool = False
    """Marks a deleted child in Job.children(). Only its `state` is left."""
    waits_for: WaitsFor | None = field(default=None, compare=False)
    """Why the task does not run."""

    def json(self) -> Any:
        """Parses the result. Raises TaskFailedError or TaskCanceledError if the task ended without one."""
        if self.deleted:
            raise NotFoundError("the task was deleted", 404)
        if self.state in ("failed", "canceled"):
            description = f"task {self.id!r} failed: {self.error or self.reason}"
            error = (
                TaskFailedError(description, self.reason or "", self.error or "")
                if self.state == "failed"
                else TaskCanceledError(f"task {self.id!r} was canceled")
            )
            error._tasks = (self.id,)
            raise error
        if self.result is None:
            raise InvalidError(f"this status of task {self.id!r} has no result; use Task.result_json()")
        return decode("result", self.result)


@dataclass(frozen=True, slots=True)
class TaskUpdate:
    """A change of a task's state, step or attempt, or a report from its worker."""

    state: TaskState
    attempt: int
    progress: bytes | None
    step: int = 1
    waiting: bool = False


@dataclass(frozen=True, slots=True)
class Signal:
    """The signal that has woken a task."""

    name: str
    number: int
    data: bytes

    def json(self) -> Any:
        """Parses the data. A CodecError that the handler does not catch rejects the task."""
        return decode("signal", self.data)


@dataclass(frozen=True, slots=True)
class TakenSignal:
    """A signal that has started `step`. Its `data` is None if that did not fit into the server's answer."""

    name: str
    number: int
    step: int
    data: bytes | None
    question: str | None = field(default=None, compare=False)
    """The note of the suspension that took it. A signal stored before 0.6.0 has no note, time or user."""
    time: float | None = field(default=None, compare=False)
    user: str | None = field(default=None, compare=False)
    """Who has sent it."""

    def json(self) -> Any:
        return decode("signal", self.data)


@dataclass(frozen=True, slots=True)
class Inspection:
    """What a task was given and has stored. A completed task has only its `status`, unless `keep` is set."""

    status: TaskStatus
    """It has no `result`."""
    input: bytes | None
    input_compression: str | None
    headers: dict[str, str]
    """The server masks secrets as "***"."""
    key: str | None
    checkpoint: bytes | None
    """The state of the last checkpoint or suspension."""
    taken: tuple[TakenSignal, ...]
    """The last 24, oldest first."""

    def input_json(self) -> Any:
        return decode("input", self.input)

    def checkpoint_json(self) -> Any:
        return decode("state", self.checkpoint)


@dataclass(frozen=True, slots=True)
class Suspension:
    """What Job.suspend() gives a handler to return."""

    state: Payload
    signal: str | None
    children: bool
    timeout: float | None
    until: float | None
    note: str | None


@dataclass(frozen=True, slots=True)
class OutputStart:
    """The next chunks are from another run. If its `step` is that of the last, it is a new attempt at it."""

    generation: int
    step: int
    attempt: int
    kept: int = 0
    """So many chunks of this step remain valid, because a checkpoint follows them. Discard its others."""


@dataclass(frozen=True, slots=True)
class OutputChunk:
    """The data of one Job.write(). With its `cursor`, Task.output() continues after it."""

    data: bytes
    cursor: str
    # A character that is split between chunks comes with its last byte.
    text: str

    def json(self) -> Any:
        return decode("chunk", self.data)


@dataclass(frozen=True, slots=True)
class OutputCut:
    """Output is missing here."""

    reason: CutReason


OutputEvent = OutputStart | OutputChunk | OutputCut


@dataclass(frozen=True, slots=True)
class TaskChanges:
    """The ids of the tasks that Tasks.retry_all(), cancel_all() or delete_all() has selected."""

    changed: list[str]
    unchanged: list[str]
    refused: dict[str, Error]
    skipped: dict[str, str] = field(default_factory=dict)
    """The children that were not retried, because their parent does not wait for them, with the reason."""
    unreachable: list[str] = field(default_factory=list)
    """The nodes that were down during an erasure. They erase when they return."""


class Deleted(int):
    """The number of deleted tasks.

    `unreachable` has the nodes that were down during an erasure. They erase when they return.
    """

    unreachable: list[str]

    def __new__(cls, count: int, unreachable: Sequence[str] = ()) -> Self:
        deleted = super().__new__(cls, count)
        deleted.unreachable = list(unreachable)
        return deleted


@dataclass(frozen=True, slots=True)
class TenantLimits:
    rate: str | None
    concurrency: int | None
    tasks: int | None


@dataclass(frozen=True, slots=True)
class Pause:
    """`task` and `error` are those of the handler that has raised RateLimited. A pause by hand has none."""

    until: float | None
    scope: Literal["capability", "tenant"]
    tenant: str | None
    task: str | None
    error: str | None


@dataclass(frozen=True, slots=True)
class QueueSettings:
    """The options and limits of a capability."""

    attempts: int
    backoff: str | None
    wait: float
    attempt_timeout: float | None
    rate: str | None
    concurrency: int | None
    paused_until: float | None
    tenant: TenantLimits
    """The limits for each tenant that has none of its own in `tenants`."""
    tenants: dict[str, TenantLimits]
    keep: bool = False
    pauses: tuple[Pause, ...] = ()


@dataclass(frozen=True, slots=True)
class Schedule:
    name: str
    capability: str
    cron: str
    time_zone: str | None
    next: float | None
    """When it submits its next task, on the clock of time.time()."""
    tenant: str | None = None
    author: str | None = None
    """The user that has created or last replaced it."""
    stopped: str | None = None
    """Why it submits nothing: its author was removed, or has lost the permission."""
    overlap: Overlap = "allow"
