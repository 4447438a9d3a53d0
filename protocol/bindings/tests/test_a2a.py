"""ringbolt-a2a, with the official clients and with plain JSON-RPC."""

import asyncio
import json
import os
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack
from importlib.metadata import distribution
from pathlib import Path
from subprocess import PIPE

import pytest
import ringbolt
import ringbolt.a2a
from a2a_support import COMMAND, Agent, RpcError, message, request, serving
from conftest import Server, guide_examples, reserved_port, run
from ringbolt import Client, Job
from ringbolt.a2a._settings import TOKEN_VARIABLE, Signals, parse_settings

pytestmark = pytest.mark.both_wheels
CARD = "/.well-known/agent-card.json"


@pytest.fixture
def agent(server: Server) -> Iterator[Agent]:
    with serving(server) as agent:
        yield agent


def texts(task: dict) -> dict[str, str]:
    return {artifact["artifactId"]: artifact["parts"][0]["text"] for artifact in task["artifacts"]}


def test_guide_with_a_worker_that_is_silent_for_longer_than_the_clients_timeout(server: Server) -> None:
    assert distribution("ringbolt").entry_points["ringbolt-a2a"].load() is ringbolt.a2a.main
    description = "--description=Greets you by name"
    with serving(server, description, capability="greet", signals="--allow-signal=name") as agent:
        [(program, output)] = guide_examples("agents.md", "python", server, after="\n## A2A\n")
        before, suspend, after = program.partition("return job.suspend(")
        assert suspend
        program = f"{before}await asyncio.sleep(6); {suspend}{after}"
        assert run(sys.executable, "-c", program.replace("http://127.0.0.1:9999", agent.url)) == output


@pytest.mark.parametrize(
    ("runtime", "program"),
    [(sys.executable, "a2a_client.py"), ("node", "a2a_client.cjs")],
    ids=["python", "javascript"],
)
def test_official_client_finishes_a_task_while_the_agent_is_replaced(
    server: Server, client: Client, monkeypatch: pytest.MonkeyPatch, runtime: str, program: str
) -> None:
    go = threading.Semaphore(0)

    def handle(job: Job) -> object:
        if job.received:
            job.write("sent")
            return job.data + b" " + job.received.data
        job.write("before ")
        for word in "between ", "after":
            assert go.acquire(timeout=60)
            job.write(word)
        return job.suspend(signal="go on?", note="Send it?", timeout=30 * 86400)

    monkeypatch.setenv("RINGBOLT_A2A_TOKEN", "secret")
    monkeypatch.setenv("NODE_PATH", os.environ["RINGBOLT_NODE_MODULES"])
    with reserved_port() as port, client.tasks.work("work", handle), ExitStack() as stack:
        listen = f"--listen=127.0.0.1:{port.getsockname()[1]}"
        with serving(server, listen) as first:
            command = [runtime, Path(__file__).with_name(program), first.url]
            caller = stack.enter_context(subprocess.Popen(command, stdin=PIPE, stdout=PIPE, text=True))
            stack.callback(caller.kill)
            assert caller.stdout.readline() == "streaming\n"
        go.release()
        with serving(server, listen, signals="--allow-signal=*"):
            print(file=caller.stdin, flush=True)
            assert caller.stdout.readline() == "resubscribed\n"
            go.release()
            assert caller.communicate(timeout=60)[0].splitlines() == [
                "TASK_STATE_INPUT_REQUIRED Send it?",
                "TASK_STATE_COMPLETED",
                "before between after|sent|draft yes",
            ]


