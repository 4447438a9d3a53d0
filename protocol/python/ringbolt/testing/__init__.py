"""Runs a handler without a server, for unit tests. The handler gets the real Job over a fake backend."""

from ._backend import Outcome, Run
from ._task import FakeTask

__all__ = ["FakeTask", "Outcome", "Run"]
