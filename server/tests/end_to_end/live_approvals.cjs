// One task runs, one is queued, and 63 ask for an approval. Each scenario gets a new tab, and a failure does
// not stop the others. live_page.rs runs this in a network namespace.

/* global process, console, setInterval, URL, document, location, sessionStorage */

const assert = require("node:assert/strict");
const kit = require("./live_kit.cjs");

const { ADMIN, TOKEN, see, work, inspect, block, ask, answer, confirm } = kit;
const LONG_NOTE = "The customer writes that the parcel has arrived late and damaged. ".repeat(14);
let page;

const visit = (route) => page.goto(`${ADMIN}/live#token=${TOKEN}&${route}`);
const question = (id) => page.locator("#questions > div", { has: page.getByText(id, { exact: true }) });
const open = (id) => question(id).locator("button").click();
const statusOf = async (Id) => (await ask("get", { Id })).json();
const isChange = (url) => /\/(answer|cancel)$/.test(new URL(url).pathname);

// Submits a task that asks what its input says.
async function refund(Id, Tenant, note = `Refund ${Id}?`) {
  await ask("submit.refund", { Id, Tenant }, note);
  while (!(await statusOf(Id)).waiting);
}

async function prepare() {
  const callback = (_, job) => {
    if (!job.reply) return;
    const asking = { Suspend: "true", Signal: "approval", Note: encodeURIComponent(job.string()) };
    job.respond("", block({ Ack: "result", ...(job.headers.has("Task-Resume") ? {} : asking) }));
  };
  work("refund", { callback });
  work("slow", { callback: (_, job) => job.reply && setInterval(() => job.respond("+WPI"), 1000) });
  await ask("submit.slow", { Id: "runs" });
  await ask("submit.unserved", { Id: "queued" });
  await ask("submit.unserved", { Id: "delayed", Delay: "1h" });
  for (let number = 0; number < 63; number++) await refund(`r${number}`, number < 3 ? "acme" : "globex");
}

// Holds back the page's changes until the returned function is called.
async function holdChanges() {
  let release;
  const released = new Promise((resolve) => (release = resolve));
  await page.route(isChange, (route) => released.then(() => route.continue()));
  return release;
}

async function linkSignsInAndLeavesNoToken() {
  const urls = [];
  page.on("request", (request) => urls.push(request.url().split("#")[0]));
  await visit("/tasks?tenant=acme");
  await see("#count", "3 of 3");
  assert.equal(page.url(), `${ADMIN}/live#/tasks?tenant=acme`);
  await page.reload();
  await see("#count", "3 of 3");
  await page.click("#sign-out");
  await page.click("nav >> text=Tasks");
  await see("#task-login");
  assert.equal(await page.evaluate(() => sessionStorage.length), 0);
  assert.ok(await page.isHidden("#sign-out"));
  // These links do not load the page again.
  await page.evaluate(() => (location.hash = "token=%E0%A4&/tasks"));
  await see("#task-refused");
  await page.evaluate((token) => (location.hash = `token=${token}`), TOKEN);
  await see("#questions", "r62");
  assert.equal(page.url(), `${ADMIN}/live`);
  const { entries } = await (await page.context().newCDPSession(page)).send("Page.getNavigationHistory");
  assert.doesNotMatch([...urls, ...entries.map(({ url }) => url)].join(), /token=/);
}

async function tileSelectsWhatItCounts() {
  await visit("/tasks?tenant=acme");
  for (const [tile, id] of [["Running", "runs"], ["Queued", "queued"], ["Delayed", "delayed"]]) {
    await page.locator("#counts button", { hasText: `1${tile}` }).click();
    await see("#rows tr:only-child td:first-child", id);
    await see("#cancel", "Cancel 1 task");
  }
}

async function questionsFollowTheSelection() {
  const shown = () => page.locator("#questions a").allTextContents();
  await visit("/tasks?state=asking&tenant=acme");
  await see("#counts", "63Asking");
  assert.deepEqual(await shown(), ["r2", "r1", "r0"]);
  await inspect("selected");
  await page.fill("#filter", "r1");
  await see("#count", "1 of 1");
  assert.deepEqual(await shown(), ["r1"]);
}

