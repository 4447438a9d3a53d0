"""JSON, output, suspending, children, interrupts, limits and schedules of tasks."""

import asyncio
import ctypes
import signal
import time
from array import array
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from types import SimpleNamespace

import pydantic
import pytest
import ringbolt
from conftest import Server, stream_info, wait_until
from ringbolt import Client, Job, OutputChunk, OutputStart, aio

pytestmark = pytest.mark.both_wheels


@dataclass
class Point:
    x: int


class Visit(pydantic.BaseModel):
    time: datetime


def test_values_are_json_and_payloads_are_unchanged(client: Client) -> None:
    with client.tasks.work("echo", lambda job: job.data), client.tasks.work("parse", Job.json):
        for value, data in [
            ({"é": [Point(1), None]}, '{"é":[{"x":1},null]}'.encode()),
            (Visit(time=datetime(2030, 1, 2, tzinfo=UTC)), b'{"time":"2030-01-02T00:00:00Z"}'),
            (False, b"false"),
            (0, b"0"),
            (None, b""),
        ]:
            assert client.tasks.call("echo", value) == client.tasks.call("parse", value) == data
        assert client.tasks.call("echo", array("B", b"ab")) == b"ab"
        assert client.tasks.call_json("parse", [1.5]) == [1.5]
        with pytest.raises(ringbolt.CodecError, match="result is not JSON"):
            client.tasks.call_json("echo", "text")
        with pytest.raises(ringbolt.TaskFailedError, match="input is not JSON") as failure:
            client.tasks.call("parse", b"\xff")
        assert failure.value.reason == "rejected"


class Float32(ctypes.c_float):
    """Like NumPy's: a buffer, and no subclass of float."""

    dtype = SimpleNamespace(kind="f")
    ndim = 0

    def __float__(self) -> float:
        return self.value


def test_text_and_buffers_are_json_only_inside_another_value(client: Client) -> None:
    vector = Float32(1.5)
    vector.ndim = 1
    buffers = [vector, ctypes.c_float(1.5), bytearray(b"ab"), memoryview(b"abc")[::2], array("d", [1.5])]
    cases = [(ringbolt.Json(Float32(1.5)), b"1.5"), ({"mean": Float32(1.5)}, b'{"mean":1.5}')]
    cases += [("123", b"123"), (ringbolt.Json("123"), b'"123"'), (ringbolt.Json(None), b"null")]
    cases += [(buffer, bytes(buffer)) for buffer in [Float32(1.5), *buffers]]
    with client.tasks.work("work", lambda job: cases[job.json()][0]):
        for index, (_, result) in enumerate(cases):
            assert client.tasks.call("work", index) == result


def test_viewer_gets_each_chunk_once_across_attempts_and_a_restart(server: Server, client: Client) -> None:
    def handle(job: Job) -> object:
        if job.step == 2:
            return job.write({"last": True})
        for number in range(3):
            job.write(f"{job.attempt}.{number}")
        if job.attempt == 1:
            raise ringbolt.RetryTask(delay=0.01)
        return job.suspend(signal="signal")

    with client.tasks.work("work", handle):
        task = client.tasks.submit("work")
        task.wait_for_signal()
        output = task.output()
        events = [next(output) for _ in range(8)]
        with pytest.raises(TimeoutError):
            next(task.output(events[-1].cursor, timeout=0))
        server.kill()
        server.start()
        task.signal()
        events += output

    def plain(events: list[object]) -> list[object]:
        return [event.text if isinstance(event, OutputChunk) else event for event in events]

    assert plain(events[:4]) == [OutputStart(1, 1, 1), "1.0", "1.1", "1.2"]
    assert plain(events[4:9]) == [OutputStart(1, 1, 2), "2.0", "2.1", "2.2", OutputStart(1, 2, 1)]
    assert [event.json() for event in events[9:]] == [{"last": True}]
    assert plain(list(task.output(events[1].cursor))) == plain(events[2:])


def test_asyncio_output_is_live_and_keeps_its_order_under_backpressure(server: Server) -> None:
    chunks = [b"%100d" % number for number in range(20_000)]

    async def main() -> None:
        seen = asyncio.Event()

        async def handle(job: aio.Job) -> None:
            for chunk in chunks:
                await job.write(chunk)
                await seen.wait()

        async with await aio.connect(server.stable) as bus, await bus.tasks.work("work", handle):
            received = []
            async for event in (await bus.tasks.submit("work")).output():
                seen.set()
                received.append(event)
            assert [event.data for event in received[1:]] == chunks

    asyncio.run(main())


def test_handler_and_viewer_see_that_output_is_cut(client: Client) -> None:
    def handle(job: Job) -> str:
        while not job.output_cut:
            job.write(bytes(100_000))
            job.flush()
        return job.output_cut

    client.tasks.setup_output(max_age=600)
    assert stream_info(client, "TASK_OUTPUT")["config"]["max_age"] == 600e9
    with client.tasks.work("work", handle):
        task = client.tasks.submit("work")
        assert task.result() == b"limit"
    assert list(task.output())[-1] == ringbolt.OutputCut("limit")


