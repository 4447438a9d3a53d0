// Finds out on the live page why 50 tasks have failed, runs them again, and answers questions. live_page.rs
// runs this in a network namespace. A third argument names a directory for screenshots.

const assert = require("node:assert/strict");
const { once } = require("node:events");
const http = require("node:http");
const { setTimeout: sleep } = require("node:timers/promises");
const kit = require("./live_kit.cjs");

const { ADMIN, TOKEN, timeout, start, see, work, inspect, block, ask, confirm, answer } = kit;
const MARKUP = "<img src=x onerror=alert`1`>";
const PARENT = encodeURIComponent(`report&#:${MARKUP}\u202e`);
let page;

async function repairFailures() {
  const reruns = [];
  const callback = (_, job) => {
    if (!job.reply) return;
    const { number } = job.json();
    const isRerun = job.headers.has("Task-Generation");
    const trace = block({ "Error-Detail": encodeURIComponent(`Traceback:\n  File "agent.py"\n${MARKUP}`) });
    if (isRerun) reruns.push(number);
    if (isRerun || number >= 50) job.respond(`summary ${MARKUP}`, block({ Ack: "result" }));
    else if (number < 38) job.respond(`-NAK HTTP 429 from the model for request req_${number}`, trace);
    else job.respond(`+TERM document ${number} contains ${MARKUP}`);
  };
  await ask("configure.summarize", { Attempts: "2", Backoff: "10ms..20ms" });
  work("summarize", { callback });
  const numbers = [...Array(300).keys()];
  const tenantOf = (number) => (number % 3 ? "acme" : "globex");
  const call = (number) =>
    ask("call.summarize", { Id: `doc-${number}`, Tenant: tenantOf(number) }, `{"number":${number}}`);
  await Promise.all(numbers.map(call));
  await see("#causes a:first-child", "38summarizeHTTP 429 from the model for request …");
  await see("#failures", "50 tasks failed in the last hour");
  await see("#counts", "250Completed50Failed");
  await see("#causes a:last-child", `12summarizerejected: document … contains ${MARKUP}`);
  await inspect("list");
  await page.click("#causes a");
  await see("#count", "38 of 38");
  await inspect("cause");
  await page.click("#rows >> text=doc-37");
  await see("pre", /attempt 2 on gpu-1: failed\n.*req_37\n +Traceback:\n/);
  await see("pre", '{"number":37}');
  await inspect("failed");
  await page.click("#back");
  await confirm("Retry 38 tasks", "Retried 38 of 38");
  await page.click("#causes a:has-text('document')");
  await confirm("Retry 12 tasks", "Retried 12 of 12");
  await Promise.all(numbers.map(call));
  assert.deepEqual(reruns.sort((one, other) => one - other), numbers.slice(0, 50));
  await page.selectOption("#state", "completed");
  await page.fill("#tenant", "globex");
  await see("#count", "100 of 100");
  await page.click("#rows a[href]");
  await see("pre", `summary ${MARKUP}`);
}

async function cancelFamily() {
  await ask("submit.plan", { Id: "root", Tenant: "family" });
  await ask("submit.plan", { Id: "branch", Parent: "root", "Parent-Capability": "plan" });
  await ask("submit.plan", { Id: "leaf", Parent: "branch", "Parent-Capability": "plan" });
  const rounds = [];
  page.on("request", (request) => {
    if (request.method() === "POST") rounds.push(new URL(request.url()).searchParams.getAll("key"));
  });
  await page.goto(`${ADMIN}/live#/tasks?tenant=family`);
  await confirm("Cancel 3 tasks", "Canceled 3 of 3");
  assert.deepEqual(rounds, [["1:plan:root"], ["1:plan:branch"], ["1:plan:leaf"]]);
  await page.selectOption("#state", "canceled");
  rounds.length = 0;
  await confirm("Retry 3 tasks", "Retried");
  assert.deepEqual(rounds, [["1:plan:root"], ["1:plan:branch", "1:plan:leaf"]]);
  await see("#counts", "3Queued");
}

