//! The texts and the frame that all parts of the screen share.

use super::model::Table;
use crate::failure::Failure;
use crate::output::cell;
use ratatui::prelude::*;
use ratatui::widgets::{Block, BorderType};
use serde_json::json;

pub fn panel<'a>() -> Block<'a> {
    Block::bordered().border_type(BorderType::Rounded).border_style(Color::DarkGray).title_style(Color::Reset)
}

pub fn describe(failure: &Failure) -> String {
    cell(&json!(failure.message))
}

pub fn causes(table: &Table) -> impl Iterator<Item = String> {
    table
        .causes
        .iter()
        .map(|cause| format!("{:>5} failed  {}  {}", cause.count, cause.capability, cause.error))
}

pub fn titles(table: &Table) -> Vec<String> {
    let arrow = if table.descending { "▼" } else { "▲" };
    table
        .columns
        .iter()
        .map(|one| one.title.clone() + if one.key == table.sort { arrow } else { "" })
        .collect()
}

fn width(text: &str) -> u16 {
    Span::from(text).width().min(4096) as u16
}

pub fn widths(table: &Table) -> Vec<u16> {
    let cells = |at: usize| table.rows.iter().filter_map(move |row| row.text.get(at)).map(|text| width(text));
    titles(table).iter().enumerate().map(|(at, title)| cells(at).fold(width(title), u16::max)).collect()
}

pub fn shorten(text: &str, room: u16) -> String {
    if width(text) <= room {
        return text.to_owned();
    }
    let starts = text.char_indices().map(|(at, _)| &text[..at]);
    format!("{}…", starts.take_while(|start| width(start) < room).last().unwrap_or_default())
}

pub fn plain(table: &Table) -> String {
    let (widths, titles, mut text) = (widths(table), titles(table), String::new());
    text.extend(causes(table).map(|line| line + "\n"));
    for (is_alert, cells) in
        [(false, &titles)].into_iter().chain(table.rows.iter().map(|row| (row.alert, &row.text)))
    {
        let mut line = String::from(if is_alert { "! " } else { "  " });
        for ((cell, column), room) in cells.iter().zip(&table.columns).zip(&widths) {
            let padding = " ".repeat((room - width(cell)).into());
            line += &if column.numeric { format!("{padding}{cell}  ") } else { format!("{cell}{padding}  ") };
        }
        text.extend([line.trim_end(), "\n"]);
    }
    text + &format!("{} of {}. {}\n", table.rows.len(), table.total, table.note)
}