def test_repeated_and_late_messages_have_no_effect_on_any_copy(
    server: Server, client: Client, agent: Agent
) -> None:
    def handle(job: Job) -> object:
        answers = (job.state or b"") + (job.received.data if job.received else b"")
        return answers if job.step == 3 else job.suspend(answers, signal="*", note=f"question {job.step}")

    with serving(server) as other:
        first = message("start", contextId="chat é")
        with client.tasks.work("work", handle):
            task = agent.send(first)
            assert other.send(first) == task and task["contextId"] == "chat é"
            assert other.send(first | {"parts": [{"text": "of another caller"}]})["id"] != task["id"]
        one, late, two = (message(text, taskId=task["id"]) for text in ("1", "late", "2"))
        assert agent.send(one, wait=False) == other.send(one, wait=False)
        with pytest.raises(RpcError, match="-32004"):
            other.send(late)
        with pytest.raises(RpcError, match="-32602.*contextId"):
            other.send(two | {"contextId": "other"})
        with client.tasks.work("work", handle):
            for copy in agent, other:
                assert copy.send(one)["status"]["message"]["parts"] == [{"text": "question 2"}]
            assert texts(agent.send(two)) == texts(other.send(two)) == {"result": "12"}
    for method, params, code in [
        ("SendMessage", {"message": late}, "-32004"),
        ("SubscribeToTask", {"id": task["id"]}, "-32004"),
        ("CancelTask", {"id": task["id"]}, "-32002"),
    ]:
        with pytest.raises(RpcError, match=code):
            agent.call(method, **params)


def test_signal_for_a_step_is_refused_unless_it_starts_that_step(client: Client) -> None:
    def status(name: str, step: int) -> int | None:
        headers = {"Task-Id": "t", "Task-Signal": name, "Task-Step": str(step)}
        return client.request("$TASKAPI.signal.work", headers=headers).status

    with client.tasks.work("work", lambda job: job.suspend(signal="go")):
        task = client.tasks.submit("work", id="t")
        task.wait_for_signal()
        assert [status("go", 3), status("other", 2), status("go", 2)] == [412, 412, None]
        assert (task.wait_for_signal().step, status("go", 2), task.status().signals) == (3, 412, ())


def test_stream_outlasts_the_server_and_a_new_attempt_replaces_its_output(
    server: Server, client: Client, agent: Agent
) -> None:
    seen = threading.Event()

    def handle(job: Job) -> None:
        assert seen.wait(60)
        job.write(b"%d\xc3" % job.attempt)
        job.write(b"\xa9")
        if job.attempt == 1:
            raise ringbolt.RetryTask(delay=0.01)

    events = agent.stream("SendStreamingMessage", message=message("a"))
    id = next(events)["task"]["id"]
    server.kill()
    server.start()
    with client.tasks.work("work", handle):
        assert next(events)["statusUpdate"]["status"]["state"] == "TASK_STATE_WORKING"
        seen.set()
        *updates, end = [next(iter(event.values())) for event in events]
    chunks = [(update.get("append", False), update["artifact"]["parts"][0]["text"]) for update in updates]
    assert chunks == [(False, "1"), (True, "é"), (False, ""), (True, "2"), (True, "é")]
    assert end["status"]["state"] == "TASK_STATE_COMPLETED"
    assert texts(agent.call("GetTask", id=id)) == {"output-1": "2é"}
    client.request("$JS.API.STREAM.PURGE.TASK_OUTPUT")
    assert agent.call("GetTask", id=id)["artifacts"][0]["metadata"]["cut"] == "expired"


def test_new_attempt_keeps_the_output_from_before_its_checkpoint(client: Client, agent: Agent) -> None:
    def handle(job: Job) -> None:
        if not job.state:
            job.write(b"Plan \xc3")
            job.checkpoint("planned")
        job.write(b"\xa9 %d" % job.attempt)
        if job.attempt < 3:
            raise ringbolt.RetryTask(delay=0.01)

    events = agent.stream("SendStreamingMessage", message=message("a"))
    id = next(events)["task"]["id"]
    shown = ""
    with client.tasks.work("work", handle):
        for update in (event["artifactUpdate"] for event in events if "artifactUpdate" in event):
            shown = (shown if update.get("append") else "") + update["artifact"]["parts"][0]["text"]
    assert texts(agent.call("GetTask", id=id)) == {"output-1": shown} == {"output-1": "Plan é 3"}