async function changeMoreThanOnePage() {
  for (let first = 0; first < 1100; first += 100) {
    const ids = Array.from({ length: 100 }, (_, number) => `bulk-${first + number}`);
    await Promise.all(ids.map((Id) => ask("call.bulk", { Id, Deadline: "1ms" })));
  }
  await page.goto(`${ADMIN}/live#/tasks?capability=bulk`);
  await see("#rows", "bulk-1099");
  await confirm("Retry all…", "Retried 1100 of 1100");
  await confirm("Cancel all…", "Canceled 1100 of 1100");
  await inspect("bulk");
}

async function followParent() {
  await ask("submit.report", { Id: PARENT }, "Write the weekly report");
  const { value: job } = await work("report")[Symbol.asyncIterator]().next();
  const write = (Chunk, text) =>
    ask("write.report", { Id: PARENT, Run: job.headers.get("Task-Run"), Chunk }, text);
  await write("0", "Sales rose ");
  await page.click("nav >> text=Tasks");
  await page.click("#rows >> text=report&#:");
  await see("#output", "Sales rose");
  await write("1", `by 4%.\n${MARKUP}\u202e`);
  await see("#output", "4%");
  assert.equal(await page.textContent("#output"), `attempt 1Sales rose by 4%.\n${MARKUP}\\u{202e}`);
  for (const Id of ["chart-1", "chart-2"]) {
    await ask("submit.draw", { Id, Parent: PARENT, "Parent-Capability": "report" });
  }
  job.respond("", block({ Ack: "result", Suspend: "true", Signal: "approval", Note: "Send%20it%3F" }));
  await see("#fields", 'Waits forthe signal "approval"');
  await see("#fields", "Not runningit waits for an answer");
  await see("pre", "Send it?");
  await inspect("suspended");
  await page.click("#rows >> text=chart-1");
  await see("#task-id", "chart-1");
  await confirm("Cancel", "Canceled 1 of 1");
  await see("#task-state", "canceled");
  await page.click("#fields a[href]");
  await see("#rows", /chart-2submitted.*chart-1canceled/);
}

async function answerQuestions() {
  const jobs = work("refund")[Symbol.asyncIterator]();
  const suspend = async (note) => {
    const { value: job } = await jobs.next();
    const Note = encodeURIComponent(note);
    job.respond("state", block({ Ack: "result", Suspend: "true", Signal: "approval", Note }));
  };
  const open = (note) => page.locator("#questions > div", { hasText: note }).locator("button").click();
  await ask("submit.refund", { Id: "refund-1", Tenant: "acme" }, "order 7");
  await suspend(`Refund 5 EUR?\n${MARKUP}`);
  await ask("schedule.digest", { Schedule: encodeURIComponent(MARKUP), Cron: "@every 1000h" });
  await ask("configure.digest", { Pause: "1h" });
  await page.goto(`${ADMIN}/live`);
  await see("#questions", `Refund 5 EUR? ${MARKUP}`);
  await see("#schedules", `${MARKUP}runs digest`);
  await see("#pauses", /digestall tasks until .* by hand/);
  await inspect("board");
  await open("5 EUR");
  await page.fill("#answer-data", "yes / é");
  await inspect("answer");
  await page.click("#send");
  await see("#outcome", "taken the answer");
  await suspend("Refund 50 EUR?");
  await open("50 EUR");
  await answer("refund-1", "by someone else");
  await suspend("Refund 500 EUR?");
  await see("#questions", "500 EUR");
  await page.fill("#answer-data", "yes");
  await page.click("#send");
  await see("#answer-error", "no longer open");
  await inspect("stale");
  await page.click("#dismiss");
  await page.fill("#jump-id", "refund-1");
  await page.keyboard.press("Enter");
  await see("#sections", /500 EUR.*order 7.*yes \/ é.*by someone else/s);
  await see("#answer");
  await inspect("asking");
  while ((await ask("delete.refund", { Id: "refund-1", Cancel: "true" })).json().cursor) await sleep(50);
  await see("#empty", "there is no task");
  assert.doesNotMatch(await page.textContent("main"), /EUR|order 7|acme/);
}

