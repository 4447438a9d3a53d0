//! What `top` shows, and how keys change it.

use super::board::Board;
use super::model::{Row, Summary, Tab, Table};
use super::tasks::{self, Selectors, TaskView};
use super::text::describe;
use crate::failure::Result;
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use ratatui::widgets::TableState;
use serde_json::{Value, json};
use std::collections::VecDeque;

const HISTORY_MAX: usize = 200;
const PAGE_ROWS: u16 = 10;

const KEYS: [(&str, &str); 8] = [
    ("q", "quit"),
    ("←→", "table"),
    ("↑↓", "row"),
    ("enter", "details"),
    ("/", "filter"),
    ("s", "sort"),
    ("r", "reverse"),
    ("p", "pause"),
];

const TASK_KEYS: [(&str, &str); 6] =
    [("q", "quit"), ("esc", "back"), ("↑↓", "scroll"), ("end", "follow"), ("c", "children"), ("p", "pause")];

/// The rows to request.
#[derive(Default)]
pub struct Selection {
    pub table: String,
    pub sort: Option<String>,
    pub reverse: bool,
    pub filter: String,
    pub limit: usize,
    pub tasks: Selectors,
}

impl Selection {
    pub fn path(&self) -> String {
        format!("/overview/{}", self.table)
    }

    pub fn query(&self) -> Value {
        let mut query =
            json!({ "sort": self.sort, "reverse": self.reverse, "filter": self.filter, "limit": self.limit });
        for (name, value) in self.selectors() {
            query[name] = value.into();
        }
        query
    }

    pub fn selectors(&self) -> impl Iterator<Item = (&str, &str)> {
        self.tasks.pairs().filter(|_| self.table == tasks::TABLE)
    }
}

#[derive(Default)]
pub struct View {
    pub url: String,
    pub selection: Selection,
    pub summary: Summary,
    /// By figure, newest first.
    pub history: Vec<VecDeque<f64>>,
    pub table: Table,
    pub board: Board,
    /// Columns only grow, so that they do not jump with each update.
    pub widths: Vec<u16>,
    pub cursor: TableState,
    pub summary_error: Option<String>,
    pub table_error: Option<String>,
    pub task: Option<TaskView>,
    pub shows_details: bool,
    pub is_typing: bool,
    pub is_paused: bool,
    pub has_quit: bool,
}

impl View {
    pub fn new(url: String, selection: Selection, task: Option<TaskView>) -> View {
        View { url, selection, task, ..View::default() }
    }

    pub fn set_summary(&mut self, summary: Result<Summary>) {
        self.summary_error = summary.as_ref().err().map(describe);
        let Ok(summary) = summary else { return };
        self.history.resize_with(summary.figures.len(), VecDeque::new);
        for (history, figure) in self.history.iter_mut().zip(&summary.figures) {
            history.push_front(figure.value.unwrap_or(0.0));
            history.truncate(HISTORY_MAX);
        }
        self.summary = summary;
    }

    /// The cursor follows its row to a new position.
    pub fn set_table(&mut self, table: Result<Table>) {
        self.table_error = table.as_ref().err().map(describe);
        let Ok(table) = table else { return };
        let position = self.selected().and_then(|old| table.rows.iter().position(|row| row.id == old.id));
        self.cursor.select(position);
        self.shows_details &= position.is_some();
        self.table = table;
    }

    /// The board is requested only after the table of tasks, because each refusal counts as a failed login.
    pub fn board_query(&self) -> Option<Value> {
        let account = self.table.account.as_ref()?;
        (self.task.is_none() && self.table_error.is_none()).then(|| json!({ "account": account }))
    }

    pub fn selected(&self) -> Option<&Row> {
        self.table.rows.get(self.cursor.selected()?).or(self.table.rows.last())
    }

    pub fn keys(&self) -> Vec<(&'static str, &'static str)> {
        let mut keys = if self.task.is_some() { TASK_KEYS.to_vec() } else { KEYS.to_vec() };
        if self.task.is_none() && self.selection.table == tasks::TABLE {
            keys.insert(4, ("f", "state"));
        }
        if self.summary.has_only_tasks() {
            keys.retain(|(_, action)| *action != "table");
        }
        keys
    }

