//! Lays out a table for the screen.

use super::text::{causes, panel, shorten, titles, widths};
use super::view::View;
use crate::output::cell;
use ratatui::prelude::*;
use ratatui::widgets::{self, Clear, Padding, Paragraph, Wrap};

const GAP: u16 = 2;
/// Longer text is shortened before a column is left out.
const TEXT_WIDTH: u16 = 24;

pub fn draw(frame: &mut Frame<'_>, view: &mut View, area: Rect) {
    let table = &view.table;
    let causes = Text::from_iter(causes(table).take(usize::from(area.height / 3))).red();
    let board = Text::from_iter(view.board.lines().into_iter().take(usize::from(area.height / 3)));
    let heights = [&board, &causes].map(|text| Constraint::Length(text.height() as u16));
    let [board_area, cause_area, area] =
        Layout::vertical(heights.into_iter().chain([Constraint::Fill(1)])).areas(area);
    frame.render_widget(board, board_area);
    frame.render_widget(causes, cause_area);
    let selectors =
        view.selection.selectors().map(|(name, value)| format!(" {name} {} ", cell(&value.into())));
    let filter = Some(&view.selection.filter).filter(|text| !text.is_empty());
    let filter = filter.map(|text| format!("matching \"{text}\" ")).unwrap_or_default();
    let count = Line::from(format!(" {} of {} {filter}", table.rows.len(), table.total));
    let block = panel().title(Line::from_iter(selectors)).title(count.right_aligned());
    let note = match &view.table_error {
        Some(error) => format!(" {error} ").red(),
        None if table.columns.is_empty() => "Loading…".dim(),
        None => format!(" {} ", table.note).dim(),
    };
    if table.rows.is_empty() {
        let block = block.padding(Padding::uniform(1));
        return frame
            .render_widget(Paragraph::new(note).centered().wrap(Wrap { trim: true }).block(block), area);
    }
    let sorted = table.columns.iter().position(|column| column.key == table.sort);
    view.widths.resize(table.columns.len(), 0);
    view.widths.iter_mut().zip(widths(table)).for_each(|(kept, width)| *kept = width.max(*kept));
    let shown = fit(&view.widths, sorted, area.width.saturating_sub(3));
    let cells = |mark: &'static str, texts: &[String]| {
        let cells = shown.iter().map(|&(at, width)| {
            let line = Line::from(shorten(texts.get(at).map_or("", String::as_str), width));
            if table.columns[at].numeric { line.right_aligned() } else { line }
        });
        widgets::Row::new([Line::from(mark)].into_iter().chain(cells))
    };
    let rows = table
        .rows
        .iter()
        .map(|row| if row.alert { cells("!", &row.text).red() } else { cells("", &row.text) });
    let widget = widgets::Table::new(rows, [1].into_iter().chain(shown.iter().map(|column| column.1)))
        .header(cells("", &titles(table)).cyan().bold())
        .column_spacing(GAP)
        .row_highlight_style(Modifier::REVERSED)
        .block(block.title_bottom(note));
    frame.render_stateful_widget(widget, area, &mut view.cursor);
    if view.shows_details {
        draw_details(frame, view);
    }
}

/// Every column of the selected row, at full length.
fn draw_details(frame: &mut Frame<'_>, view: &View) {
    let Some(row) = view.selected() else { return };
    let fields = view.table.columns.iter().zip(&row.text);
    let lines: Vec<_> =
        fields.map(|(column, text)| format!("{:<16}", column.title).cyan() + Span::from(text)).collect();
    let width = frame.area().width.min(100);
    // Wrapping at words leaves part of each line empty.
    let height: usize = lines.iter().map(|line| 1 + line.width() / usize::from(width.max(17) - 16)).sum();
    let area = frame.area().centered(Constraint::Length(width), Constraint::Length(height as u16 + 2));
    let block =
        panel().border_style(Color::Cyan).padding(Padding::horizontal(1)).title_bottom(" esc closes ");
    frame.render_widget(Clear, area);
    frame.render_widget(Paragraph::new(lines).wrap(Wrap { trim: false }).block(block), area);
}

/// The sorted column and as many of the first columns as fit, with their widths.
fn fit(widths: &[u16], sorted: Option<usize>, mut room: u16) -> Vec<(usize, u16)> {
    let mut shown = Vec::new();
    for at in sorted.into_iter().chain((0..widths.len()).filter(|&at| Some(at) != sorted)) {
        // A column of sentences takes up to half of the remaining room.
        let width =
            widths[at].min(if widths[at] > 2 * TEXT_WIDTH { TEXT_WIDTH.max(room / 2) } else { TEXT_WIDTH });
        let Some(left) = room.checked_sub(width + GAP) else { break };
        shown.push((at, width));
        room = left;
    }
    shown.sort_unstable();
    for (at, width) in &mut shown {
        let more = room.min(widths[*at] - *width);
        (*width, room) = (*width + more, room - more);
    }
    shown
}
