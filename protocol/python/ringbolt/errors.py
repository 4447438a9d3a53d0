"""The exceptions of the client. All derive from Error."""

from collections.abc import Iterable
from typing import Protocol

# The longest duration and the longest pause that the server accepts, in seconds.
_CENTURY = 36_500 * 86_400
_DAY = 86_400


class _Child(Protocol):
    """A Task or a TaskStatus."""

    @property
    def id(self) -> str: ...


class Error(Exception):
    """An operation failed."""

    # The tasks whose failure this is. If they are children of a handler that it ends, a retry repeats them.
    _tasks: tuple[str, ...] = ()


class InvalidError(Error, ValueError):
    """An argument or option is invalid. Nothing was sent."""


class UnsupportedError(Error, NotImplementedError):
    """The call or option needs the other wheel, usually the one with the native extension."""


class ConnectError(Error, ConnectionError):
    """No server could be reached."""


class UnauthorizedError(Error):
    """The server rejected the credentials."""


class DisconnectedError(Error, ConnectionError):
    """An established connection ended."""


class ProtocolError(Error):
    """The server sent something that the client cannot read."""


class ClosedError(Error):
    """The client or the subscription has ended."""


class TimedOutError(Error, TimeoutError):
    """Nothing arrived in time. A request may still take effect."""


class NoRespondersError(Error):
    """No subscriber matched the request."""


class BufferFullError(Error):
    """The send buffer stayed full while no server was reachable. The message was not queued."""


class UncertainError(Error):
    """The operation may or may not have taken effect."""


class RefusedError(Error):
    """The server did not carry out the operation. `code` names the reason, such as "NotPermitted"."""

    def __init__(self, description: str, code: str = "") -> None:
        super().__init__(description)
        self.code = code


class SlowConsumerError(Error):
    """`dropped` messages are missing here because a receive buffer was full. The subscription continues."""

    def __init__(self, description: str, dropped: int = 0) -> None:
        super().__init__(description)
        self.dropped = dropped


class ApiError(Error):
    """An error from streams or the registry, with an HTTP-like `code` and JetStream's `error_code` or 0."""

    def __init__(self, description: str, code: int = 0, error_code: int = 0) -> None:
        super().__init__(description)
        self.code = code
        self.error_code = error_code


class AgentError(ApiError):
    """An agent has answered a call with an error. Its `code` is 400 for a rejection, and else usually 500."""


class NotFoundError(ApiError):
    """The task, stream, consumer, bucket or object does not exist."""


class WrongRevisionError(ApiError):
    """A conditional write found another revision."""


class StaleAnswerError(ApiError):
    """The question has been answered or has timed out, or its task has ended. Nothing was stored."""


class TaskFailedError(Error):
    """The task has no result. `reason` is that of its dead letter, and `error` is its worker's text."""

    def __init__(self, description: str, reason: str = "", error: str = "") -> None:
        super().__init__(description)
        self.reason = reason
        self.error = error


class TaskCanceledError(Error):
    """The task has no result, because it was canceled. The calls of a canceled job raise this too."""


class _Interrupted(TaskCanceledError):
    """A worker that closes has stopped waiting for a handler."""


class RejectTask(Error):
    """A handler raises this to fail its task without further attempts.

    A retry of the task repeats a failed child only if it is among `children`, or if its error is the
    explicit cause, as in `raise RejectTask("not paid") from error`. The members of an exception group count
    too, but `__context__` does not.
    """

    def __init__(self, *args: object, children: Iterable[_Child | str] = ()) -> None:
        super().__init__(*args)
        self._tasks = _ids(children)


class RetryTask(Error):
    """A handler raises this to fail its attempt. The next starts after `delay` seconds, or the backoff.

    `children` is as for RejectTask.
    """

    def __init__(
        self, description: str = "", delay: float | None = None, *, children: Iterable[_Child | str] = ()
    ) -> None:
        super().__init__(description)
        self._tasks = _ids(children)
        self.delay = None if delay is None else _time_left("delay", delay, _CENTURY)


class RateLimited(Error):
    """A handler raises this to pause its capability for `duration` seconds, at most a day.

    It uses up no attempt. With `tenant_only`, the tasks of other tenants go on.
    """

    def __init__(
        self, duration: float, description: str = "rate limited", *, tenant_only: bool = False
    ) -> None:
        super().__init__(duration, description)
        self.tenant_only = tenant_only
        self.duration = _time_left("duration", min(float(duration), _DAY), _DAY)

    def __str__(self) -> str:
        return str(self.args[1])


class Decline(Error):
    """A handler raises this to leave its job to another worker, such as one with a newer handler.

    It uses up no attempt, and is no error of the task. A job that every worker declines waits with a backoff.
    """


class CodecError(Error, ValueError):
    """A typed message, an envelope, a transfer or a task's JSON breaks its format."""


class TooLargeError(CodecError):
    """The uncompressed data exceeds `bytes_max`."""


class ChecksumError(CodecError):
    """The payload was damaged or truncated."""


class SignatureError(CodecError):
    """No trusted key has signed this payload for this subject."""


class TransferAbortedError(Error):
    """The other end of a transfer gave up, for this `reason`."""

    def __init__(self, description: str, reason: str = "") -> None:
        super().__init__(description)
        self.reason = reason


def _ids(children: Iterable[_Child | str]) -> tuple[str, ...]:
    if isinstance(children, str):
        raise TypeError("children must be a list of tasks, statuses or ids, not a str")
    return tuple(child if isinstance(child, str) else child.id for child in children)


def _time_left(name: str, seconds: float, longest: int) -> float:
    """A time that has already passed counts as 0."""
    if not float(seconds) <= longest:
        raise InvalidError(f"{name} must be at most {longest} seconds, not {seconds}")
    return max(0.0, float(seconds))
