"""Returns the results of durable jobs with nats-py's `respond`. The argument is the server's address."""

import asyncio
import sys

import nats
from nats.aio.msg import Msg


async def work(job: Msg) -> None:
    if job.data == b"bad":
        await job.term()
    else:
        await job.respond(job.data.upper())


async def main() -> None:
    async with await nats.connect(f"nats://{sys.argv[1]}") as client:
        streams = client.jetstream()
        await streams.add_stream(name="RESULTS", subjects=["results.*"])
        outcomes = await client.subscribe("results.*")
        await client.subscribe("jobs", queue="w;ack;durable;prefetch=1", cb=work)
        for name in ["good", "bad"]:
            await streams.publish("jobs", name.encode(), headers={"Ringbolt-Result": f"results.{name}"})
            assert (await outcomes.next_msg(timeout=20)).subject == f"results.{name}"
        good = await streams.get_last_msg("RESULTS", "results.good")
        # `respond` sends the job's headers back, of which the result subject must not travel on.
        assert good.data == b"GOOD" and "Ringbolt-Result" not in (good.headers or {}), good
        bad = await streams.get_last_msg("RESULTS", "results.bad")
        assert not bad.data and (bad.headers or {})["Ringbolt-Reason"] == "rejected", bad
        assert (await streams.stream_info("RESULTS")).state.messages == 2


asyncio.run(main())
