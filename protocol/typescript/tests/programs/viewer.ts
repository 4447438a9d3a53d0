// viewer.js SERVERS JOURNAL ID...: appends the tasks' output to a file, from the cursors that it has there.

import { appendFileSync, readFileSync, truncateSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { entriesOf, join, parseJournal } from "../support/agent.js";

const [servers = "", journal = "", ...ids] = process.argv.slice(2);
const saved = readFileSync(journal, { flag: "a+" });
// A kill may have cut the last line.
truncateSync(journal, saved.lastIndexOf("\n") + 1);
const cursors = new Map(parseJournal(saved.toString()).map(({ id, cursor }) => [id, cursor]));
const bus = await join(servers);
console.log("ready");

await Promise.all(
  ids.map(async (id) => {
    for await (const entry of entriesOf(bus, id, cursors.get(id))) {
      appendFileSync(journal, `${JSON.stringify(entry)}\n`);
      // This lets kills fall between the chunks of one answer.
      await sleep(30);
    }
  }),
);
process.exit(0);
