//! What a command says of its results, for a terminal and for a page at once.
//!
//! A [`Report`] owns both forms, and each of its methods adds one kind of content to both, so no command lays
//! out a table or writes HTML itself. The page loads nothing, and reads in light and dark and on a phone.

use super::chart::{Chart, SERIES_MAX};
use crate::builds::Builds;
use ringbolt_protocol::text;

const STYLE: &str = include_str!("report.css");
const BAR: &str = "█";
const BAR_COLUMNS: f64 = 24.0;

#[derive(Clone, Default)]
pub struct Report {
    text: String,
    html: String,
}

impl Report {
    /// Without the control characters that a server or a file may have put into a name.
    pub fn text(&self) -> String {
        text::lines(&self.text)
    }

    pub fn page(&self, title: &str, builds: &Builds) -> String {
        let mark =
            builds.note().map_or(String::new(), |note| format!(" · <span class=\"warning\">{note}</span>"));
        let (title, body) = (escaped(title), &self.html);
        format!(
            "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
             <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
             <title>{title} — ringbolt</title>\n<style>\n{STYLE}</style>\n<main>\n<header><h1>{title}</h1>\
             <p class=\"sub\">ringbolt-loadgen {}{mark}</p></header>\n{body}</main>\n</html>\n",
            env!("CARGO_PKG_VERSION")
        )
    }

    pub fn append(&mut self, other: &Report) {
        self.text += &other.text;
        self.html += &other.html;
    }

    /// Only for a terminal.
    pub fn print(&mut self, text: &str) {
        self.text += text;
    }

    pub fn heading(&mut self, heading: &str) {
        self.text += &format!("\n{heading}\n");
        self.html += &format!("<h2>{}</h2>\n", escaped(heading));
    }

    pub fn paragraph(&mut self, sentences: &str) {
        self.text += &format!("  {sentences}\n");
        self.html += &format!("<p>{}</p>\n", prose(sentences));
    }

    /// `kind` is `failed`, `warning`, `reached` or `note`.
    pub fn remarks(&mut self, kind: &str, remarks: impl IntoIterator<Item = impl AsRef<str>>) {
        let mut items = String::new();
        for remark in remarks {
            self.text += &format!("  {kind}: {}\n", remark.as_ref());
            items += &format!("<li>{}</li>", escaped(remark.as_ref()));
        }
        if !items.is_empty() {
            self.html += &format!("<ul class=\"remarks {kind}\">{items}</ul>\n");
        }
    }

    /// Names with their values.
    pub fn facts(&mut self, facts: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>) {
        self.html += "<dl class=\"about\">\n";
        for (name, value) in facts {
            let (name, value) = (name.as_ref(), value.as_ref());
            self.text += &format!("  {name:<16} {}\n", text::line(value));
            self.html += &format!("<dt>{}</dt><dd>{}</dd>\n", escaped(name), escaped(value));
        }
        self.html += "</dl>\n";
    }

    /// The first row has the headings, and the first column the names. On a page, the names lead to `links`,
    /// and `class` selects what a phone leaves out.
    pub fn table(&mut self, class: &str, rows: &[Vec<String>], links: &[String]) {
        let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
        self.text += "\n";
        self.html += &format!("<div class=\"wide\"><table class=\"figures {class}\">\n");
        for (place, row) in rows.iter().enumerate() {
            let (mut line, name) = (format!("  {:<1$}", row[0], width(0)), prose(&row[0]));
            self.html += &match place.checked_sub(1).and_then(|place| links.get(place)) {
                Some(link) => format!("<tr><th><a href=\"{link}\">{name}</a></th>"),
                None => format!("<tr><th>{name}</th>"),
            };
            for (column, cell) in row.iter().enumerate().skip(1) {
                let padding = " ".repeat(width(column) - cell.chars().count());
                line += &if cell.starts_with(BAR) {
                    format!(" {cell}{padding}  ")
                } else {
                    format!("   {padding}{cell}")
                };
                self.html += &cell_of_page(place, cell);
            }
            self.text += &format!("{}\n", line.trim_end());
            self.html += "</tr>\n";
        }
        self.html += "</table></div>\n";
    }

