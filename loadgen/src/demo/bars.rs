//! The throughput and the CPU cost of several servers as bars, for a terminal and for the page.

use crate::compare::{Group, median};
use crate::output::{grouped, html};
use crate::result::RunResult;

const BAR_COLUMNS: f64 = 30.0;

type Figure = fn(&RunResult) -> Option<f64>;

/// The heading, the unit, and how to read the value.
const FIGURES: [(&str, &str, Figure); 2] = [
    ("Delivered, higher is better", "msg/s", |run| Some(run.rates.delivered_per_second)),
    ("Server CPU per message, lower is better", "ns", |run| Some(run.usage.server?.cpu_nanos_per_message)),
];

struct Bar<'g> {
    label: &'g str,
    value: String,
    /// The longest bar has 1.
    length: f64,
}

fn bars<'g>(groups: &'g [Group], unit: &str, figure: Figure) -> Vec<Bar<'g>> {
    let value = |group: &Group| median(&Vec::from_iter(group.runs.iter().filter_map(figure)));
    let largest = groups.iter().filter_map(value).fold(1.0, f64::max);
    let bar = |group: &'g Group| Bar {
        label: &group.label,
        value: value(group).map_or("-".to_owned(), |value| format!("{} {unit}", grouped(value))),
        length: value(group).unwrap_or(0.0) / largest,
    };
    groups.iter().map(bar).collect()
}

pub(super) fn text(title: &str, groups: &[Group]) -> String {
    let mut text = format!("\n{title}\n");
    for (heading, unit, figure) in FIGURES {
        text += &format!("  {heading}\n");
        for Bar { label, value, length } in bars(groups, unit, figure) {
            let bar = "█".repeat((length * BAR_COLUMNS).ceil() as usize);
            text += &format!("    {label:<12} {value:>16}  {bar}\n");
        }
    }
    text
}

pub(super) fn html(groups: &[Group]) -> String {
    let mut out = String::new();
    for (heading, unit, figure) in FIGURES {
        out += &format!("<h3>{heading}</h3>");
        for (series, Bar { label, value, length }) in bars(groups, unit, figure).into_iter().enumerate() {
            out += &format!(
                "<div class=\"bar\"><span>{}</span><b>{value}</b>\
                 <i style=\"width:{:.1}%;background:var(--series-{series})\"></i></div>\n",
                html::escaped(label),
                100.0 * length
            );
        }
    }
    out
}