def test_answer_that_is_not_json_rejects_the_task_and_a_retry_asks_again(client: Client) -> None:
    def handle(job: Job) -> object:
        return job.received.json() if job.received else job.suspend(signal="approval")

    with client.tasks.work("work", handle):
        task = client.tasks.submit("work")
        task.answer(task.question(), "yes")
        with pytest.raises(ringbolt.TaskFailedError, match=r"rejected.*the signal is not JSON"):
            task.result()
        task.retry()
        task.answer(task.question(), True)
        assert task.result_json() is True


def test_status_and_job_follow_a_suspension_and_a_retry(client: Client) -> None:
    def handle(job: Job) -> object:
        if job.step == 1:
            return job.suspend(signal="go on", timeout=30 * 86400, note="Größe?\n")
        job.checkpoint(job.received.json())
        if job.generation == 1:
            raise ringbolt.RejectTask
        return job.state

    with client.tasks.work("work", handle):
        task = client.tasks.submit("work")
        waiting = task.wait_for_signal().waiting
        assert (waiting.signal, waiting.note) == ("go on", "Größe?\n")
        assert waiting.until > time.time() + 29 * 86400
        assert [status.id for status in client.tasks.list_tasks(state="suspended")] == [task.id]
        assert next(task.progress()).waiting
        assert task.signal("other").signals == ("other",)
        task.answer(waiting.question, True)
        with pytest.raises(ringbolt.TaskFailedError):
            task.result()
        assert [(run.step, run.attempt) for run in task.status().attempts] == [(1, 1), (2, 1)]
        task.retry()
        assert task.result_json() is True
    with pytest.raises(ringbolt.ApiError) as refusal:
        task.signal()
    assert refusal.value.code == 412


def test_child_inherits_the_tenant_and_the_trace(client: Client) -> None:
    def handle(job: Job) -> object:
        if job.parent:
            return [job.parent, job.tenant, job.headers["traceparent"]]
        if job.woken:
            return job.children()[0].json()
        assert [job.spawn("work", name="only").existed for _ in range(2)] == [False, True]
        return job.suspend(children=True)

    with client.tasks.work("work", handle, attempts=1):
        task = client.tasks.submit("work", id="p", tenant="a b", headers={"traceparent": "t"})
        assert task.result_json() == ["p", "a b", "t"]
    assert task.status().children == len(client.tasks.list_tasks(parent="p")) == 1


def test_concurrent_spawns_keep_their_order_through_a_restart(server: Server) -> None:
    async def handle(job: aio.Job) -> object:
        if job.parent:
            return job.data
        if job.woken:
            return [child.json() for child in await job.children()]
        server.process.send_signal(signal.SIGSTOP)
        spawns = []
        for number in range(20):
            spawns.append(asyncio.create_task(job.spawn("work", number)))
            await asyncio.sleep(0.01)
            if number == 10:
                server.kill()
                server.start()
        await asyncio.gather(*spawns)
        return job.suspend(children=True)

    async def main() -> None:
        async with (
            await aio.connect(server.stable, reconnect_delay_max=0.01, request_timeout=30) as bus,
            await bus.tasks.work("work", handle),
        ):
            assert await bus.tasks.call_json("work") == list(range(20))

    asyncio.run(main())


@pytest.mark.parametrize(
    ("handler", "error"),
    [
        (lambda job: job.suspend(), "signal"),
        (lambda job: job.suspend(timeout=-1), "timeout"),
        (lambda job: job.suspend(timeout=1e12), "100 years"),
        (lambda job: job.suspend(signal=7), "signal"),
        (lambda job: job.suspend(signal="a", note="?" * 3000), "note"),
        (lambda job: job.suspend(bytes(20_000_000), signal="a"), "bytes"),
        (lambda job: job.suspend(signal="a") and None, "must return"),
    ],
)
def test_invalid_suspension_rejects_the_task(client: Client, handler: object, error: str) -> None:
    with client.tasks.work("work", handler), pytest.raises(ringbolt.TaskFailedError, match=error) as failure:
        client.tasks.call("work")
    assert failure.value.reason == "rejected"


@pytest.mark.parametrize("interrupt", [False, True])
def test_cancelling_a_parent_interrupts_only_children_that_opted_in(
    server: Server, caplog: pytest.LogCaptureFixture, interrupt: bool
) -> None:
    ends = []

    async def main() -> None:
        started = asyncio.Event()

        async def handle(job: aio.Job) -> object:
            if job.data == b"next":
                return ends
            if not job.parent:
                await job.spawn("work")
                return job.suspend(children=True)
            try:
                started.set()
                await job.wait_canceled()
                await asyncio.sleep(3600 if interrupt else 0.1)
            except asyncio.CancelledError:
                await asyncio.sleep(0.01)
                ends.append("interrupted")
                raise
            ends.append("finished")
            await job.write("too late")
            return ends.append("written")

        async with await aio.connect(server.stable) as bus:
            before = asyncio.all_tasks()
            async with await bus.tasks.work("work", handle, interrupt=interrupt):
                parent = await bus.tasks.submit("work")
                await started.wait()
                await parent.cancel()
                assert await bus.tasks.call_json("work", "next") == [
                    "interrupted" if interrupt else "finished"
                ]
            assert asyncio.all_tasks() == before

    asyncio.run(main())
    assert not caplog.records


