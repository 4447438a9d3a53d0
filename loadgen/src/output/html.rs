//! A self-contained page: nothing is loaded from anywhere, it reads in light and dark and on a phone.

use super::plot::{self, Line};
use crate::builds::Builds;
use ringbolt_protocol::text;
use std::error::Error;
use std::fmt::Write;
use std::io;

const STYLE: &str = include_str!("report.css");

/// The page around a body.
pub fn page(title: &str, builds: &Builds, body: &str) -> String {
    let mark =
        builds.note().map_or(String::new(), |note| format!(" · <span class=\"warning\">{note}</span>"));
    let title = escaped(title);
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <title>{title} — ringbolt</title>\n<style>\n{STYLE}</style>\n<main>\n<header><h1>{title}</h1>\
         <p class=\"sub\">ringbolt-loadgen {}{mark}</p></header>\n{body}</main>\n</html>\n",
        env!("CARGO_PKG_VERSION")
    )
}

/// The box that opens a page. `sentence` has its answer before the first colon, and `note` is HTML.
pub(crate) fn headline(class: &str, sentence: &str, note: &str) -> String {
    let sentence = prose(sentence);
    let (answer, reasons) = sentence.split_once(':').unwrap_or((&sentence, ""));
    format!(
        "<section class=\"verdict {class}\"><p><strong>{answer}:</strong><span>{reasons}</span></p>\
         <p class=\"note\">{note}</p></section>\n"
    )
}

/// A section with the lines that have points, or nothing if none has.
pub(crate) fn plot(
    title: &str,
    mut lines: Vec<Line>,
    draw: impl Fn(&[Line]) -> Result<String, Box<dyn Error>>,
) -> io::Result<String> {
    let mut body = String::new();
    lines.retain(|line| !line.points.is_empty());
    if !lines.is_empty() {
        let names = Vec::from_iter(lines.iter().map(|line| line.name.clone()));
        section(&mut body, title, &names, &draw(&lines).map_err(plot_error)?);
    }
    Ok(body)
}

/// A plot with its legend.
pub fn section(body: &mut String, title: &str, names: &[String], svg: &str) {
    let _ = writeln!(body, "<section><h2>{title}</h2>{}{svg}</section>", legend(names));
}

pub fn legend(names: &[String]) -> String {
    let legend: String = names
        .iter()
        .enumerate()
        .map(|(place, name)| {
            let series = place % plot::SERIES_MAX;
            format!("<span><i style=\"background:var(--series-{series})\"></i>{}</span>", escaped(name))
        })
        .collect();
    format!("<div class=\"legend\">{legend}</div>")
}

/// A list of warnings or notes, or nothing.
pub fn remarks(class: &str, texts: &[String]) -> String {
    let items: String = texts.iter().map(|text| format!("<li>{}</li>", escaped(text))).collect();
    if items.is_empty() { items } else { format!("<ul class=\"remarks {class}\">{items}</ul>\n") }
}

pub fn plot_error(error: Box<dyn Error>) -> io::Error {
    io::Error::other(error.to_string())
}

/// A sentence that is also printed in a terminal, with its commands between backticks.
pub fn prose(text: &str) -> String {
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

pub fn escaped(text: &str) -> String {
    text::lines(text).replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}
