// The board above the table of tasks, and the dialog that answers a question.

/* global TextEncoder, $, setText, setLink, drawEach, drawOutcome, request, queryOf, taskLink, idOf */
/* global selection, mayChange, refreshTasks, TASKS, SELECTORS, TIMEOUT_MS, INTERVAL_MS, LIST_BACKOFF */
/* exported shownBoard, boardUrl, boardPause, drawBoardError, listenForAnswers */

const ANSWER_BYTES_MAX = 64 << 10;
const EMPTY_BOARD = { counts: [], questions: [], pauses: [], schedules: [], notes: [] };

let shownBoard = EMPTY_BOARD;

const hasSelectors = () => [...SELECTORS, "cause", "cursor", "filter"].some((name) => selection[name]);
const boardUrl = () => `${TASKS}/board${queryOf({ account: selection.account })}`;
const boardPause = (_, elapsed) => Math.min(TIMEOUT_MS, INTERVAL_MS + LIST_BACKOFF * elapsed);

function drawBoard(board) {
  const { counts, questions, pauses, schedules, notes } = (shownBoard = board);
  $("board").hidden = !(counts.length + pauses.length + schedules.length + notes.length);
  drawEach($("counts"), "tile", counts, (tile, { title, state, value, text }) => {
    const isCurrent = state === selection.state;
    setText(tile.firstChild, text);
    setText(tile.lastChild, title);
    tile.className = value ? state : "none";
    tile.ariaPressed = isCurrent;
    tile.onclick = () => {
      $("state").value = isCurrent ? "" : state;
      $("state").oninput();
    };
  });
  drawEach($("questions"), "ask", questions, (line, question) => {
    const [link, about, note, button] = line.children;
    setLink(link, question.id, taskLink({ id: idOf(question.key) }));
    setText(about, [question.capability, question.tenant].filter(Boolean).join(" · "));
    setText(note, noteOf(question));
    offerAnswer(button, question);
  });
  for (const [name, entries] of Object.entries({ pauses, schedules })) {
    drawEach($(name), "entry", entries, (line, { title, text, task, alert }) => {
      setText(line.firstChild, title);
      setLink(line.lastChild, text, task && taskLink({ id: decodeURIComponent(task) }));
      line.className = alert ? "alert" : "";
    });
  }
  // A selection needs the room for its rows.
  for (const list of ["questions", "pauses", "schedules"].map($)) {
    const isSelected = list.id === "questions" && selection.state === "asking";
    list.parentElement.hidden = !list.firstChild || (hasSelectors() && !isSelected);
  }
  setText($("board-notes"), notes.join(" "));
}

function drawBoardError(problem) {
  drawBoard({ ...EMPTY_BOARD, notes: [problem] });
}

const noteOf = ({ note, signal }) => note.join("\n") || `Waits for the signal "${signal}".`;

// `question` is null for a task that asks nothing.
function offerAnswer(button, question) {
  button.hidden = !question || !mayChange();
  button.onclick = question && (() => askForAnswer(selection.account, question));
}

// The dialog keeps the question that it has shown, whatever the page draws behind it.
function askForAnswer(account, question) {
  drawOutcome("");
  setText($("answer-title"), `Answer ${question.id}`);
  setText($("answer-note"), noteOf(question));
  $("answer-form").onsubmit = (event) => {
    event.preventDefault();
    const query = queryOf({ account, key: question.key, question: question.question });
    const text = new TextEncoder().encode($("answer-data").value);
    if (text.length <= ANSWER_BYTES_MAX) sendAnswer(`${TASKS}/answer${query}`, text);
    else setText($("answer-error"), "This is too long for the page. Use ringbolt task answer.");
  };
  $("answer-dialog").showModal();
}

// A failure leaves the dialog open, so that the text is not lost. Sending it again is safe.
async function sendAnswer(url, text) {
  $("send").disabled = true;
  const { data, problem } = await request(url, "POST", text);
  $("send").disabled = false;
  if (data) {
    $("answer-dialog").close();
    drawOutcome("The task has taken the answer.", "healthy");
  } else if ($("answer-dialog").open) {
    setText($("answer-error"), problem);
  } else {
    drawOutcome(problem, "critical");
  }
  refreshTasks();
}

function listenForAnswers() {
  $("dismiss").onclick = () => $("answer-dialog").close();
  $("answer-dialog").onclose = () => {
    for (const name of ["answer-title", "answer-note", "answer-error"]) setText($(name), "");
    $("answer-form").reset();
  };
}

