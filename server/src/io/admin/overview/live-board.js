// The board above the table of tasks, and the dialog that answers a question.

/* global TextEncoder, $, setText, setLink, drawEach, drawOutcome, request, queryOf, taskLink, idOf */
/* global addOutcome, askFirst, isUnknown, select */
/* global selection, mayChange, refreshTasks, TASKS, SELECTORS, TIMEOUT_MS, INTERVAL_MS, LIST_BACKOFF */
/* exported shownBoard, boardUrl, boardPause, drawBoardError, listenForAnswers */

const ANSWER_BYTES_MAX = 64 << 10;
const EMPTY_BOARD = { counts: [], questions: [], pauses: [], schedules: [], notes: [] };

let shownBoard = EMPTY_BOARD;
// The questions of the table's rows. With a selection, they take the place of the board's.
let selectedQuestions = [];
let openQuestion = null;

const usedSelectors = () => [...SELECTORS, "cause", "cursor", "filter"].filter((name) => selection[name]);
const isNarrowed = () => usedSelectors().some((name) => name !== "state");
const boardUrl = () => `${TASKS}/board${queryOf({ account: selection.account })}`;
const boardPause = (_, elapsed) => Math.min(TIMEOUT_MS, INTERVAL_MS + LIST_BACKOFF * elapsed);

function drawBoard(board) {
  shownBoard = board;
  $("board").className = board.isStale ? "stale" : "";
  // A selection needs the room for its rows.
  const forSelection = { questions: selectedQuestions, pauses: [], schedules: [] };
  if (board.counts.length) forSelection.notes = isNarrowed() ? ["The counts cover the whole account."] : [];
  const shown = usedSelectors().length ? { ...board, ...forSelection } : board;
  const { counts, questions, pauses, schedules, notes } = shown;
  $("board").hidden = [counts, questions, pauses, schedules, notes].every((list) => !list.length);
  drawEach($("counts"), "tile", counts, (tile, { title, state, value, text }) => {
    const isCurrent = state === selection.state && !isNarrowed();
    setText(tile.firstChild, text);
    setText(tile.lastChild, title);
    tile.className = value ? state : "none";
    tile.ariaPressed = isCurrent;
    tile.onclick = () => selectOnly(isCurrent ? "" : state);
  }, ({ state }) => state);
  drawEach($("questions"), "ask", questions, (line, question) => {
    const [link, about, note, button] = line.querySelectorAll("a, small, span, button");
    setLink(link, question.id, taskLink({ id: idOf(question.key) }));
    setText(about, [question.capability, question.tenant].filter(Boolean).join(" · "));
    setText(note, noteOf(question));
    offerAnswer(button, question);
  }, ({ key, question }) => `${key} ${question}`);
  for (const [name, entries] of Object.entries({ pauses, schedules })) {
    drawEach($(name), "entry", entries, (line, { title, text, task, alert }) => {
      setText(line.firstChild, title);
      setLink(line.lastChild, text, task && taskLink({ id: decodeURIComponent(task) }));
      line.className = alert ? "alert" : "";
    });
  }
  for (const list of ["questions", "pauses", "schedules"].map($)) {
    list.parentElement.hidden = !list.firstChild;
  }
  setText($("board-notes"), notes.join(" "));
}

// A tile counts the whole account, so it drops the other selectors.
function selectOnly(state) {
  const change = { ...Object.fromEntries(usedSelectors().map((name) => [name, ""])), state };
  for (const name of [...SELECTORS, "filter"]) $(name).value = change[name] ?? "";
  select(change);
}

// The board stays, so that a short outage moves nothing on the page.
function drawBoardError(problem) {
  drawBoard({ ...shownBoard, notes: [problem], isStale: true });
}

const noteOf = ({ note, signal }) => note.join("\n") || `Waits for the signal "${signal}".`;

// `question` is null for a task that asks nothing.
function offerAnswer(button, question) {
  button.hidden = !question || !mayChange();
  button.onclick = question && (() => askForAnswer(selection.account, question));
}

// The dialog keeps the question that it has shown, whatever the page draws behind it.
function askForAnswer(account, question) {
  const url = `${TASKS}/answer${queryOf({ account, key: question.key, question: question.question })}`;
  const asked = { id: question.id, url };
  clearAnswer();
  openQuestion = asked;
  drawOutcome("");
  setText($("answer-title"), `Answer ${question.id}`);
  setText($("answer-note"), noteOf(question));
  $("answer-form").onsubmit = (event) => {
    event.preventDefault();
    const text = $("answer-data").value;
    const send = () => sendAnswer(asked, new TextEncoder().encode(text));
    if (text.trim()) send();
    else askFirst(`Send an empty answer to ${asked.id}? The task may take it as an approval.`, send);
  };
  $("answer-dialog").showModal();
  $("answer-note").scrollTop = 0;
}

// A failure leaves the dialog open, so that the text is not lost. By then, it may show another question.
async function sendAnswer(asked, bytes) {
  if (bytes.length > ANSWER_BYTES_MAX) {
    return setText($("answer-error"), "This is too long for the page. Use ringbolt task answer.");
  }
  setText($("answer-error"), "");
  $("send").disabled = true;
  const { data, status, problem } = await request(asked.url, "POST", bytes);
  const isShown = asked === openQuestion && $("answer-dialog").open;
  const doubt = `the outcome is unknown: ${problem}. It is safe to send the same text again`;
  const failure = `${isUnknown(status) ? doubt : problem}.`;
  if (data) {
    if (isShown) $("answer-dialog").close();
    addOutcome(`Task ${asked.id} has taken the answer.`, "healthy");
  } else if (isShown) {
    $("send").disabled = false;
    setText($("answer-error"), failure[0].toUpperCase() + failure.slice(1));
  } else {
    addOutcome(`The answer to task ${asked.id}: ${failure}`, "critical");
  }
  refreshTasks();
}

function clearAnswer() {
  for (const name of ["answer-title", "answer-note", "answer-error"]) setText($(name), "");
  $("answer-form").reset();
  $("send").disabled = false;
}

function listenForAnswers() {
  $("dismiss").onclick = () => $("answer-dialog").close();
  // This event comes late, perhaps after the dialog has opened again.
  $("answer-dialog").onclose = () => $("answer-dialog").open || clearAnswer();
}