def test_subscription_stays_open_through_questions_until_the_end(client: Client, agent: Agent) -> None:
    def handle(job: Job) -> object:
        if job.step == 3:
            job.write("thanks")
        return "done" if job.step == 4 else job.suspend(signal="go", note=f"question {job.step}")

    seen = []
    with client.tasks.work("work", handle):
        id = agent.send(message("a"))["id"]
        for event in agent.stream("SubscribeToTask", id=id):
            if update := event.get("artifactUpdate"):
                seen.append(update["artifact"]["parts"][0]["text"])
            elif question := event.get("statusUpdate", {}).get("status", {}).get("message"):
                seen.append(question["parts"][0]["text"])
                client.tasks.get(id).answer(question["metadata"]["ringbolt.question"])
    assert seen == ["question 1", "question 2", "thanks", "question 3", "done"]
    assert event["statusUpdate"]["status"]["state"] == "TASK_STATE_COMPLETED"


def test_list_is_ordered_by_the_last_update(client: Client, agent: Agent) -> None:
    with client.tasks.work("work", lambda job: job.suspend(signal="go")):
        older, newer = (agent.send(message("a")) for _ in range(2))
        # Timestamps count milliseconds.
        time.sleep(0.002)
        answered = agent.send(message("b", taskId=older["id"]))
    assert agent.call("ListTasks")["tasks"] == [answered, newer]
    recent = agent.call("ListTasks", statusTimestampAfter=answered["status"]["timestamp"])
    assert recent["tasks"] == [answered]


def test_list_orders_a_question_by_its_own_time(client: Client, agent: Agent) -> None:
    def handle(job: Job) -> ringbolt.Suspension:
        if job.data == b"slow":
            running.set()
            may_ask.wait(60)
        return job.suspend(signal="go")

    running, may_ask = threading.Event(), threading.Event()
    with client.tasks.work("work", handle, concurrency=2):
        slow = agent.send(message("slow"), wait=False)
        assert running.wait(60)
        quick = agent.send(message("quick"))
        time.sleep(0.002)
        may_ask.set()
        client.tasks.get(slow["id"]).question(60)
    assert [task["id"] for task in agent.call("ListTasks")["tasks"]] == [slow["id"], quick["id"]]


def test_card_can_be_cached(agent: Agent) -> None:
    headers = agent.http.get(CARD).headers
    assert "max-age=" in headers["Cache-Control"]
    assert agent.http.get(CARD, headers={"If-None-Match": headers["ETag"]}).status_code == 304


def test_parts_results_and_failures_are_converted(client: Client, agent: Agent) -> None:
    jobs = []

    def handle(job: Job) -> bytes:
        jobs.append(job)
        if job.data in (b"reject", b"fail"):
            raise ringbolt.RejectTask("no topic") if job.data == b"reject" else ValueError("secret")
        return job.data

    with client.tasks.work("work", handle, attempts=1):
        for parts, data, result in [
            (["a", "é"], "a\né".encode(), {"text": "a\né"}),
            ([{"data": {"n": 3}}], b'{"n":3}', {"data": {"n": 3}}),
            ([{"raw": "/w=="}], b"\xff", {"raw": "/w=="}),
            ([{"url": "urn:a"}], b'{"parts":[{"url":"urn:a"}]}', {"data": {"parts": [{"url": "urn:a"}]}}),
            *(
                ([text], text.encode(), {"text": text})
                for text in ("[9007199254740993]", "[NaN]", "[" * 99 + "]" * 99)
            ),
        ]:
            task = agent.send(message(*parts, metadata={"user": "a\nb"}))
            assert jobs[-1].data == data and result.items() <= task["artifacts"][0]["parts"][0].items()
        sent = json.loads(jobs[-1].headers["A2A-Request"])["message"]
        assert (sent["contextId"], sent["metadata"]) == (task["contextId"], {"user": "a\nb"})
        rejected, failed = (agent.send(message(text))["status"] for text in ("reject", "fail"))
    assert (rejected["state"], rejected["message"]["parts"]) == (
        "TASK_STATE_REJECTED",
        [{"text": "no topic"}],
    )
    assert failed["state"] == "TASK_STATE_FAILED" and "secret" not in str(failed)


