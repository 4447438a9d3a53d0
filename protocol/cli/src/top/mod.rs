//! `ringbolt top`: a live view of one server. The server selects and formats the rows.

mod board;
mod model;
mod poll;
mod screen;
mod table;
mod tasks;
mod text;
mod view;

use crate::failure::{Result, Status};
use crate::input::duration;
use crate::output::{self, Output};
use board::Board;
use clap::Args;
use clap::builder::PossibleValuesParser;
use model::{Summary, Table, parse};
use poll::Poll;
use ratatui::DefaultTerminal;
use ratatui::crossterm::event;
use ringbolt_cli::admin::{Admin, AdminFlags, TABLES};
use serde_json::{Value, json};
use std::io::{self, IsTerminal};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tasks::{Selectors, TaskView};
use view::{Selection, View};

const SUMMARY: &str = "/overview";
const INPUT_WAIT: Duration = Duration::from_millis(50);

#[derive(Args)]
pub struct Top {
    /// The table to show first [default: connections, or tasks if the token reads only those]
    #[arg(value_parser = tables())]
    table: Option<String>,
    /// Sort by this column, named as in the JSON output
    #[arg(long, value_name = "COLUMN")]
    sort: Option<String>,
    /// Show only the rows that contain this text
    #[arg(long, value_name = "TEXT")]
    filter: Option<String>,
    /// Maximum number of rows, up to 1000
    #[arg(long, value_name = "N", default_value = "200")]
    limit: usize,
    /// Time between updates
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = duration, conflicts_with = "once")]
    interval: Duration,
    /// Print once and exit, which is also the behaviour with --json or without a terminal
    #[arg(long)]
    once: bool,
    /// Print a link that opens the live page, and exit. It has a token, so treat it as a password
    #[arg(long, conflicts_with_all = ["table", "sort", "filter", "limit", "interval", "once"])]
    link: bool,
    #[command(flatten)]
    tasks: Selectors,
    #[command(flatten)]
    admin: AdminFlags,
}

fn tables() -> PossibleValuesParser {
    PossibleValuesParser::new(TABLES.into_iter().chain([tasks::TABLE]))
}

impl Top {
    pub fn run(self, admin: Admin, out: Output) -> Result {
        let Top { table, sort, filter, limit, interval, once, link, tasks, .. } = self;
        if table.as_deref() != Some(tasks::TABLE) && tasks != Selectors::default() {
            return Err(Status::Usage.because("the flags that select tasks need 'ringbolt top tasks'"));
        }
        if link {
            let url = admin.live_link()?;
            return out.line(&json!({ "url": url }), &url);
        }
        let task = tasks.id.clone().map(|id| TaskView::new(id, tasks.account.clone()));
        let summary = admin.get(SUMMARY, &Value::Null)?;
        let table = first_table(table, &parse(summary.clone())?)?;
        let selection =
            Selection { table, sort, filter: filter.unwrap_or_default(), limit, reverse: false, tasks };
        if once || out.json || !io::stdout().is_terminal() {
            if let Some(task) = task {
                let (value, text) = task.read_once(&admin)?;
                return if out.json { out.line(&value, "") } else { output::write(text + "\n") };
            }
            let table = admin.get(&selection.path(), &selection.query())?;
            let has_board = selection.table == tasks::TABLE;
            let board = has_board.then(|| admin.get(board::PATH, &json!({ "account": table["account"] })));
            return print(summary, table, board.transpose()?, out);
        }
        let mut view = View::new(admin.url.clone(), selection, task);
        view.set_summary(Ok(parse(summary)?));
        let result =
            ratatui::try_init().and_then(|mut terminal| watch(&mut terminal, view, &admin, interval));
        result.and(ratatui::try_restore()).map_err(|error| Status::Failed.because(error).about("terminal"))
    }
}

fn first_table(wanted: Option<String>, summary: &Summary) -> Result<String> {
    match wanted {
        Some(table) if summary.has_only_tasks() && table != tasks::TABLE => {
            Err(Status::Connection.because("this token only reads tasks: use 'ringbolt top tasks'"))
        }
        Some(table) => Ok(table),
        None => Ok(if summary.has_only_tasks() { tasks::TABLE } else { TABLES[0] }.to_owned()),
    }
}

fn watch(
    terminal: &mut DefaultTerminal,
    mut view: View,
    admin: &Admin,
    interval: Duration,
) -> io::Result<()> {
    // The default action of these signals would leave the terminal in raw mode.
    let is_stopped = Arc::new(AtomicBool::new(false));
    for signal in [signal_hook::consts::SIGTERM, signal_hook::consts::SIGINT] {
        signal_hook::flag::register(signal, Arc::clone(&is_stopped))?;
    }
    // The summary needs no reply from the shards, so it stays current while a table is stuck.
    let (mut summaries, mut tables) = (Poll::new(admin, interval), Poll::new(admin, interval));
    let (mut outputs, mut boards) = (Poll::new(admin, interval), Poll::new(admin, interval));
    let mut has_changed = true;
    while !view.has_quit && !is_stopped.load(Ordering::Relaxed) {
        if let Some(summary) = summaries.next(SUMMARY.into(), Value::Null, view.is_paused) {
            view.set_summary(summary.and_then(parse));
            has_changed = true;
        }
        if let Some(task) = &mut view.task {
            if let Some(response) = tables.next(tasks::SHOW.into(), task.query(), view.is_paused) {
                task.set_task(response.and_then(parse));
                has_changed = true;
            }
            if !view.is_paused
                && let Some(response) = outputs.next(tasks::OUTPUT.into(), task.output_query(), false)
            {
                task.add_output(response.and_then(parse));
                has_changed = true;
            }
        } else if let Some(table) = tables.next(view.selection.path(), view.selection.query(), view.is_paused)
        {
            view.set_table(table.and_then(parse));
            has_changed = true;
        }
        if let Some(query) = view.board_query()
            && let Some(response) = boards.next(board::PATH.into(), query, view.is_paused)
        {
            view.board = response.and_then(parse).unwrap_or_default();
            has_changed = true;
        }
        if has_changed {
            terminal.draw(|frame| screen::draw(frame, &mut view))?;
        }
        has_changed = event::poll(INPUT_WAIT)?;
        if has_changed && let Some(key) = event::read()?.as_key_press_event() {
            view.press(key);
        }
    }
    Ok(())
}

fn print(mut summary: Value, table: Value, board: Option<Value>, out: Output) -> Result {
    let (Summary { server, version, uptime, status, figures, hints, tasks, .. }, rows): (_, Table) =
        (parse(summary.clone())?, parse(table.clone())?);
    if out.json {
        summary["rows"] =
            table["rows"].as_array().into_iter().flatten().map(|row| row["values"].clone()).collect();
        summary["total"] = json!(rows.total);
        if let Some(causes) = table.get("causes") {
            summary["causes"] = causes.clone();
        }
        if let Some(board) = board {
            summary["board"] = board;
        }
        return out.line(&summary, "");
    }
    let failures = tasks.failures().map(|failures| format!(", {failures}")).unwrap_or_default();
    let mut text = format!("{server}: {status}, ringbolt {version}, up {uptime}{failures}\n");
    text.extend(figures.iter().map(|one| format!("{:<14}{:>10}  {}\n", one.title, one.text, one.detail)));
    text.extend(hints.iter().map(|hint| format!("{}: {} {}\n", hint.severity, hint.summary, hint.advice)));
    text += "\n";
    let board: Board = board.map(parse).transpose()?.unwrap_or_default();
    text.extend(board.lines().into_iter().map(|line| line + "\n"));
    output::write(text + &text::plain(&rows))
}
