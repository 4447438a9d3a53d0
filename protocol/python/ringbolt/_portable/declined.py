"""A worker's own backoff for the jobs that it declines.

A leader before 0.6.0 has none, and would send such a job straight back, without end.
"""

from .message import Message, ordinal

JOBS_MAX = 1024
FIRST_SECONDS = 0.1
SECONDS_MAX = 5


class DeclinedJobs:
    def __init__(self) -> None:
        # The next delay by id, generation and step, oldest first.
        self._delays: dict[tuple[str, int, int], float] = {}

    def note(self, job: Message) -> float:
        """Remembers a job, and returns for how long to hold it."""
        name = job.headers["Task-Id"], ordinal(job, "Task-Generation"), ordinal(job, "Task-Step")
        delay = self._delays.get(name)
        if delay is None:
            if len(self._delays) == JOBS_MAX:
                del self._delays[next(iter(self._delays))]
            self._delays[name] = FIRST_SECONDS
        elif "Nats-Task-Declined" not in job.headers:
            self._delays[name] = min(2 * delay, SECONDS_MAX)
            return delay
        return 0
