// The tokens of this tab. They last until it closes or signs out, and never stay in its address.

/* global sessionStorage, location, history, $, drawStatus, drawTable, resetTasks, readAddress, TASKS */
/* global document, summaryPoll, tablePoll, outputPoll, boardPoll */
/* exported tokenFor, takeLinkedToken, askForToken, askForTaskToken, listenForTokens */

const TOKEN = `ringbolt-token:${location.pathname}`;
// Used only for tasks, so that the other tables keep working with a reader's token, or with none.
const TASK_TOKEN = `ringbolt-task-token:${location.pathname}`;

const keyFor = (url) => (url.startsWith(TASKS) && sessionStorage.getItem(TASK_TOKEN) ? TASK_TOKEN : TOKEN);
const tokenFor = (url) => sessionStorage.getItem(keyFor(url));

function drawSignOut() {
  $("sign-out").hidden = !tokenFor(TASKS);
}

function setToken(key, token) {
  if (token) sessionStorage.setItem(key, token);
  else sessionStorage.removeItem(key);
  drawSignOut();
}

// A damaged token stays encoded, so that it fits into a header, and the server refuses it.
function decodeToken(text) {
  try {
    const token = decodeURIComponent(text);
    return /^[ -~]*$/.test(token) ? token.trim() : text;
  } catch {
    return text;
  }
}

// Takes the token out of `#token=TOKEN` or `#token=TOKEN&/ROUTE`.
function takeLinkedToken() {
  const [isLink, token, route] = location.hash.match(/^#token=([^&]*)&?(.*)$/) ?? [];
  if (!isLink) return;
  history.replaceState(null, "", location.pathname + location.search + (route && `#${route}`));
  setToken(TASK_TOKEN, null);
  signIn(decodeToken(token));
}

// The summary starts the table, because it says what the token may read.
function signIn(token) {
  setToken(TOKEN, token);
  $("login").reset();
  $("login").hidden = true;
  $("pause").hidden = false;
  tablePoll.stop();
  summaryPoll.start();
}

// Polling stops, because the server locks out an address after a few failed attempts.
function askForToken() {
  summaryPoll.stop();
  tablePoll.stop();
  resetTasks();
  drawTable({ columns: [], rows: [], note: "" });
  $("refused").hidden = !sessionStorage.getItem(TOKEN);
  setToken(TOKEN, null);
  $("main").hidden = $("outage").hidden = $("pause").hidden = $("failures").hidden = true;
  $("login").hidden = false;
  $("token").focus();
  drawStatus("locked");
}

// With status 403, the token is valid for the other tables.
function askForTaskToken(status) {
  const key = keyFor(TASKS);
  const isRefused = key === TASK_TOKEN || status === 401;
  resetTasks();
  drawTable({ columns: [], rows: [], note: "" });
  $("task-refused").hidden = !(isRefused && tokenFor(TASKS));
  if (isRefused) setToken(key, null);
  $("selectors").hidden = $("filter").hidden = $("jump").hidden = $("empty").hidden = true;
  $("task-login").hidden = false;
}

function listenForTokens() {
  drawSignOut();
  $("login").onsubmit = (event) => {
    event.preventDefault();
    signIn($("token").value.trim());
  };
  $("task-login").onsubmit = (event) => {
    event.preventDefault();
    setToken(TASK_TOKEN, $("task-token").value.trim());
    $("task-login").reset();
    readAddress();
  };
  // Loading the page again drops all that it has shown.
  $("sign-out").onclick = () => {
    for (const key of [TOKEN, TASK_TOKEN]) setToken(key, null);
    history.replaceState(null, "", location.pathname);
    for (const each of [summaryPoll, tablePoll, outputPoll, boardPoll]) each.stop();
    document.body.replaceChildren();
    location.reload();
  };
}
