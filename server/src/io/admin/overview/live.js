// Polls /overview and draws it. Text from the server reaches the document only as text nodes.

const INTERVAL_MS = 1000;
const TIMEOUT_MS = 12000;
const TYPING_MS = 150;
// A request that is expensive for the server is repeated only after this multiple of its duration.
const BACKOFF = 3;
const HISTORY_MS = { min: 30e3, max: 300e3 };
const HINTS_MAX = 3;

const $ = (id) => document.getElementById(id);
let samples = [];
let isPaused = false;
let selection;
// The table for an address that names none.
let firstTable = "connections";
// The token reads no other table.
let hasOnlyTasks = false;

// Leaves unchanged text alone, so that it stays selected.
function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

function setLink(link, text, target) {
  setText(link, text);
  if (target) link.href = target;
  else link.removeAttribute("href");
}

// The server writes exactly the characters that must not be shown as JSON escapes. This keeps them spelled out.
function parseVisibly(json) {
  const spell = (character) => `\\\\u{${character.codePointAt(0).toString(16)}}`;
  const keep = (escapes) => [...JSON.parse(`"${escapes}"`)].map(spell).join("");
  return JSON.parse(json.replace(/((?:\\u[0-9a-f]{4}|\\[bfnrt])+)|\\./g, (all, run) => (run ? keep(run) : all)));
}

// Gives `parent` one copy of a template per item. A copy stays with its item's key, so the focus does too.
function drawEach(parent, template, items, draw, keyOf = (_, index) => index) {
  const unused = new Map([...parent.children].map((child) => [child.key, child]));
  const copies = items.map((item, index) => {
    const key = keyOf(item, index);
    const copy = unused.get(key) ?? document.importNode($(template).content.firstElementChild, true);
    unused.delete(key);
    draw(Object.assign(copy, { key }), item, index);
    return copy;
  });
  const kept = new Set(copies);
  for (const child of [...parent.children]) if (!kept.has(child)) child.remove();
  let next = parent.firstElementChild;
  for (const copy of copies) {
    // An element that is moved loses the focus, so the others move around it.
    if (copy === next || copy.contains(document.activeElement)) next = copy.nextElementSibling;
    else parent.insertBefore(copy, next);
  }
}

function drawStatus(status) {
  setText($("status"), status);
  $("status").className = status;
  document.title = [status, $("server").textContent, "ringbolt"].filter(Boolean).join(" · ");
}

function drawFigure(card, figure, index) {
  const [title, value, detail, chart] = card.children;
  const now = samples.at(-1).time;
  const span = Math.max(HISTORY_MS.min, now - samples[0].time);
  const points = samples.map(({ time, figures }) => ({
    ...figures[index], time, x: 100 - (100 * (now - time)) / span,
  }));
  const peak = Math.max(...points.map((point) => point.value)) || 1;
  const line = points.map((point) => `${point.x},${39 - (32 * point.value) / peak}`).join(" ");
  chart.children[0].setAttribute("points", `${points[0].x},40 ${line} 100,40`);
  chart.children[1].setAttribute("points", line);
  const pointed = points.find((point) => point.x >= chart.pointerX);
  setText(title, figure.title);
  setText(value, (pointed ?? figure).text);
  setText(detail, pointed ? `at ${new Date(pointed.time).toLocaleTimeString()}` : figure.detail);
  card.classList.toggle("alert", figure.alert);
  chart.onpointermove = chart.onpointerleave = (event) => {
    chart.pointerX = event.type === "pointermove" ? (100 * event.offsetX) / chart.clientWidth : NaN;
    drawFigure(card, figure, index);
  };
}

function drawShard(label, busy, shard) {
  const [name, bar, percent] = label.children;
  setText(name, `Shard ${shard} busy`);
  setText(percent, `${Math.round(100 * busy)}%`);
  bar.value = busy;
  label.className = busy >= 0.85 ? "critical" : busy >= 0.7 ? "warning" : "healthy";
}

function drawHint(card, { severity, summary, advice, runbook, table }) {
  const texts = [table ? `Show ${table.replace("-", " ")}` : "", severity, summary, advice, runbook];
  card.querySelectorAll("a, b, strong, span, code").forEach((part, index) => setText(part, texts[index]));
  Object.assign(card.firstChild, { href: `#/${table}`, hidden: !table });
  card.className = `card ${severity}`;
}

