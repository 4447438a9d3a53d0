"""What one caller of ringbolt-a2a cannot do to approvers and to other callers."""

import json
import resource
import socket
import sys
from contextlib import ExitStack, closing
from http.client import HTTPConnection

import pytest
from a2a_support import Agent, RpcError, message, request, serving
from conftest import Server
from ringbolt import Client, Job
from ringbolt.a2a._settings import TOKEN_VARIABLE, parse_settings

pytestmark = pytest.mark.both_wheels


def address_of(agent: Agent) -> tuple[str, int]:
    return agent.http.base_url.host, agent.http.base_url.port


def answer_to(task: dict, text: str, **fields: object) -> dict:
    return message(text, taskId=task["id"], metadata=task["status"]["message"]["metadata"], **fields)


@pytest.mark.parametrize(
    "flags",
    [
        "--allow-signal=approval",
        "--allow-signal=approval --require-question",
        "--allow-signal=approval --conversation=*",
        "--allow-signal=* --conversation=reply",
    ],
)
def test_answer_is_taken_only_by_the_question_that_it_names(
    server: Server, client: Client, flags: str
) -> None:
    def handle(job: Job) -> object:
        answers = (job.state or b"") + (job.received.data if job.received else b"")
        return answers if job.step == 3 else job.suspend(answers, signal="approval")

    with serving(server, signals=flags) as agent, client.tasks.work("work", handle):
        mail = agent.send(message("start"))
        refund = agent.send(first := answer_to(mail, "yes", messageId="1"))
        assert agent.send(first) == refund
        with pytest.raises(RpcError, match="-32004.*no longer open"):
            agent.send(answer_to(mail, "yes"))
        with pytest.raises(RpcError, match="-32602.*ringbolt.question"):
            agent.send(message("yes", taskId=mail["id"]))
        assert agent.call("GetTask", id=mail["id"]) == refund
        # An equal message for another question is no repeat.
        done = agent.send(answer_to(refund, "yes", messageId="1"))
        assert done["artifacts"][0]["parts"][0]["text"] == "yesyes"
        assert agent.send(first) == done


@pytest.mark.parametrize("awaited", ["approval", "*"])
def test_caller_sends_only_the_allowed_signals(server: Server, client: Client, awaited: str) -> None:
    def handle(job: Job) -> object:
        return job.received.data if job.step == 3 else job.suspend(signal=awaited if job.received else "name")

    with serving(server, signals="--conversation=name") as agent, client.tasks.work("work", handle):
        id = agent.send(message("draft"))["id"]
        answer = message("Ada", taskId=id)
        waiting = agent.send(answer)
        with pytest.raises(RpcError, match="-32004.*may not send"):
            agent.send(message("true", taskId=id))
        with pytest.raises(RpcError, match="-32004.*may not send"):
            agent.send(answer_to(waiting, "true"))
        assert agent.send(answer) == waiting
        task = client.tasks.get(id)
        task.signal("approval", "false")
        assert (task.result(), task.status().signals) == (b"false", ())


@pytest.mark.parametrize("flags", ["", "--no-signals"])
def test_caller_sends_no_signal_by_default(server: Server, client: Client, flags: str) -> None:
    def handle(job: Job) -> object:
        return "paid" if job.received else job.suspend(signal="approval", note="Refund 5000?")

    with serving(server, signals=flags) as agent, client.tasks.work("work", handle):
        task = agent.send(message("refund"))
        for answer in answer_to(task, "yes"), message("yes", taskId=task["id"]):
            with pytest.raises(RpcError, match="-32004.*may not send"):
                agent.send(answer)
        assert agent.call("GetTask", id=task["id"]) == task


@pytest.mark.parametrize(
    "flags",
    [
        "--no-signals --conversation=a",
        "--no-signals --allow-signal=a",
        "--require-question --conversation=a",
        "--allow-signal=a --conversation=a",
    ],
)
def test_contradicting_flags_are_refused(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], flags: str
) -> None:
    monkeypatch.setattr(sys, "argv", ["ringbolt-a2a", "work", *flags.split()])
    with pytest.raises(SystemExit):
        parse_settings()
    assert "not both" in capsys.readouterr().err.splitlines()[-1]


def test_messages_of_different_users_with_one_id_get_their_own_tasks(server: Server) -> None:
    plain = message("balance", messageId="1")
    requests = [{"message": plain}]
    for user in "ada", "bob":
        metadata = {"metadata": {"user": user, "role": "guest"}}
        requests.append({"message": plain} | metadata)
        for fields in metadata, {"referenceTaskIds": [user]}, {"extensions": [f"urn:{user}"]}:
            requests.append({"message": plain | fields})

    def send_all() -> list[str]:
        with serving(server) as agent:
            at_once = {"returnImmediately": True}
            return [agent.call("SendMessage", **one, configuration=at_once)["task"]["id"] for one in requests]

    ids = send_all()
    assert ids[0] == "a2a-27eba033ee09e8150bf0b6e996bdc12e", "stored tasks have this id"
    assert len(set(ids)) == len(requests) and send_all() == ids


def test_silent_connections_give_way_to_callers_and_are_closed(
    server: Server, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(TOKEN_VARIABLE, "secret")
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 2048), hard))
    with serving(server) as agent, ExitStack() as stack:
        agent.http.headers["Authorization"] = "Bearer secret"
        events = agent.stream("SendStreamingMessage", message=message("a"))
        next(events)
        silent = [stack.enter_context(socket.create_connection(address_of(agent), 60)) for _ in range(1000)]
        assert agent.http.post("/", json=request("ListTasks")).status_code == 200

        for token, status in ("secret", 200), ("wrong", 401):
            used = stack.enter_context(closing(HTTPConnection(*address_of(agent), timeout=60)))
            headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
            used.request("POST", "/", json.dumps(request("ListTasks")), headers)
            with used.getresponse() as response:
                assert response.status == status and response.read()
            used.sock.sendall(b"POST / HTTP/1.1\r\n")
            silent.append(used.sock)
        assert all(connection.recv(1) == b"" for connection in silent)

        with client.tasks.work("work", lambda job: "done"):
            assert list(events)[-1]["statusUpdate"]["status"]["state"] == "TASK_STATE_COMPLETED"