def test_only_own_tasks_are_found_listed_and_canceled(client: Client, agent: Agent) -> None:
    with client.tasks.work("work", lambda job: job.parent or job.spawn("work", name="child").id):
        parent = agent.send(message("a", contextId="family"))
    hidden = [client.tasks.submit("other", id="a2a-" + "0" * 32).id, client.tasks.submit("work").id]
    for id in *hidden, texts(parent)["result"]:
        for method in "GetTask", "CancelTask", "SubscribeToTask", "SendMessage":
            with pytest.raises(RpcError, match="^-32001 Task not found$"):
                agent.call(method, id=id, message=message("a", taskId=id))

    ids = [agent.send(message("a", contextId="c"), wait=False)["id"] for _ in range(3)]
    canceled = agent.call("CancelTask", id=ids[0])
    first = agent.call("ListTasks", contextId="c", pageSize=2)
    last = agent.call("ListTasks", contextId="c", pageSize=2, pageToken=first["nextPageToken"])
    assert [task["id"] for task in first["tasks"] + last["tasks"]] == [ids[0], ids[2], ids[1]]
    assert (last["totalSize"], last["nextPageToken"], agent.call("ListTasks")["totalSize"]) == (3, "", 4)
    assert agent.call("ListTasks", statusTimestampAfter=canceled["status"]["timestamp"])["tasks"] == [
        canceled
    ]
    assert agent.call("ListTasks", status="TASK_STATE_COMPLETED", includeArtifacts=True)["tasks"] == [parent]
    assert agent.call("ListTasks", status="UNRECOGNIZED") == agent.call("ListTasks")


def test_malformed_requests_get_the_protocols_errors(client: Client, agent: Agent) -> None:
    def send(*parts: str | dict, **fields: object) -> dict:
        return request("SendStreamingMessage", message=message(*parts, **fields))

    push = {"taskPushNotificationConfig": {"url": "urn:a"}}
    cases = {
        -32700: [b"", b"{", b"\xff", b"[" * 100_000, b"9" * 5000, b"[1e999]", send("\ud800")],
        -32600: [[], [send("a")], 7, send("a") | {"jsonrpc": "1.0"}, send("a" * 5_000_000), [0] * 200_000],
        -32601: [request("message/send")],
        -32602: [
            send(),
            send({}),
            send({"data": {"id": [1234567890123456789]}}),
            send("a", metadata={"id": -(2**53)}),
            send({"raw": "!!!"}),
            request("ListTasks", status="failed"),
            request("ListTasks", status=99),
            send("a", messageId=""),
            send("a", taskId="a", metadata={"ringbolt.question": 7}),
            send("a", taskId="a", metadata={"ringbolt.question": ""}),
            send("a", role="ROLE_AGENT"),
            send("a", contextId="é" * 30),
            send("a" * 3_000_000),
            send("a", metadata={"a": "b" * 70_000}),
            request("GetTask", id=7),
            request("ListTasks", pageSize=0, status=True),
            request("ListTasks", pageToken="a"),
            request("ListTasks", tenant="a"),
        ],
        -32003: [
            request("SendMessage", message=message("a"), configuration=push),
            request("GetTaskPushNotificationConfig"),
        ],
        -32004: [request("GetExtendedAgentCard")],
    }
    for code, bodies in cases.items():
        for body in bodies:
            content = body if isinstance(body, bytes) else json.dumps(body)
            # With "Connection: close", a reset could overtake the refusal of an unread body.
            answer = agent.http.post("/", content=content, headers={"Connection": "keep-alive"})
            assert answer.json()["error"]["code"] == code, content[:200]
    assert (
        agent.http.post("/", json=send("a"), headers={"A2A-Version": "0.3"}).json()["error"]["code"] == -32009
    )
    as_text = agent.http.post("/", json=send("a"), headers={"Content-Type": "text/plain"})
    assert as_text.json()["error"]["code"] == -32005
    assert client.tasks.list_tasks() == []


def test_web_pages_cannot_use_an_agent_without_a_token(agent: Agent) -> None:
    for headers, status in [
        ({"Host": "localhost:1"}, 200),
        ({"Host": "127.0.0.1.example.invalid"}, 403),
        ({"Origin": "null"}, 403),
        ({"Content-Type": "text/plain"}, 415),
    ]:
        assert agent.http.post("/", json=request("ListTasks"), headers=headers).status_code == status
    assert "securitySchemes" not in agent.http.get(CARD).json()


