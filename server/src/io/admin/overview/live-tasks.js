// The tab of tasks: its selectors, the causes of failures, the view of one task, and retrying and canceling.

const TASKS = "overview/tasks";
const SELECTORS = ["state", "capability", "tenant", "parent"];
const ROWS_MAX = 1000;
// A list can search many tasks on the shard that serves them, so it backs off further than other tables.
const LIST_BACKOFF = 15;
const OUTPUT_MS = 250;
const OUTPUT_CHARACTERS_MAX = 500e3;
// The server limits the size of a request.
const QUERY_BYTES_MAX = 4000;
// An id that is used again can make a task its own ancestor.
const ANCESTORS_MAX = 256;
// Unless a state is selected, those in `searched` are read. A task that starts meanwhile is in at least one.
const ACTIONS = {
  retry: { title: "Retry", done: "Retried", states: ["failed", "canceled"], searched: ["failed"] },
  cancel: {
    title: "Cancel",
    done: "Canceled",
    states: ["queued", "running", "submitted", "delayed", "working", "suspended", "asking"],
    searched: ["submitted", "working"],
  },
};

// In a frame, another site could trick the user into a click.
const isFramed = window.top !== window;

// The server would refuse a change by this token.
let isReadOnly = true;
const mayChange = () => !isFramed && !isReadOnly;

let outputCursor = "";
// The time of the open task's submission. Another time means that its id may name a new task.
let shownSubmission;
// Identifies the search for all tasks to change, while one runs.
let search = null;

const idOf = (key) => decodeURIComponent(key.split(":")[2]);
const taskLink = (parameters) => `#/tasks${queryOf({ account: selection.account, ...parameters })}`;
const taskUrl = (route, cursor) =>
  `${TASKS}/${route}${queryOf({ account: selection.account, id: selection.id, cursor })}`;
const taskOf = ({ key, values }) => ({ ...values, key });
const counted = (count) => `${count} ${count === 1 ? "task" : "tasks"}`;
const tablePause = ({ causes }, elapsed) =>
  causes ? Math.min(TIMEOUT_MS, INTERVAL_MS + LIST_BACKOFF * elapsed) : INTERVAL_MS;
const outputPause = ({ more, ended }) => (more ? 0 : ended ? INTERVAL_MS : OUTPUT_MS);

function taskListUrl() {
  const limit = selection.state === "failed" && ROWS_MAX;
  return `${TASKS}${queryOf({ limit, ...selection, table: "" })}`;
}

// Removes what belongs to the previous address.
function resetTasks() {
  const isTasks = selection.table === "tasks";
  for (const name of SELECTORS) $(name).value = selection[name] ?? "";
  for (const name of ["task-login", "causes", "older"]) $(name).hidden = true;
  $("jump").hidden = !isTasks;
  $("selectors").hidden = !isTasks || Boolean(selection.id);
  $("filter").hidden = isTasks && Boolean(selection.id);
  $("back").hidden = !$("filter").hidden;
  $("cause-list").replaceChildren();
  $("confirm").close();
  $("answer-dialog").close();
  drawOutcome("");
  selectedQuestions = [];
  boardPoll.stop();
  drawBoard(EMPTY_BOARD);
  clearTask();
}

// Hiding is not enough, because the task may have been deleted.
function clearTask() {
  $("task").hidden = true;
  for (const name of ["task-id", "task-state", "fields", "sections"]) $(name).replaceChildren();
  clearOutput();
  offerAnswer($("answer"), null);
  drawActions([]);
}

function clearOutput() {
  $("transcript").hidden = true;
  $("output").replaceChildren();
  outputCursor = "";
  outputPoll.stop();
}

function refreshTasks() {
  tablePoll.start();
  if (boardPoll.isActive) boardPoll.start();
}