async function pastedSpacesAreIgnored() {
  await visit("/tasks");
  await page.fill("#tenant", " acme ");
  await see("#count", "3 of 3");
  await page.fill("#filter", "r1 ");
  await see("#count", "1 of 1");
  await page.fill("#jump-id", " r2 ");
  await page.keyboard.press("Enter");
  await see("#task-id", "r2");
}

async function lateOutcomeNamesItsTaskAndSparesAnotherDialog() {
  const release = await holdChanges();
  await visit("/tasks");
  for (const id of ["r62", "r61"]) {
    await open(id);
    await page.fill("#answer-data", "yes");
    await page.click("#send");
    await page.click("#dismiss");
  }
  await answer("r61", "no");
  await open("r60");
  await page.fill("#answer-data", "half a thought");
  release();
  await see("#outcome", "Task r62 has taken the answer");
  await see("#outcome", "task r61: the question is no longer open");
  await see("#answer-title", "r60");
  const dialog = [await page.inputValue("#answer-data"), await page.textContent("#answer-error")];
  assert.deepEqual([...dialog, await page.isEnabled("#send")], ["half a thought", "", true]);
}

async function emptyAnswerNeedsConsent() {
  await visit("/tasks");
  await open("r59");
  await page.dblclick("#send");
  await see("#question", "empty answer to r59");
  await page.click("#no");
  assert.ok((await statusOf("r59")).waiting);
  await confirm("Send", "Task r59 has taken the answer");
}

async function lostReplyLeavesTheOutcomeUnknown() {
  await page.route(isChange, async (route) => {
    await route.fetch();
    await route.abort();
  });
  await visit("/tasks?id=r58");
  await confirm("Cancel", /^The outcome is unknown for 1 task/);
  await see("#task-state", "canceled");
  await visit("/tasks");
  await open("r57");
  await page.fill("#answer-data", "yes");
  await page.click("#send");
  await see("#answer-error", "The outcome is unknown");
  await page.unroute(isChange);
  await page.click("#send");
  await see("#outcome", "Task r57 has taken the answer");
}

async function focusStaysWithItsTask() {
  const focused = () =>
    page.evaluate(() => document.activeElement.closest("tr, div")?.querySelector("a").text);
  await visit("/tasks");
  for (const [list, target] of [["#rows", "a[href]"], ["#questions", "button"]]) {
    await page.locator(`${list} ${target}`).nth(1).focus();
    const before = await focused();
    await refund(`new-${list.slice(1)}`, "globex");
    await see(list, `new-${list.slice(1)}`);
    assert.equal(await focused(), before);
  }
}

async function longNoteLeavesItsButtonsInViewOnAPhone() {
  const isInside = async (inner, outer) => {
    const [box, frame] = [await inner.boundingBox(), await page.locator(outer).boundingBox()];
    return box.y + box.height <= frame.y + frame.height && box.x + box.width <= frame.x + frame.width;
  };
  await page.setViewportSize({ width: 390, height: 664 });
  await refund("long", "globex", LONG_NOTE);
  await visit("/tasks");
  assert.ok(await isInside(question("long").locator("button"), "#questions"));
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 390);
  await inspect("phone");
  await open("long");
  await see("#answer-note", LONG_NOTE.trim());
  assert.ok(await isInside(page.locator("#send"), "#answer-dialog"));
  await inspect("phone-answer");
}

async function main() {
  await kit.start("--admin-token-file=token");
  await kit.connectBus();
  await prepare();
  const browser = await kit.launch();
  for (const scenario of [
    linkSignsInAndLeavesNoToken,
    tileSelectsWhatItCounts,
    questionsFollowTheSelection,
    pastedSpacesAreIgnored,
    lateOutcomeNamesItsTaskAndSparesAnotherDialog,
    emptyAnswerNeedsConsent,
    lostReplyLeavesTheOutcomeUnknown,
    focusStaysWithItsTask,
    longNoteLeavesItsButtonsInViewOnAPhone,
  ]) {
    page = await kit.openPage(browser);
    await scenario().catch((error) => kit.faults.push(`${scenario.name}: ${error.stack}`));
    await page.close();
  }
  await browser.close();
  for (const fault of kit.faults) console.error(fault);
  process.exit(kit.faults.length ? 1 : 0);
}

main();