def test_token_guards_everything_but_the_card(unstarted: Server, tmp_path: Path) -> None:
    rules = 'publish: ["$TASKAPI.*.work"], subscribe: ["_INBOX.>"]'
    unstarted.start_with_access(f"users: [{{user: a, password: b, permissions: {{ {rules} }} }}]")
    (tmp_path / "token").write_text("secret\r\n", "utf-16")
    with serving(
        unstarted, f"--token-file={tmp_path}/token", "--option=user=a", "--option=password=b"
    ) as agent:
        card = agent.http.get(CARD).json()
        assert card["capabilities"] == {"streaming": True, "pushNotifications": False}
        assert list(card["securitySchemes"]) == ["bearer"]
        for value in b"", b"Bearer", b"Basic secret", b"Bearer secre", b"Bearer \xff":
            answer = agent.http.post("/", json=request("ListTasks"), headers={"Authorization": value})
            assert (answer.status_code, answer.headers["WWW-Authenticate"]) == (401, "Bearer")
        agent.http.headers["Authorization"] = "bearer secret"
        id = agent.send(message("a"), wait=False)["id"]
        assert agent.call("CancelTask", id=id)["status"]["state"] == "TASK_STATE_CANCELED"
        agent.process.terminate()
        agent.process.wait(30)


@pytest.mark.parametrize("host", ["agent.invalid", "localhost", "[::1]"])
def test_public_url_without_a_token_is_refused(
    host: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(sys, "argv", ["ringbolt-a2a", "work", f"--url=https://{host}/"])
    monkeypatch.delenv(TOKEN_VARIABLE, raising=False)
    with pytest.raises(SystemExit) if host == "agent.invalid" else ExitStack():
        parse_settings()
    assert ("--token-file" in capsys.readouterr().err) == (host == "agent.invalid")
    monkeypatch.setenv(TOKEN_VARIABLE, "secret")
    parse_settings()
    assert not capsys.readouterr().err


def test_bad_flags_are_refused(server: Server) -> None:
    # The capability is invalid, so no case can get as far as listening.
    for flag, error in [
        ("--listen=0.0.0.0:0", "--token-file"),
        ("--listen=9999", "HOST:PORT"),
        (f"--token-file={os.devnull}", "empty"),
        ("--option=colour=red", "NAME=VALUE"),
        ("--allow-signal=", "empty"),
        ("--name=a", "capability"),
    ]:
        ended = subprocess.run(
            [*COMMAND, "a b", f"--server={server.stable}", flag],
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        assert ended.returncode and error in ended.stderr.splitlines()[-1] and "Traceback" not in ended.stderr


@pytest.mark.parametrize("method", ["SendMessage", "SendStreamingMessage"])
@pytest.mark.filterwarnings("ignore:Legacy A2A tracing")
def test_caller_that_disconnects_leaves_its_task_and_no_wait(server: Server, method: str) -> None:
    from a2a.server.routes import create_jsonrpc_routes
    from ringbolt.a2a._guard import Guard
    from ringbolt.a2a._handler import Handler
    from starlette.applications import Starlette

    async def waits_become(count: int) -> None:
        def is_wait(task: asyncio.Task) -> bool:
            frame = task.get_coro()
            while frame and getattr(frame, "__name__", "") != "wait_for_signal":
                frame = getattr(frame, "cr_await", None)
            return bool(frame)

        while sum(map(is_wait, asyncio.all_tasks())) != count:
            await asyncio.sleep(0.01)

    async def main() -> None:
        headers = [(b"host", b"localhost"), (b"content-type", b"application/json"), (b"a2a-version", b"1.0")]
        scope = {"type": "http", "method": "POST", "path": "/", "headers": headers}
        received = asyncio.Queue()
        received.put_nowait(
            {"type": "http.request", "body": json.dumps(request(method, message=message("a"))).encode()}
        )
        async with await ringbolt.aio.connect(server.stable) as bus, asyncio.timeout(60):
            app = Guard(
                Starlette(routes=create_jsonrpc_routes(Handler(bus, "work", Signals()), "/")), None, None
            )
            handling = asyncio.create_task(app(scope, received.get, asyncio.Queue().put))
            await waits_become(1)
            received.put_nowait({"type": "http.disconnect"})
            await handling
            await waits_become(0)
            assert [task.state for task in await bus.tasks.list_tasks()] == ["submitted"]

    asyncio.run(main())