function markCurrentTab() {
  for (const tab of $("tabs").children) tab.ariaCurrent = tab.hash === `#/${selection.table}`;
}

function chooseFirstTable({ exist, need_token }) {
  const mayRead = !need_token || sessionStorage.getItem(TASK_TOKEN);
  firstTable = hasOnlyTasks || (exist && mayRead) ? "tasks" : "connections";
  readAddress();
}

function drawSummary({ server, version, uptime, status, figures, busy, hints, tables, tasks }) {
  const time = Date.now();
  hasOnlyTasks = tables.every(({ name }) => name === "tasks");
  if (!tablePoll.isActive) chooseFirstTable(tasks);
  // After a failover, a load balancer leads to another node.
  if (server !== $("server").textContent) samples = [];
  samples = [...samples.filter((sample) => time - sample.time < HISTORY_MS.max), { time, figures }];
  $("outage").hidden = true;
  $("main").hidden = false;
  $("main").className = "";
  setText($("server"), server);
  setText($("about"), `up ${uptime} · version ${version}`);
  drawStatus(status);
  $("failures").hidden = !tasks.failed_in_last_hour;
  setText($("failures"), `${counted(tasks.failed_in_last_hour)} failed in the last hour`);
  drawEach($("figures"), "figure", figures, drawFigure);
  drawEach($("shards"), "shard", busy, drawShard);
  drawEach($("hints"), "hint", hints.slice(0, HINTS_MAX), drawHint, ({ id }) => id);
  drawEach($("tabs"), "tab", tables, (tab, { name, title, alert }) => {
    setText(tab, name === "hints" && hints.length ? `${title} (${hints.length})` : title);
    tab.href = `#/${name}`;
    tab.classList.toggle("alert", alert);
  }, ({ name }) => name);
  markCurrentTab();
  if (!tablePoll.isActive) tablePoll.start();
}

function drawOutage(problem) {
  const time = samples.length && new Date(samples.at(-1).time).toLocaleTimeString();
  setText($("outage"), `Retrying: ${problem}.${time ? ` The data below is from ${time}.` : ""}`);
  $("outage").hidden = false;
  $("main").className = "stale";
  drawStatus("unreachable");
}

function drawTable({ columns, rows, sort, descending, total, note }) {
  drawEach($("columns"), "column", columns, (heading, { key, title, numeric }) => {
    setText(heading.firstChild, title);
    heading.className = numeric ? "number" : "";
    heading.ariaSort = key !== sort ? "none" : descending ? "descending" : "ascending";
    heading.firstChild.disabled = Boolean(selection.id);
    heading.onclick = () => select({ sort: key, reverse: key === sort && !selection.reverse });
  });
  drawEach($("rows"), "row", rows, (line, row) => {
    line.classList.toggle("alert", row.alert);
    drawEach(line, "cell", row.text, (cell, text, index) => {
      setLink(cell.firstChild, text, index === 0 && row.key && taskLink({ id: idOf(row.key) }));
      cell.className = columns[index].numeric ? "number" : text.length > 40 ? "long" : "";
    });
  }, ({ key, id }) => (key ? idOf(key) : id));
  // Columns only grow, so that they do not jump with each update.
  columns.forEach(({ numeric }, index) => {
    const { style } = $("columns").children[index];
    const width = Math.max(parseInt(style.minWidth) || 0, ...rows.map((row) => row.text[index].length + 3));
    if (numeric) style.minWidth = `${width}ch`;
  });
  $("scroller").hidden = !rows.length;
  $("empty").hidden = rows.length > 0;
  $("note").className = $("scroller").className = "";
  setText($("empty"), note);
  setText($("note"), rows.length ? note : "");
  setText($("count"), rows.length ? `${rows.length} of ${total.toLocaleString()}` : "");
}

function drawTableError(problem, status) {
  if (selection.id && status === 404) {
    clearTask();
    return drawTable({ columns: [], rows: [], note: problem });
  }
  setText($("note"), problem);
  $("note").className = "alert";
  $("scroller").className = "stale";
  $("empty").hidden = true;
}

// Without a response, or after an error of the server or a proxy, a change may have been made all the same.
const isUnknown = (status) => !status || status >= 500;