    pub fn press(&mut self, key: KeyEvent) {
        match key.code {
            KeyCode::Char(letter) if key.modifiers.contains(KeyModifiers::CONTROL) => {
                self.has_quit = letter == 'c';
            }
            code if self.task.is_some() && !matches!(code, KeyCode::Char('q' | 'p' | ' ')) => {
                self.press_in_task(code);
            }
            KeyCode::Char(letter) if self.is_typing => self.selection.filter.push(letter),
            KeyCode::Backspace if self.is_typing => _ = self.selection.filter.pop(),
            KeyCode::Enter if self.is_typing => self.is_typing = false,
            KeyCode::Esc | KeyCode::Enter if self.shows_details => self.shows_details = false,
            KeyCode::Esc => self.clear(),
            KeyCode::Enter if !self.table.rows.is_empty() => {
                self.cursor.selected_mut().get_or_insert(0);
                let id = self.selected().and_then(|row| tasks::id_of(row.key.as_ref()?));
                self.task = id.map(|id| TaskView::new(id, self.table.account.clone()));
                self.shows_details = self.task.is_none();
            }
            KeyCode::Char('q') => self.has_quit = true,
            KeyCode::Char('/') => self.is_typing = true,
            KeyCode::Char('p' | ' ') => self.is_paused ^= true,
            KeyCode::Char('f') if self.selection.table == tasks::TABLE => self.selection.tasks.next_state(),
            KeyCode::Char('r') => self.selection.reverse ^= true,
            KeyCode::Char('s' | '>') => self.move_sort(1),
            KeyCode::Char('S' | '<') => self.move_sort(-1),
            KeyCode::Right | KeyCode::Tab | KeyCode::Char('l') => self.move_table(1),
            KeyCode::Left | KeyCode::BackTab | KeyCode::Char('h') => self.move_table(-1),
            KeyCode::Down | KeyCode::Char('j') => self.cursor.select_next(),
            KeyCode::Up | KeyCode::Char('k') => self.cursor.scroll_up_by(1),
            KeyCode::PageDown => self.cursor.scroll_down_by(PAGE_ROWS),
            KeyCode::PageUp => self.cursor.scroll_up_by(PAGE_ROWS),
            KeyCode::Home | KeyCode::Char('g') => self.cursor.select_first(),
            KeyCode::End | KeyCode::Char('G') => self.cursor.select_last(),
            _ => {}
        }
    }

    fn press_in_task(&mut self, key: KeyCode) {
        match key {
            KeyCode::Esc | KeyCode::Enter => self.task = None,
            KeyCode::Char('c') => {
                self.clear();
                self.selection.tasks.parent = self.task.take().map(|task| task.id);
            }
            _ => self.task.iter_mut().for_each(|task| task.scroll(key)),
        }
    }

    /// Returns to the table's default rows and order.
    fn clear(&mut self) {
        let Selection { table, limit, tasks, .. } = std::mem::take(&mut self.selection);
        let tasks = Selectors { account: tasks.account, ..Selectors::default() };
        self.selection = Selection { table, limit, tasks, ..Selection::default() };
        (self.cursor, self.is_typing, self.shows_details) = Default::default();
    }

    fn move_table(&mut self, step: isize) {
        let is_current = |tab: &Tab| tab.name == self.selection.table;
        if let Some(tab) = neighbour(&self.summary.tables, step, is_current).filter(|tab| !is_current(tab)) {
            self.selection.table = tab.name.clone();
            (self.table, self.board, self.table_error, self.widths) = Default::default();
            self.clear();
        }
    }

    fn move_sort(&mut self, step: isize) {
        let current = self.selection.sort.as_ref().unwrap_or(&self.table.sort);
        let next = neighbour(&self.table.columns, step, |column| column.key == *current);
        (self.selection.sort, self.selection.reverse) = (next.map(|column| column.key.clone()), false);
    }
}

fn neighbour<T>(items: &[T], step: isize, is_current: impl Fn(&T) -> bool) -> Option<&T> {
    let current = items.iter().position(is_current)? as isize;
    items.get((current + step).rem_euclid(items.len() as isize) as usize)
}
