// Finishes a task with the official JavaScript client, as a2a_client.py does.

const { once } = require("node:events");
const { SendMessageRequest, TaskState } = require("@a2a-js/sdk");
const { ClientFactory } = require("@a2a-js/sdk/client");

const options = { serviceParameters: { Authorization: "Bearer secret" } };
const artifacts = new Map();
let task;

const textOf = ({ parts }) => parts[0].content.value;

async function follow(events, announcement) {
  for await (const { payload } of events) {
    if (payload.$case === "task") {
      task = payload.value;
      for (const artifact of task.artifacts) artifacts.set(artifact.artifactId, textOf(artifact));
    } else if (payload.$case === "statusUpdate") {
      task.status = payload.value.status;
    } else {
      const { artifact, append } = payload.value;
      const before = append ? artifacts.get(artifact.artifactId) : "";
      artifacts.set(artifact.artifactId, before + textOf(artifact));
    }
    if (artifacts.size > 0 && announcement) {
      console.log(announcement);
      announcement = undefined;
    }
    if (task.status.state === TaskState.TASK_STATE_INPUT_REQUIRED) break;
  }
  const { state, message } = task.status;
  console.log(TaskState[state] + (message ? ` ${textOf(message)}` : ""));
}

function request(text) {
  const metadata = task?.status.message.metadata;
  const message = { messageId: text, taskId: task?.id, role: "ROLE_USER", parts: [{ text }], metadata };
  return SendMessageRequest.fromJSON({ message });
}

async function main() {
  const agent = await new ClientFactory().createFromUrl(process.argv[2]);
  await follow(agent.sendMessageStream(request("draft"), options), "streaming").catch(console.error);
  await once(process.stdin, "data");
  await follow(agent.resubscribeTask({ id: task.id, tenant: "" }, options), "resubscribed");
  await follow(agent.sendMessageStream(request("yes"), options));
  console.log([...artifacts.values()].join("|"));
}

main();
