//! The selectors of the table of tasks, and the view of one task with its output.

use super::model::{Output, Part, Task, parse};
use super::text::{describe, panel, plain};
use crate::failure::{Result, Status};
use clap::Args;
use ratatui::crossterm::event::KeyCode;
use ratatui::prelude::*;
use ratatui::widgets::{Clear, Padding, Paragraph};
use ringbolt_cli::admin::Admin;
use serde_json::{Value, json};

pub const TABLE: &str = "tasks";
pub const SHOW: &str = "/overview/tasks/show";
pub const OUTPUT: &str = "/overview/tasks/output";
const STATES: [&str; 8] =
    ["failed", "submitted", "delayed", "working", "suspended", "asking", "completed", "canceled"];
/// The screen keeps only the end of the output.
const OUTPUT_BYTES_MAX: usize = 64 << 10;
const PAGE_LINES: usize = 10;

#[derive(Args, Default, PartialEq)]
#[command(next_help_heading = "Table of tasks")]
pub struct Selectors {
    /// Only tasks in this state
    #[arg(long, value_parser = STATES)]
    pub state: Option<String>,
    /// Only tasks of this capability
    #[arg(long)]
    pub capability: Option<String>,
    /// Only tasks of this tenant
    #[arg(long)]
    pub tenant: Option<String>,
    /// Only the children of this task
    #[arg(long, value_name = "ID")]
    pub parent: Option<String>,
    /// The account of the tasks [default: the first that has any]
    #[arg(long)]
    pub account: Option<String>,
    /// Show this task
    #[arg(long, conflicts_with_all = ["state", "capability", "tenant", "parent", "sort", "filter", "limit"])]
    pub id: Option<String>,
}

impl Selectors {
    /// The query parameters that are set.
    pub fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        let Selectors { state, capability, tenant, parent, account, .. } = self;
        let all = [
            ("state", state),
            ("capability", capability),
            ("tenant", tenant),
            ("parent", parent),
            ("account", account),
        ];
        all.into_iter().filter_map(|(name, value)| Some((name, value.as_deref()?)))
    }

    /// After the last state, selects all.
    pub fn next_state(&mut self) {
        let current = STATES.iter().position(|state| Some(*state) == self.state.as_deref());
        self.state = STATES.get(current.map_or(0, |index| index + 1)).map(|state| (*state).to_owned());
    }
}

/// A row's key ends with the percent-encoded id.
pub fn id_of(key: &str) -> Option<String> {
    let (id, _) = form_urlencoded::parse(key.rsplit(':').next()?.as_bytes()).next()?;
    Some(id.into_owned())
}

#[derive(Default)]
pub struct TaskView {
    pub id: String,
    account: Option<String>,
    task: Task,
    task_error: Option<String>,
    /// The task's own lines are indented, so that none passes for a note.
    output: String,
    output_error: Option<String>,
    cursor: String,
    /// The first line on the screen. `usize::MAX` follows the output.
    scroll: usize,
    scroll_max: usize,
}

impl TaskView {
    pub fn new(id: String, account: Option<String>) -> TaskView {
        TaskView { id, account, ..TaskView::default() }
    }

    pub fn query(&self) -> Value {
        json!({ "id": self.id, "account": self.account })
    }

    pub fn output_query(&self) -> Value {
        json!({ "id": self.id, "account": self.account, "cursor": self.cursor })
    }

    pub fn set_task(&mut self, task: Result<Task>) {
        self.task_error = task.as_ref().err().map(describe);
        let task = match task {
            Ok(task) => task,
            // Nothing of a deleted task may stay on the screen.
            Err(failure) if matches!(failure.status, Status::NotFound) => Task::default(),
            Err(_) => return,
        };
        // The id may name a new task now.
        if task.submitted != self.task.submitted {
            (self.output, self.cursor) = Default::default();
        }
        self.task = task;
    }

