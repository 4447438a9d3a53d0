"""OpenTelemetry spans for submissions and runs, in programs that have set a tracer provider.

The package does not depend on OpenTelemetry, and imports it only after the program has.
"""

import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING

from .errors import Decline
from .types import Headers

if TYPE_CHECKING:
    from opentelemetry.trace import Span

TASK_ID = "messaging.message.id"


def is_enabled() -> bool:
    if "opentelemetry.trace" not in sys.modules:
        return False
    from opentelemetry import trace

    return not isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider | trace.NoOpTracerProvider)


@contextmanager
def submit_span(
    capability: str, headers: Headers | None, inherited: Headers | None
) -> Iterator[tuple["Span", Headers]]:
    """Yields the span, and the headers with its context added. A caller's own trace context is kept.

    The headers that a child has `inherited` apply outside any span, as on a thread that a handler started.
    """
    from opentelemetry import context, propagate, trace

    given = _carrier(headers)
    parent = context.get_current()
    if "traceparent" in given:
        parent = propagate.extract(given)
    elif inherited and not trace.get_current_span().get_span_context().is_valid:
        parent = propagate.extract(_carrier(inherited))
    with trace.get_tracer("ringbolt").start_as_current_span(
        f"submit {capability}", parent, trace.SpanKind.PRODUCER, _attributes("submit", "send", capability)
    ) as span:
        added: dict[str, str] = {}
        propagate.inject(added, trace.set_span_in_context(span, parent))
        yield span, _pairs(headers) + [(name, value) for name, value in added.items() if name not in given]


@contextmanager
def run_span(capability: str, id: str, step: int, attempt: int, headers: Headers) -> Iterator[None]:
    """Continues the submitter's trace, with its baggage."""
    from opentelemetry import context, propagate, trace

    attributes = _attributes("run", "process", capability)
    attributes.update({TASK_ID: id, "ringbolt.task.step": step, "ringbolt.task.attempt": attempt})
    token = context.attach(propagate.extract(_carrier(headers)))
    declined = None
    try:
        with trace.get_tracer("ringbolt").start_as_current_span(
            f"run {capability}", kind=trace.SpanKind.CONSUMER, attributes=attributes
        ):
            try:
                yield
            except Decline as error:
                # The span must not record it as an error.
                declined = error
    finally:
        context.detach(token)
    if declined:
        raise declined


def _attributes(operation: str, operation_type: str, capability: str) -> dict[str, str | int]:
    return {
        "messaging.system": "ringbolt",
        "messaging.operation.name": operation,
        "messaging.operation.type": operation_type,
        "messaging.destination.name": capability,
    }


def _pairs(headers: Headers | None) -> list[tuple[str, str]]:
    return list(headers.items() if isinstance(headers, Mapping) else headers or ())


def _carrier(headers: Headers | None) -> dict[str, str]:
    return {name.lower(): value for name, value in _pairs(headers)}