function drawTaskList(page) {
  const { account, accounts, causes, cursor, rows } = page;
  isReadOnly = page.read_only;
  // The default account changes when another one gets its first task.
  if (accounts.length) selection.account = account;
  $("back").href = `#${selectionPath()}`;
  drawTable(page);
  drawEach($("account"), "choice", accounts, (option, { name, title }) => {
    setText(option, title);
    option.value = name;
  });
  if ($("account").value !== account) $("account").value = account;
  $("account").hidden = accounts.length < 2;
  $("causes").hidden = !causes.length;
  drawEach($("cause-list"), "cause", causes, (link, { key, count, capability, error }) => {
    const isCurrent = key === selection.cause;
    [`${count}`, capability, error].forEach((text, index) => setText(link.children[index], text));
    link.href = taskLink({ ...selection, table: "", state: "failed", cause: !isCurrent && key });
    link.ariaCurrent = isCurrent;
  }, ({ key }) => key);
  Object.assign($("older"), { hidden: !cursor, href: taskLink({ ...selection, table: "", cursor }) });
  // Someone has stopped a canceled task on purpose, so a list retries those only if it selects them.
  const isMeant = ({ state }) => state !== "canceled" || selection.state === state;
  drawActions(rows.map(taskOf).filter(isMeant), Boolean(cursor || selection.cursor));
  selectedQuestions = page.questions ?? [];
  drawBoard(shownBoard);
  if (!boardPoll.isActive) boardPoll.start();
}

function drawTask(task) {
  selection.account = task.account;
  isReadOnly = task.read_only;
  $("task").hidden = false;
  setText($("task-id"), task.id);
  setText($("task-state"), task.state);
  $("task-state").className = task.state;
  const links = {
    Parent: { id: decodeURIComponent(task.parent) },
    Blocked: { id: decodeURIComponent(task.holder) },
    Children: { parent: selection.id },
  };
  drawEach($("fields"), "field", task.fields, (field, { title, text }) => {
    setText(field.firstChild, title);
    setLink(field.querySelector("a"), text, links[title] && taskLink(links[title]));
  });
  drawEach($("sections"), "section", task.sections, (section, { title, lines }) => {
    setText(section.firstChild, title);
    setText(section.lastChild, lines.join("\n"));
  });
  drawTable({ ...task.children, note: "" });
  setText($("count"), "");
  $("empty").hidden = true;
  $("children").hidden = !task.children.rows.length;
  drawActions([task]);
  offerAnswer($("answer"), task.question);
  if (task.submitted !== shownSubmission) clearOutput();
  shownSubmission = task.submitted;
  if (!outputPoll.isActive) outputPoll.start();
}

function drawOutput({ parts, cursor }) {
  const output = $("output");
  const isAtEnd = output.scrollHeight - output.scrollTop - output.clientHeight < 8;
  const remark = (textContent) => Object.assign(document.createElement("b"), { textContent });
  outputCursor = cursor;
  output.append(...parts.map(({ note, lines }) => (note ? remark(note) : lines.join("\n"))));
  let excess = output.textContent.length - OUTPUT_CHARACTERS_MAX;
  if (parts.length && excess > 0 && output.childNodes.length > 2) {
    while (excess > 0 && output.childNodes.length > 1) {
      excess -= output.removeChild(output.firstChild).textContent.length;
    }
    output.prepend(remark("earlier output is not shown"));
  }
  setText($("output-error"), "");
  $("transcript").hidden = !output.firstChild;
  if (isAtEnd) output.scrollTop = output.scrollHeight;
}

function drawOutputError(problem) {
  setText($("output-error"), problem);
  $("transcript").hidden = false;
}

// `isPartial` says that the selection has more pages than the one with these tasks.
function drawActions(tasks, isPartial = false) {
  for (const [verb, { title, states }] of Object.entries(ACTIONS)) {
    const chosen = tasks.filter(({ state }) => states.includes(state));
    const mayHaveMore = isPartial && (!selection.state || states.includes(selection.state));
    $(verb).hidden = !(chosen.length || mayHaveMore) || !mayChange();
    setText($(verb), selection.id ? title : `${title} ${isPartial ? "all…" : counted(chosen.length)}`);
    $(verb).onclick = () => (isPartial ? confirmForAllPages(verb) : confirmChange(verb, chosen));
  }
}

function confirmChange(verb, tasks) {
  const effect = verb === "cancel" ? " Any children are canceled too." : "";
  const { account, id } = selection;
  const question = `${ACTIONS[verb].title} ${counted(tasks.length)}?${effect}`;
  askFirst(question, () => change(verb, account, tasks, !id));
}

function askFirst(question, proceed) {
  setText($("question"), question);
  $("yes").onclick = (event) => {
    // The second half of the double click that has opened the dialog is no consent.
    if (event.detail > 1) return;
    $("confirm").close();
    proceed();
  };
  $("confirm").showModal();
}

function drawOutcome(text, className) {
  $("outcome").replaceChildren();
  if (text) addOutcome(text, className);
}

// Requests end in any order, so the outcome of one does not replace that of another.
function addOutcome(textContent, className = "") {
  const line = Object.assign(document.createElement("p"), { textContent, className });
  $("outcome").appendChild(line).scrollIntoView({ block: "nearest" });
  return line;
}