    pub fn add_output(&mut self, output: Result<Output>) {
        self.output_error = output.as_ref().err().map(describe);
        let Ok(output) = output else { return };
        self.append(output);
        if self.output.len() > 2 * OUTPUT_BYTES_MAX {
            let start = self.output.floor_char_boundary(self.output.len() - OUTPUT_BYTES_MAX);
            self.output.replace_range(..start, "\n── earlier output is not shown\n  ");
        }
    }

    /// Reads the task and all of its stored output. Returns them as JSON and as text.
    pub fn read_once(mut self, admin: &Admin) -> Result<(Value, String)> {
        let mut task = admin.get(SHOW, &self.query())?;
        self.task = parse(task.clone())?;
        let mut parts = Vec::new();
        let mut has_more = true;
        while has_more {
            let page = admin.get(OUTPUT, &self.output_query())?;
            has_more = page["more"] == true;
            parts.extend(page["parts"].as_array().into_iter().flatten().cloned());
            self.append(parse(page)?);
        }
        task["output"] = parts.into();
        Ok((task, Text::from(self.lines()).to_string()))
    }

    pub fn scroll(&mut self, key: KeyCode) {
        let first = self.scroll.min(self.scroll_max);
        self.scroll = match key {
            KeyCode::Down | KeyCode::Char('j') => first + 1,
            KeyCode::Up | KeyCode::Char('k') => first.saturating_sub(1),
            KeyCode::PageDown => first + PAGE_LINES,
            KeyCode::PageUp => first.saturating_sub(PAGE_LINES),
            KeyCode::Home | KeyCode::Char('g') => 0,
            KeyCode::End | KeyCode::Char('G') => usize::MAX,
            _ => self.scroll,
        };
    }

    pub fn draw(&mut self, frame: &mut Frame<'_>, area: Rect) {
        let error = self.task_error.as_ref().or(self.output_error.as_ref()).cloned().unwrap_or_default();
        let block = panel().padding(Padding::horizontal(1)).title_bottom(error.red());
        let inner = block.inner(area);
        let mut lines: Vec<_> = self.lines().iter().flat_map(|line| wrap(line, inner.width.into())).collect();
        self.scroll_max = lines.len().saturating_sub(inner.height.into());
        frame.render_widget(Clear, area);
        frame.render_widget(
            Paragraph::new(lines.split_off(self.scroll.min(self.scroll_max))).block(block),
            area,
        );
    }

    fn append(&mut self, output: Output) {
        self.cursor = output.cursor;
        for part in output.parts {
            self.output += &match part {
                Part::Note(note) => format!("\n── {note}\n  "),
                Part::Lines(lines) => lines.join("\n  "),
            };
        }
    }

    fn lines(&self) -> Vec<Line<'static>> {
        let Task { id, state, fields, sections, children, .. } = &self.task;
        let mut lines = vec![Line::from(format!("{id}  {state}")).bold()];
        lines.extend(fields.iter().map(|field| Line::from(format!("{:<16}{}", field.title, field.text))));
        let mut add_section = |title: &str, text: &str| {
            lines.extend([Line::default(), Line::from(title.to_owned()).cyan().bold()]);
            lines.extend(text.lines().map(|line| Line::from(line.to_owned())));
        };
        for section in sections {
            add_section(&section.title, &format!("  {}", section.lines.join("\n  ")));
        }
        if !children.rows.is_empty() {
            add_section("Children", &plain(children));
        }
        if !self.output.is_empty() {
            add_section("Output", self.output.trim_start_matches('\n'));
        }
        lines
    }
}

/// Breaks a line at the screen's edge, so that the number of lines is known for scrolling.
fn wrap(line: &Line<'_>, width: usize) -> Vec<Line<'static>> {
    let mut lines = Vec::new();
    let mut current = String::new();
    let mut used = 0;
    for grapheme in line.styled_graphemes(Style::new()) {
        let needed = Span::from(grapheme.symbol).width();
        if used + needed > width {
            lines.push(Line::styled(std::mem::take(&mut current), line.style));
            used = 0;
        }
        current += grapheme.symbol;
        used += needed;
    }
    lines.push(Line::styled(current, line.style));
    lines
}