def test_rate_limited_for_over_a_day_is_the_longest_pause() -> None:
    assert [ringbolt.RateLimited(time).duration for time in (5, 86_401, float("inf"))] == [5, 86_400, 86_400]
    with pytest.raises(ringbolt.InvalidError):
        ringbolt.RateLimited(float("nan"))


def test_datetime_is_a_start_and_a_selector(client: Client) -> None:
    start = datetime.now(UTC) + timedelta(days=30)
    late = client.tasks.submit("work", start=start)
    assert late.status().waiting.until == pytest.approx(start.timestamp(), abs=1)
    late.cancel()
    assert client.tasks.retry_all(state="canceled", since=start).changed == []


def test_schedule_takes_json_and_a_rate_the_number_0(client: Client) -> None:
    inputs = []
    with client.tasks.work("work", lambda job: inputs.append(job.json())):
        client.tasks.schedule("work", [1], name="tick", cron="@every 1s")
        wait_until(lambda: inputs)
    assert (inputs[0], client.tasks.configure("work", rate=0).rate) == ([1], None)


def test_bad_arguments_are_named(client: Client) -> None:
    tasks = client.tasks
    for call, error in [
        (lambda: tasks.submit("work", float("nan")), "JSON"),
        (lambda: tasks.submit("work", {1}), "set"),
        (lambda: tasks.submit("work", start=60), "start"),
        (lambda: tasks.submit("work", delay="1m"), "delay"),
        (lambda: tasks.call("work", tenat="a"), "tenat"),
        (lambda: tasks.configure("work", rate=100), "rate"),
        (lambda: tasks.configure("work", concurrency=-1), "concurrency"),
        (lambda: tasks.schedule("work", name="a", cron="@daily", delay=1), "delay"),
        (lambda: tasks.list_tasks(state="asleep"), "asleep"),
        (lambda: tasks.cancel_all(), "capability"),
        (lambda: tasks.work("work", print, interrupt=True), "thread"),
    ]:
        with pytest.raises((TypeError, ringbolt.InvalidError), match=error):
            call()
    assert tasks.list_tasks() == []


@pytest.mark.parametrize("seconds", [1e12, 1e300, float("nan")])
def test_duration_beyond_the_servers_limit_is_an_error(client: Client, seconds: float) -> None:
    tasks = client.tasks
    endless = tasks.submit("work", deadline=float("inf"))
    for call, names in [
        (partial(tasks.submit, "work"), ["delay", "deadline", "attempt_timeout"]),
        (partial(tasks.schedule, "work", name="a", cron="@daily"), ["deadline", "attempt_timeout"]),
        (partial(tasks.work, "work", print), ["wait", "backoff", "attempt_timeout"]),
        (partial(tasks.configure, "work"), ["pause"]),
        (endless.retry, ["deadline"]),
        (ringbolt.RetryTask, ["delay"]),
    ]:
        for name in names:
            with pytest.raises(ringbolt.InvalidError, match=f"^{name} must"):
                call(**{name: seconds})
    assert [task.id for task in tasks.list_tasks()] == [endless.id]


def test_character_that_is_split_between_chunks_arrives_whole(client: Client) -> None:
    def handle(job: Job) -> None:
        for part in [b"a\xf0", b"\x9f", b"\x98\x80b\xff"]:
            job.write(part)

    with client.tasks.work("work", handle):
        task = client.tasks.submit("work")
        _, *chunks = task.output()
    assert [chunk.text for chunk in chunks] == ["a", "", "\U0001f600b\ufffd"]
    for index, chunk in enumerate(chunks, 1):
        assert [later.text for later in task.output(chunk.cursor)] == [later.text for later in chunks[index:]]
    # The other clients write and read the same suffix.
    assert chunks[1].cursor.endswith("~f09f")
    with pytest.raises(ringbolt.InvalidError, match="cursor"):
        next(task.output(f"{chunks[2].cursor}~zz"))


def test_error_filter_searches_the_whole_last_error_except_its_stack_frames(client: Client) -> None:
    def check_quota(job: Job) -> None:
        text = "x" * 300 + " no Quota"
        if job.id == "unfinished":
            raise ringbolt.RetryTask(text, delay=3600)
        raise ringbolt.RejectTask(text if job.id == "long" else "bug")

    with client.tasks.work("work", check_quota):
        unfinished, *_ = [client.tasks.submit("work", id=id) for id in ("unfinished", "long", "frame")]
        wait_until(lambda: unfinished.status().errors and len(client.tasks.list_tasks(state="failed")) == 2)
    assert [(task.id, task.errors) for task in client.tasks.list_tasks(error="quota")] == [("long", ())]
    assert client.tasks.cancel_all(error="quota").changed == ["unfinished"]
    assert client.tasks.retry_all(error="quota").changed == ["long"]