    /// The box that opens a page. `sentence` has its answer before the first colon.
    pub fn headline(&mut self, class: &str, sentence: &str, note: &str) {
        let (sentence, note) = (prose(sentence), escaped(note));
        let (answer, reasons) = sentence.split_once(':').unwrap_or((&sentence, ""));
        self.html += &format!(
            "<section class=\"verdict {class}\"><p><strong>{answer}:</strong><span>{reasons}</span></p>\
             <p class=\"note\">{note}</p></section>\n"
        );
    }

    /// Only for a page, and only if the chart has a line. `caption` may be empty.
    pub fn chart(&mut self, chart: &Chart, caption: &str) {
        let key = |(series, name): (usize, &str)| {
            format!("<span><i style=\"background:var(--series-{series})\"></i>{}</span>", escaped(name))
        };
        let legend: String = (0..SERIES_MAX).cycle().zip(chart.names()).map(key).collect();
        if !legend.is_empty() {
            let title = escaped(&chart.title);
            self.html += &format!("<h2>{title}</h2><div class=\"legend\">{legend}</div>{}\n", chart.themed());
            self.caption(caption);
        }
    }

    /// Small print, only for a page.
    pub fn caption(&mut self, caption: &str) {
        self.html += &format!("<p class=\"note\">{}</p>\n", prose(caption));
    }

    pub fn link(&mut self, path: &str, name: &str) {
        self.html += &format!("<p class=\"note\"><a href=\"{path}\">{name}</a></p>\n");
    }

    /// Only for a page, which shows the content on a click.
    pub fn folded(&mut self, summary: &str, content: &Report) {
        self.html += &format!("<details><summary>{}</summary>{}</details>\n", escaped(summary), content.html);
    }

    /// Only for a page, which shows them side by side.
    pub fn cards(&mut self, cards: &[Report]) {
        let cards: String = cards.iter().map(|card| format!("<section>{}</section>\n", card.html)).collect();
        self.html += &format!("<div class=\"cards\">{cards}</div>\n");
    }
}

/// A cell of a table that shows a share from 0 to 1.
pub fn bar(share: f64) -> String {
    BAR.repeat((share * BAR_COLUMNS).round() as usize)
}

fn cell_of_page(row: usize, cell: &str) -> String {
    match cell {
        _ if row == 0 => format!("<th>{}</th>", escaped(cell)),
        "PASS" | "better" => format!("<td class=\"pass\">{cell}</td>"),
        "FAIL" | "worse" => format!("<td class=\"fail\">{cell}</td>"),
        _ if cell.starts_with(BAR) => {
            let percent = 100.0 * cell.chars().count() as f64 / BAR_COLUMNS;
            let colour = format!("var(--series-{})", (row - 1) % SERIES_MAX);
            format!("<td class=\"bar\"><i style=\"width:{percent:.0}%;background:{colour}\"></i></td>")
        }
        _ => format!("<td>{}</td>", escaped(cell)),
    }
}

/// A sentence that is also printed in a terminal, with its commands between backticks.
fn prose(text: &str) -> String {
    // A figure stays on one line with its thousands and its unit.
    let is_unit = |word: &str| ["%", "µs", "ms", "s"].contains(&word.trim_end_matches([',', ';', '.', ':']));
    let mut joined = String::new();
    for (place, word) in escaped(text).split(' ').enumerate() {
        let follows_digit = joined.ends_with(char::is_numeric);
        if place > 0 {
            joined += if follows_digit && (word.starts_with(char::is_numeric) || is_unit(word)) {
                "&nbsp;"
            } else {
                " "
            };
        }
        joined += word;
    }
    let part = |(place, part): (usize, &str)| {
        if place % 2 == 0 { part.to_owned() } else { format!("<code>{part}</code>") }
    };
    joined.split('`').enumerate().map(part).collect()
}

fn escaped(text: &str) -> String {
    text::lines(text).replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}