async function skipChildThatNoParentAwaits() {
  await ask("submit.pay", { Id: "order", Tenant: "shop" });
  await ask("call.charge", { Id: "charge", Parent: "order", "Parent-Capability": "pay", Deadline: "1ms" });
  await page.goto(`${ADMIN}/live#/tasks?tenant=shop`);
  await confirm("Retry 1 task", "Retried 0 of 1 task. Skipped 1, first charge:");
}

async function visitOtherSite(browser) {
  const site = http.createServer((_, response) => response.end("another site")).listen(3000, "127.0.0.1");
  const other = await browser.newPage();
  await other.goto("http://127.0.0.1:3000");
  const url = `${ADMIN}/overview/tasks/cancel?key=1:draw:chart-2`;
  for (const mode of ["cors", "no-cors"]) {
    const options = { mode, method: "POST", headers: { "Ringbolt-Admin": "1" } };
    await other.evaluate((request) => fetch(...request).catch(() => {}), [url, options]);
  }
  assert.equal((await ask("get", { Id: "chart-2" })).json().state, "submitted");
  await other.setContent(`<iframe src="${ADMIN}/live#token=${TOKEN}&/tasks?id=chart-2"></iframe>`);
  await other.frameLocator("iframe").locator("#task").waitFor({ timeout });
  assert.ok(await other.frameLocator("iframe").locator("#cancel").isHidden());
  await other.close();
  site.close();
}

async function signIn() {
  await page.click("#sign-out");
  await page.click("nav >> text=Tasks");
  await page.fill("#task-token", "wrong");
  await page.keyboard.press("Enter");
  await see("#task-refused");
  await inspect("locked");
  await page.fill("#task-token", TOKEN);
  await page.keyboard.press("Enter");
  await page.click("#rows a[href]:has-text('report&#:')");
  await confirm("Cancel", "Canceled 1 of 1");
  await see("#rows", "chart-2canceled");
}

// Only a listener for other hosts asks for a token at once. This one is alone in its network namespace.
async function readWithTokenForTasks(browser) {
  const refusals = [];
  await kit.connectBus();
  const jobs = work("ticket")[Symbol.asyncIterator]();
  await ask("submit.ticket", { Id: "ticket-1" }, "My parcel is late.");
  const { value: job } = await jobs.next();
  job.respond("", block({ Ack: "result", Suspend: "true", Signal: "approval", Note: "Send%20it%3F" }));
  page = await kit.openPage(browser);
  await page.goto(`${ADMIN}/live#/connections`);
  await page.fill("#token", TOKEN);
  page.on("response", (response) => response.status() >= 400 && refusals.push(response.url()));
  await page.keyboard.press("Enter");
  await see("#questions", "Send it?");
  await see("#rows", "it waits for an answer");
  const actions = page.locator("button:visible", { hasText: /^(Answer|Retry|Cancel)/ });
  assert.deepEqual([await page.locator("nav a").allTextContents(), await actions.count()], [["Tasks"], 0]);
  await inspect("support");
  await page.click("#questions a");
  await see("#sections", "My parcel is late.");
  await inspect("support-task");
  assert.deepEqual([await actions.count(), refusals], [0, []]);
}

async function main() {
  const server = await start("--admin-token-file=token");
  const browser = await kit.launch();
  page = await kit.openPage(browser);
  await page.goto(`${ADMIN}/live#token=${TOKEN}`);
  await page.click("nav >> text=Tasks");
  await see("#empty", "No task was found");
  const bus = await kit.connectBus();
  await repairFailures();
  await cancelFamily();
  await changeMoreThanOnePage();
  await skipChildThatNoParentAwaits();
  await answerQuestions();
  await followParent();
  await visitOtherSite(browser);
  await bus.close();
  await signIn();
  await page.close();
  server.kill();
  await once(server, "exit");
  await start("--admin-tasks-token-file=token", "--admin=0.0.0.0:9090");
  await readWithTokenForTasks(browser);
  assert.deepEqual(kit.faults, []);
  await browser.close();
}

main().then(() => process.exit(0));