async function confirmForAllPages(verb) {
  const own = (search = Symbol());
  const path = selectionPath();
  const found = new Map();
  for (const state of selection.state ? [selection.state] : ACTIONS[verb].searched) {
    let cursor = "";
    do {
      drawOutcome(`Searching: ${counted(found.size)} so far…`);
      const query = { ...selection, table: "", sort: "", reverse: "", limit: ROWS_MAX, state, cursor };
      const { data, problem } = await request(`${TASKS}${queryOf(query)}`);
      if (search !== own) return;
      if (selectionPath() !== path) return drawOutcome("");
      if (!data) return drawOutcome(`Nothing was changed: ${problem}`, "critical");
      for (const row of data.rows) found.set(row.key, taskOf(row));
      cursor = data.cursor;
    } while (cursor);
  }
  drawOutcome(found.size ? "" : `There is no task to ${verb}.`);
  if (found.size) confirmChange(verb, [...found.values()]);
}

// Groups tasks by the number of their known ancestors.
function byDepth(tasks) {
  const parents = new Map(tasks.map(({ id, parent }) => [id, parent]));
  const levels = [];
  for (const task of tasks) {
    let depth = 0;
    for (let id = task.parent; id && depth < ANCESTORS_MAX; id = parents.get(id)) depth++;
    (levels[depth] ??= []).push(task);
  }
  return levels.filter(Boolean);
}

// Parents are canceled before their children, whose end would wake them. Retries go from the last row to the
// first, which by default is the order of submission. A selection retries a child only if its parent waits for
// it: any other parent may have done the child's work in another way.
function rounds(verb, tasks, isSelection) {
  if (verb === "cancel") return byDepth(tasks).map((level) => [level, {}]);
  const oldestFirst = [...tasks].reverse();
  const isGuarded = ({ parent }) => isSelection && Boolean(parent);
  return [
    [oldestFirst.filter((task) => !isGuarded(task)), {}],
    [oldestFirst.filter(isGuarded), { only_awaited: true }],
  ];
}

function* changeQueries(verb, account, tasks, isSelection) {
  for (const [round, options] of rounds(verb, tasks, isSelection)) {
    while (round.length) {
      const query = new URLSearchParams({ account, ...options });
      while (round.length && `${query}`.length < QUERY_BYTES_MAX) query.append("key", round.shift().key);
      yield query;
    }
  }
}

async function change(verb, account, tasks, isSelection) {
  const result = { changed: 0, unknown: [], skipped: [], stop: "" };
  drawOutcome("");
  const progress = addOutcome("Working…");
  for (const query of changeQueries(verb, account, tasks, isSelection)) {
    const { data, status, problem } = await request(`${TASKS}/${verb}?${query}`, "POST");
    if (!data) {
      const doubts = query.getAll("key").map((key) => `${idOf(key)}: ${problem}`);
      if (isUnknown(status)) result.unknown.push(...doubts);
      result.stop = problem;
      break;
    }
    result.changed += data.changed;
    for (const { id, error, unknown } of data.refused) {
      (unknown ? result.unknown : result.skipped).push(`${id}: ${error}`);
    }
  }
  progress.remove();
  addOutcome(...describeChange(verb, tasks.length, result));
  refreshTasks();
}

function describeChange(verb, total, { changed, unknown, skipped, stop }) {
  const rest = total - changed - unknown.length - skipped.length;
  const sentences = [
    (changed || !unknown.length) && `${ACTIONS[verb].done} ${changed} of ${counted(total)}`,
    unknown.length && `The outcome is unknown for ${counted(unknown.length)}, first ${unknown[0]}`,
    skipped.length && `Skipped ${skipped.length}, first ${skipped[0]}`,
    rest && (stop ? `Stopped before ${counted(rest)}: ${stop}` : "The others had changed meanwhile"),
  ];
  const className = stop || unknown.length || skipped.length ? "critical" : "healthy";
  return [`${sentences.filter(Boolean).join(". ")}.`, className];
}

function listenForTasks() {
  for (const name of [...SELECTORS, "account"]) {
    $(name).oninput = () => select({ [name]: $(name).value.trim(), cause: "", cursor: "" }, TYPING_MS);
  }
  $("jump").onsubmit = (event) => {
    event.preventDefault();
    location.hash = taskLink({ id: $("jump-id").value.trim() });
    $("jump").reset();
  };
  $("no").onclick = () => $("confirm").close();
}
