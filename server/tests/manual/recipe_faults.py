"""Runs the handlers of docs/guides/recipes.md with harder graphs and failing models, in the page's directory."""

import asyncio
import operator
import os
from typing import Annotated, TypedDict

import assistant
import graph
from langgraph.graph import START, StateGraph
from langgraph.types import interrupt
from pydantic_ai import ModelHTTPError
from pydantic_ai.models.function import FunctionModel
from ringbolt import aio


class State(TypedDict):
    answers: Annotated[list[str], operator.add]


def asking(*questions):
    async def node(_):
        return {"answers": [question + interrupt(question) for question in questions]}

    return node


async def converse(bus, builder):
    """Answers each question in upper case. Returns the questions, the answers and the failed attempts."""
    graph.builder = builder
    task = await bus.tasks.submit("hard", {"answers": []})
    questions = []
    while question := await task.question():
        assert question.note not in questions
        questions.append(question.note)
        await task.answer(question, f'"{question.note.upper()}"')
    status = await task.status()
    return sorted(questions), sorted(status.json()["answers"]), len(status.errors)


async def failed_attempt_repeats_no_node_and_no_answer(bus):
    calls = []

    async def costly(_):
        calls.append("costly")

    async def flaky(_):
        calls.append("flaky")
        assert calls.count("flaky") > 1, "the first call fails"

    builder = StateGraph(State).add_sequence([("a", asking("a")), costly, flaky, ("b", asking("b", "c"))])
    assert await converse(bus, builder.add_edge(START, "a")) == (["a", "b", "c"], ["aA", "bB", "cC"], 1)
    assert calls == ["costly", "flaky", "flaky"]


async def parallel_nodes_and_subgraphs_ask_in_turn(bus):
    async def silent(_):
        interrupt("a")

    inner = StateGraph(State).add_node("c", asking("c")).add_edge(START, "c").compile()
    builder = StateGraph(State)
    for name, node in ("a", silent), ("b", asking("b")), ("inner", inner):
        builder.add_node(name, node).add_edge(START, name)
    assert await converse(bus, builder) == (["a", "b", "c"], ["bB", "cC"], 0)


async def rate_limit_uses_no_attempt(bus):
    refusals = [ModelHTTPError(429, "fake", retry_after=0.1)]

    async def model(*_):
        if refusals:
            raise refusals.pop()
        yield "done"

    with assistant.agent.override(model=FunctionModel(stream_function=model)):
        async with await bus.tasks.work("limited", assistant.handle, attempts=1):
            assert await bus.tasks.call("limited", {"topic": "tides"}) == b"done"


async def main():
    async with await aio.connect(os.environ["RINGBOLT_URL"]) as bus:
        async with await bus.tasks.work("hard", graph.handle, backoff=0.01):
            await failed_attempt_repeats_no_node_and_no_answer(bus)
            await parallel_nodes_and_subgraphs_ask_in_turn(bus)
        await rate_limit_uses_no_attempt(bus)


asyncio.run(main())
