//! Draws the parts around the table. The colours come from the terminal's palette, to suit any theme.

use super::model::Figure;
use super::table;
use super::text::{panel, shorten};
use super::view::View;
use ratatui::prelude::*;
use ratatui::widgets::{RenderDirection, Sparkline};
use std::collections::VecDeque;

const HINTS_MAX: usize = 3;
const METER_WIDTH: usize = 10;

pub fn draw(frame: &mut Frame<'_>, view: &mut View) {
    let area = frame.area();
    let (meters, hints, tabs) = (meters(view, area.width), hints(view, area.width), tabs(view, area.width));
    let figure_height = match area.height {
        _ if view.summary.figures.is_empty() => 0,
        0..14 => 0,
        14..32 => 4,
        _ => 6,
    };
    let heights =
        [1, figure_height, 1, hints.len() + 1, tabs.len()].map(|lines| Constraint::Length(lines as u16));
    let [title, figures, meter_area, hint_area, tab_area, body, keys] =
        Layout::vertical(heights.into_iter().chain([Constraint::Fill(1), Constraint::Length(1)])).areas(area);
    frame.render_widget(heading(view), title);
    let tiles = Layout::horizontal(view.history.iter().map(|_| Constraint::Fill(1))).split(figures);
    for ((figure, history), tile) in view.summary.figures.iter().zip(&view.history).zip(tiles.iter()) {
        draw_figure(frame, figure, history, *tile);
    }
    frame.render_widget(meters, meter_area);
    frame.render_widget(Text::from(hints), hint_area);
    frame.render_widget(Text::from(tabs), tab_area);
    frame.render_widget(footer(view), keys);
    table::draw(frame, view, body);
    if let Some(task) = &mut view.task {
        task.draw(frame, figures.union(body));
    }
    if view.summary_error.is_some() {
        for stale in [figures, meter_area, body] {
            frame.buffer_mut().set_style(stale, Style::new().fg(Color::Reset).not_bold().dim());
        }
    }
}

fn colour(severity: &str) -> Color {
    match severity {
        "healthy" => Color::Green,
        "info" => Color::Cyan,
        "critical" | "unreachable" => Color::Red,
        _ => Color::Yellow,
    }
}

fn heading(view: &View) -> Line<'static> {
    let summary = &view.summary;
    let status = if view.summary_error.is_some() { "unreachable" } else { &summary.status };
    Line::from(vec![
        format!(" {} ", status.to_uppercase()).fg(colour(status)).reversed().bold(),
        if view.is_paused { " PAUSED ".reversed() } else { "".into() },
        format!(" {}  ", shorten(&summary.server, 24)).bold(),
        summary.tasks.failures().map(|failures| failures + "  ").unwrap_or_default().red(),
        format!("up {} · {} · ringbolt {}", summary.uptime, view.url, summary.version).dim(),
    ])
}

fn draw_figure(frame: &mut Frame<'_>, figure: &Figure, history: &VecDeque<f64>, area: Rect) {
    let colour = if figure.alert { Color::Red } else { Color::Cyan };
    let detail = shorten(&figure.detail, area.width.saturating_sub(2));
    let block = panel().title(figure.title.as_str()).title_bottom(detail.dim());
    let [value, chart] =
        Layout::vertical([Constraint::Length(1), Constraint::Fill(1)]).areas(block.inner(area));
    let visible = history.iter().take(chart.width.into());
    let peak = visible.clone().fold(f64::MIN_POSITIVE, |peak, value| value.max(peak));
    let bars = Sparkline::default().data(visible.map(|value| (value / peak * 80.0) as u64)).max(100);
    frame.render_widget(block, area);
    frame.render_widget(figure.text.as_str().fg(colour).bold(), value);
    frame.render_widget(bars.direction(RenderDirection::RightToLeft).fg(colour), chart);
}

/// A meter for each shard, or one character each if the meters do not fit.
fn meters(view: &View, width: u16) -> Line<'static> {
    let busy = &view.summary.busy;
    if busy.is_empty() {
        return Line::default();
    }
    let mut line = Line::from(" Shards busy ".dim());
    let has_room = line.width() + busy.len() * (METER_WIDTH + 9) <= width.into();
    for (shard, share) in busy.iter().map(|share| share.clamp(0.0, 1.0)).enumerate() {
        let colour = match share {
            ..0.7 => Color::Green,
            0.7..0.85 => Color::Yellow,
            _ => Color::Red,
        };
        let filled = (share * METER_WIDTH as f64).round() as usize;
        if has_room {
            line.extend([
                format!("{shard:>2} ").dim(),
                "━".repeat(filled).fg(colour),
                "─".repeat(METER_WIDTH - filled).dark_gray(),
                format!("{:>4.0}% ", share * 100.0).into(),
            ]);
        } else {
            line.push_span(
                ["▁", "▂", "▃", "▄", "▅", "▆", "▇", "█"][(share * 7.0).round() as usize].fg(colour),
            );
        }
    }
    line
}

fn hints(view: &View, width: u16) -> Vec<Line<'static>> {
    if let Some(error) = &view.summary_error {
        return vec![shorten(&format!(" Retrying: {error}"), width).red().into()];
    }
    let hints = &view.summary.hints;
    let lines = hints.iter().take(HINTS_MAX).map(|hint| {
        format!(" {:<9}", hint.severity).fg(colour(&hint.severity)).bold()
            + Span::from(shorten(&hint.summary, width.saturating_sub(10)))
    });
    let more = hints.len().saturating_sub(HINTS_MAX);
    lines.chain((more > 0).then(|| format!(" and {more} more under Hints").dim().into())).collect()
}

fn tabs(view: &View, width: u16) -> Vec<Line<'static>> {
    let mut lines: Vec<Line<'_>> = Vec::new();
    for tab in &view.summary.tables {
        let title =
            if tab.alert { format!(" {}!", tab.title).red() } else { format!(" {} ", tab.title).into() };
        let title = if tab.name == view.selection.table { title.reversed().bold() } else { title };
        match lines.last_mut().filter(|line| line.width() + title.width() <= width.into()) {
            Some(line) => line.push_span(title),
            None => lines.push(title.into()),
        }
    }
    lines
}

fn footer(view: &View) -> Line<'static> {
    if view.is_typing {
        return Span::from(format!(" Filter: {}█", view.selection.filter))
            + "  enter keeps, esc clears".dim();
    }
    view.keys()
        .iter()
        .flat_map(|(key, action)| [format!(" {key}").cyan().bold(), format!(" {action} ").dim()])
        .collect()
}