async function request(url, method = "GET", body = null) {
  const token = tokenFor(url);
  const headers = { "Ringbolt-Admin": "1", ...(token && { Authorization: `Bearer ${token}` }) };
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  try {
    const answer = await fetch(url, { method, headers, body, signal, cache: "no-store" });
    if (answer.ok) return { data: parseVisibly(await answer.text()) };
    // A proxy answers with a page of its own, or with nothing.
    const text = answer.headers.get("Content-Type")?.includes("html") ? "" : await answer.text();
    return { status: answer.status, problem: text.trim().slice(0, 300) || `HTTP status ${answer.status}` };
  } catch {
    return { problem: "the server does not respond" };
  }
}

// Repeats a request. After `stop` or another `start`, the response to an earlier request is discarded.
function poll(url, draw, drawError, isWanted, interval = () => INTERVAL_MS) {
  let current = null;
  const sleep = (time) => new Promise((resolve) => setTimeout(resolve, time));
  return {
    get isActive() { return current !== null; },
    stop() { current = null; },
    async start(delay = 0) {
      const own = (current = Symbol());
      await sleep(delay);
      while (current === own) {
        const started = performance.now();
        const { data, status, problem } = await request(url());
        const elapsed = performance.now() - started;
        if (current !== own) return;
        // The poll stays active, so that only a token or another address starts it again.
        if ([401, 403].includes(status) && url().startsWith(TASKS)) return askForTaskToken(status);
        if (status === 401) return askForToken();
        if (data) draw(data);
        else drawError(problem, status);
        await sleep(data ? Math.max(interval(data, elapsed), BACKOFF * elapsed) - elapsed : INTERVAL_MS);
        while (current === own && !isWanted()) await sleep(INTERVAL_MS / 4);
      }
    },
  };
}

function queryOf(parameters) {
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value)).toString();
  return query && `?${query}`;
}

const selectionPath = () => `/${selection.table}${queryOf({ ...selection, table: "" })}`;

function tableUrl() {
  if (selection.table !== "tasks") return `overview${selectionPath()}`;
  return selection.id ? taskUrl("show") : taskListUrl();
}

function drawSelection(data) {
  if (selection.table !== "tasks") drawTable(data);
  else if (selection.id) drawTask(data);
  else drawTaskList(data);
}

// The address holds the selection, so that a view can be bookmarked and shared.
function select(change, delay) {
  Object.assign(selection, change);
  history.replaceState(null, "", `#${selectionPath()}`);
  drawActions([]);
  $("scroller").className = "stale";
  selectedQuestions = [];
  // The table starts the poll again. The questions of one account must not be answered in another.
  if (change.account) boardPoll.stop();
  drawBoard(change.account ? EMPTY_BOARD : shownBoard);
  tablePoll.start(delay);
}

function readAddress() {
  takeLinkedToken();
  const [, table = firstTable, query] = location.hash.match(/^#\/([a-z-]+)(\?.*)?$/) ?? [];
  selection = { ...Object.fromEntries(new URLSearchParams(query)), table };
  if (hasOnlyTasks && table !== "tasks") selection = { table: "tasks" };
  $("filter").value = selection.filter ?? "";
  markCurrentTab();
  resetTasks();
  drawTable({ columns: [], rows: [], note: "Loading…" });
  if (tablePoll.isActive) tablePoll.start();
}

// Relative addresses stay under a base path. A hidden tab keeps only its title and its charts current.
const isWatched = () => !isPaused && !document.hidden;
const summaryPoll = poll(() => "overview", drawSummary, drawOutage, () => !isPaused);
const tablePoll = poll(tableUrl, drawSelection, drawTableError, isWatched, tablePause);
const outputUrl = () => taskUrl("output", outputCursor);
const outputPoll = poll(outputUrl, drawOutput, drawOutputError, isWatched, outputPause);
const boardPoll = poll(boardUrl, drawBoard, drawBoardError, isWatched, boardPause);

$("filter").oninput = () => select({ filter: $("filter").value.trim() }, TYPING_MS);
$("pause").onclick = () => {
  isPaused = !isPaused;
  setText($("pause"), isPaused ? "Resume" : "Pause");
  if (isPaused) {
    summaryPoll.stop();
    drawStatus("paused");
  } else {
    summaryPoll.start();
  }
};
addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target.matches("input, textarea")) return;
  event.preventDefault();
  $("filter").focus();
});
addEventListener("hashchange", readAddress);
listenForTokens();
listenForTasks();
listenForAnswers();
readAddress();
summaryPoll.start();
