// The steps of a task in plain nats.js, without checks, retries or extensions.

import { headers, type Msg, type NatsConnection, nuid, type Payload } from "@nats-io/transport-node";

const CAPABILITY = "plain";
const SUBJECT = `$TASK.job.${CAPABILITY}`;
const timeout = 60_000;

function request(
  nc: NatsConnection,
  subject: string,
  data: Payload,
  fields: Record<string, string>,
): Promise<Msg> {
  const block = headers();
  for (const [name, value] of Object.entries(fields)) block.append(name, value);
  return nc.request(subject, data, { headers: block, timeout });
}

async function store(...args: Parameters<typeof request>): Promise<void> {
  const { error } = (await request(...args)).json<{ error?: { description: string } }>();
  if (error) throw new Error(error.description);
}

export async function work(nc: NatsConnection, slots: number): Promise<void> {
  async function echo(job: Msg): Promise<void> {
    const records = `$TASK.state.${job.headers?.get("Task-Id") ?? ""}`;
    await store(nc, `${records}.working.1`, "", {
      "Task-Capability": CAPABILITY,
      "Task-Attempt": "1",
      "Task-Worker": CAPABILITY,
      "Nats-Expected-Last-Subject-Sequence": "0",
      "Nats-Expected-Last-Subject-Sequence-Subject": `${records}.final`,
    });
    await request(nc, job.reply ?? "", job.data, { "Ringbolt-Ack": "result" });
  }
  const queue = `task-${CAPABILITY};ack;durable;ordered=header:Task-Key;prefetch=1;slots=${slots}`;
  nc.subscribe(SUBJECT, { queue, callback: (_, job) => void echo(job) });
  await nc.flush();
}

export async function roundTrip(nc: NatsConnection, data: Uint8Array): Promise<Uint8Array> {
  const id = nuid.next();
  const final = `$TASK.state.${id}.final`;
  const deadline = new Date(Date.now() + 7 * 86_400_000).toISOString();
  await store(nc, SUBJECT, data, {
    "Task-Id": id,
    "Nats-Msg-Id": id,
    "Ringbolt-Result": final,
    "Ringbolt-Deadline": deadline,
  });
  await store(nc, `$TASK.state.${id}.submitted`, "", {
    "Task-Capability": CAPABILITY,
    "Task-Deadline": deadline,
  });
  const event = nc.subscribe(`$TASK.event.${id}.final`, { max: 1, callback: () => undefined });
  for (;;) {
    const reply = await nc.request("$JS.API.STREAM.MSG.GET.TASKS", JSON.stringify({ last_by_subj: final }), {
      timeout,
    });
    const { message } = reply.json<{ message?: { data: string } }>();
    if (message) {
      event.unsubscribe();
      return Buffer.from(message.data, "base64");
    }
    await event.closed;
  }
}
