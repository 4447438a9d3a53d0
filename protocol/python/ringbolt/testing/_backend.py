"""One attempt at a fake task, behind the interface of the extension module's Job (../_native.pyi)."""

from collections.abc import Collection
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Literal, NoReturn

from .._children import NEEDS_NAME, ChildNames, child_id, inherit
from .._fields import one_line, payload, suspension_fields
from .._requests import Submission
from .._values import decode
from ..errors import InvalidError, TaskCanceledError, UnsupportedError
from ..types import Payload, Signal, Suspension, TaskState, TaskStatus, Woken
from ._runners import done

if TYPE_CHECKING:
    from ._task import FakeTask

Outcome = Literal["completed", "suspended", "failed", "rejected", "paused", "canceled", "declined"]


@dataclass(slots=True)
class Run:
    """What one call of a handler has done. "failed" means the attempt, and "rejected" the task."""

    step: int
    attempt: int
    outcome: Outcome | None = None
    """None while the handler runs."""
    result: bytes | None = None
    suspension: Suspension | None = None
    error: BaseException | None = None
    """What the handler has raised, unless that is Decline."""
    reason: str | None = None
    """The text of a failure or a pause, as the task's status would have it."""
    writes: list[bytes] = field(default_factory=list)
    progress: list[bytes] = field(default_factory=list)
    checkpoints: list[bytes] = field(default_factory=list)
    spawns: list["FakeTask"] = field(default_factory=list)
    causes: list["FakeTask"] = field(default_factory=list)
    """The children that a failure has named, and that a retry of the task would repeat."""

    def json(self) -> Any:
        """Parses the result. Without one, it raises InvalidError from the handler's exception."""
        if self.result is None:
            raise InvalidError(
                f"the run has no result, because its outcome is {self.outcome}"
            ) from self.error
        return decode("result", self.result)


@dataclass(slots=True)
class Place:
    """Where a task's next attempt starts."""

    step: int = 1
    attempt: int = 1
    state: bytes | None = None
    woken: Woken | None = None
    received: Signal | None = None
    kept: int = 0
    """The number of the task's chunks that precede the state."""


class Backend:
    def __init__(self, task: "FakeTask", place: Place, bytes_max: int) -> None:
        self.run = Run(place.step, place.attempt)
        self._task = task
        self._place = place
        self._state = place.state
        self._bytes_max = bytes_max
        self._names = ChildNames()
        self._lacks_name = False
        self._canceled: Future[None] = Future()

    def id(self) -> str:
        return self._task.id

    def key(self) -> str | None:
        return self._task.key

    def data(self) -> bytes:
        return self._task.data

    def attempt(self) -> int:
        return self.run.attempt

    def deadline(self) -> float | None:
        return self._task.deadline

    def timeout(self) -> float | None:
        return self._task.options.attempt_timeout

    def headers(self) -> list[tuple[str, str]]:
        return list(self._task.headers.items())

    def capability(self) -> str:
        return self._task.capability

    def step(self) -> int:
        return self.run.step

    def generation(self) -> int:
        return 1

    def tenant(self) -> str | None:
        return self._task.tenant

    def parent(self) -> str | None:
        return self._task.parent.id if self._task.parent else None

    def state(self) -> bytes | None:
        return self._state or None

    def woken(self) -> Woken | None:
        return self._place.woken

    def received(self) -> Signal | None:
        return self._place.received

    def output_cut(self) -> None:
        return None

    def is_canceled(self) -> bool:
        return self._canceled.done()

    def canceled(self) -> Future[None]:
        return self._canceled

    def cancel(self) -> None:
        self._canceled.set_result(None)

    def progress(self, data: Payload) -> None:
        self.run.progress.append(self._bounded("a report", data))

    def try_write(self, data: Payload) -> bool:
        self._check_running()
        if chunk := self._bounded("a chunk", data):
            self.run.writes.append(chunk)
            self._task.output.append(chunk)
        return True

    def write(self, data: Payload) -> Future[bool]:
        return done(self.try_write(data))

    def flush(self) -> Future[None]:
        return done(None)

    def checkpoint(self, state: Payload) -> Future[None]:
        self._check_running()
        self._names.on_checkpoint()
        self._place.state = self._bounded("a state", state)
        self._place.kept = len(self._task.output)
        self.run.checkpoints.append(self._place.state)
        return done(None)

    def spawn(self, name: str | None, capability: str, data: Payload, options: Submission) -> Future["Child"]:
        self._check_running()
        options = inherit(options, self.headers(), self._task.options.priority or "normal")
        child_input = self._bounded("an input", data)
        if name is None:
            name = self._names.next(capability, options.key, child_input)
        if name is None:
            self._lacks_name = True
            raise InvalidError(NEEDS_NAME)
        options = options._replace(id=child_id(self.id(), self.step(), name))
        child, existed = self._task._add_child(capability, child_input, options)
        if child not in self.run.spawns:
            self.run.spawns.append(child)
        return done(Child(child, existed))

    def children(self) -> Future[list[TaskStatus]]:
        self._check_running()
        return done([child.status() for child in self._task._covered_children()])

    def complete(self, data: Payload) -> Future[None]:
        result = self._bounded("a result", data)
        if self._end("completed"):
            self.run.result = result
        return done(None)

    def suspend(self, state: Payload, suspension: Suspension) -> Future[None]:
        suspension_fields(suspension)
        self._bounded("a state", state)
        if self._end("suspended"):
            self.run.suspension = suspension
        return done(None)

    def fail(self, reason: str, _detail: str, _delay: float | None, children: list[str]) -> Future[bool]:
        return done(self._end("failed", reason, children))

    def reject(self, reason: str, _detail: str, children: list[str]) -> Future[bool]:
        return done(self._end("rejected", reason, children))

    def pause(self, reason: str, _duration: float, _tenant_only: bool) -> Future[bool]:
        return done(self._end("paused", reason))

    def decline(self) -> Future[bool]:
        return done(self._end("declined"))

    def _end(self, outcome: Outcome, reason: str | None = None, children: Collection[str] = ()) -> bool:
        """Returns whether this outcome counts."""
        if self.is_canceled():
            self.run.outcome = "canceled"
        elif self._lacks_name:
            self.run.outcome, self.run.reason = "rejected", NEEDS_NAME
        else:
            self.run.outcome, self.run.reason = outcome, reason and one_line(reason)
            self.run.causes = [child for child in self._task.children if child.id in children]
        return self.run.outcome == outcome

    def _check_running(self) -> None:
        if self.is_canceled():
            raise TaskCanceledError("the job was canceled")
        if self.run.outcome:
            raise InvalidError("the job's handler has returned")

    def _bounded(self, kind: str, data: Payload) -> bytes:
        if len(content := payload(data)) > self._bytes_max:
            raise InvalidError(f"{kind} has at most {self._bytes_max} bytes, not {len(content)}")
        return content


class Child:
    """What the Task from Job.spawn() uses."""

    def __init__(self, task: "FakeTask", existed: bool) -> None:
        self._task = task
        self._existing_state = task.status().state if existed else None

    def id(self) -> str:
        return self._task.id

    def existing_state(self) -> TaskState | None:
        return self._existing_state

    def status(self) -> Future[TaskStatus]:
        return done(self._task.status())

    def result(self, _timeout: float | None) -> Future[bytes]:
        return done(self._task.result())

    def cancel(self) -> Future[TaskStatus]:
        self._task.cancel()
        return self.status()

    def __getattr__(self, name: str) -> NoReturn:
        raise UnsupportedError(
            f"the child of a fake job has status(), result() and cancel(), but no {name}()"
        )
