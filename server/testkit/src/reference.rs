//! The generated parts of the pages in `docs/reference`.

use std::collections::HashMap;
use std::fs;

/// Compares the part of a page that `program` generates with `expected`. `RINGBOLT_BLESS=1` replaces it.
pub fn check_page(name: &str, program: &str, expected: &str) {
    let start = format!("<!-- generated from {program} -->\n");
    let end = format!("\n<!-- end of {program} -->");
    let path = format!("{}/../../docs/reference/{name}", env!("CARGO_MANIFEST_DIR"));
    let page = fs::read_to_string(&path).expect("the page exists");
    let (head, rest) = page.split_once(&start).expect("a start marker");
    let (found, tail) = rest.split_once(&end).expect("an end marker");
    if std::env::var_os("RINGBOLT_BLESS").is_some() {
        // Other tests read the page at the same time.
        let temporary = format!("{path}.new");
        fs::write(&temporary, [head, &start, expected, &end, tail].concat()).expect("docs are writable");
        fs::rename(temporary, path).expect("docs are writable");
    } else {
        assert!(found == expected, "{name} is stale: run RINGBOLT_BLESS=1 cargo test reference_page");
    }
}

/// The help texts of a program's commands as Markdown, in which each flag is described once.
#[derive(Default)]
pub struct CommandPage {
    /// The beginnings of the flags and notes that the page's introduction covers.
    omitted: &'static [&'static str],
    /// The commands that list each flag with exactly this description.
    flags: HashMap<String, Vec<String>>,
    /// The latest description of each positional argument.
    arguments: HashMap<String, String>,
    /// Each heading, with the help of that command and of its subcommands.
    sections: Vec<(String, String)>,
}

impl CommandPage {
    /// Starts a page without the flags and notes that begin with one of `omitted`.
    pub fn new(omitted: &'static [&'static str]) -> Self {
        Self { omitted, ..Self::default() }
    }

    /// Adds clap's short help of a command such as `ringbolt kv put`. Its parent must have been added.
    pub fn add(&mut self, command: &str, help: &str) {
        let help = help.lines().map(str::trim_end).collect::<Vec<_>>().join("\n");
        let (about, rest) = help.split_once("\n\nUsage: ").expect("a description and a usage line");
        let mut paragraphs = rest.split("\n\n");
        let usage = paragraphs.next().expect("a usage line").replace(" [OPTIONS]", "");
        let mut text = indent(usage.lines().map(str::trim_start), "") + &indent(about.lines(), "  ");
        let mut shared = Vec::new();
        let mut notes = String::new();
        for paragraph in paragraphs {
            match paragraph.split_once(":\n  ") {
                Some(("Commands", _)) => {}
                Some((title, _)) if !title.contains('\n') => {
                    let rows = self.new_rows(command, paragraph, &mut shared);
                    if !rows.is_empty() && !matches!(title, "Arguments" | "Options") {
                        text += &format!("\n  {title}:\n");
                    }
                    text += &indent(rows.lines(), "  ");
                }
                _ if self.is_omitted(paragraph) => {}
                _ => notes += &indent(paragraph.lines(), "  "),
            }
        }
        text += &references(shared);
        text += &notes;
        if command.split(' ').count() > 2 {
            self.sections.last_mut().expect("the parent's section").1 += &format!("\n{text}");
        } else {
            self.sections.push((command.to_owned(), text));
        }
    }

    /// The sections, of which the first links to the others.
    pub fn markdown(&self) -> String {
        let link = |command: &str| format!("[{}](#{})", short_name(command), command.replace(' ', "-"));
        let ((program, help), commands) = self.sections.split_first().expect("the program's section");
        let links = commands.iter().map(|(command, _)| link(command)).collect::<Vec<_>>().join(",\n");
        let mut text = format!("\n## {program}\n\nCommands:\n{links}.\n\n```text\n{help}```\n");
        text.extend(
            commands.iter().map(|(command, help)| format!("\n### {command}\n\n```text\n{help}```\n")),
        );
        text
    }

    fn is_omitted(&self, text: &str) -> bool {
        self.omitted.iter().any(|start| text.starts_with(start))
    }

    /// The rows of a list that the page lacks. Other flags go to `shared`, with the command that has them.
    fn new_rows(&mut self, command: &str, list: &str, shared: &mut Vec<(String, String)>) -> String {
        // Unlike those of a command group, the program's own flags need not apply to its commands.
        let group = command.rsplit_once(' ').map(|(parent, _)| parent).filter(|parent| parent.contains(' '));
        let mut text = String::new();
        for row in rows(list) {
            let words: Vec<&str> = row.split_whitespace().collect();
            let name = words.iter().find(|word| !word.ends_with(',')).expect("a name").to_string();
            let description = words.join(" ");
            if self.is_omitted(&description) {
                continue;
            }
            if !name.starts_with('-') {
                if self.arguments.insert(name, description.clone()) != Some(description) {
                    text += &row;
                }
                continue;
            }
            let owners = self.flags.entry(description).or_default();
            match owners.first() {
                None => text += &row,
                Some(_) if owners.iter().any(|owner| Some(owner.as_str()) == group) => {}
                Some(first) => shared.push((first.clone(), name)),
            }
            owners.push(command.to_owned());
        }
        text
    }
}

/// The rows below a list's title, each with its continuation lines.
fn rows(list: &str) -> Vec<String> {
    // A flag without a short form is indented by six spaces.
    const CONTINUATION: &str = "       ";
    let lines: Vec<&str> = list.lines().skip(1).collect();
    lines.chunk_by(|_, next| next.starts_with(CONTINUATION)).map(|row| row.join("\n") + "\n").collect()
}

fn references(mut shared: Vec<(String, String)>) -> String {
    shared.sort_by(|a, b| a.0.cmp(&b.0));
    let mut text = String::new();
    for flags in shared.chunk_by(|a, b| a.0 == b.0) {
        let names: Vec<&str> = flags.iter().map(|(_, name)| name.as_str()).collect();
        let lines: Vec<String> = names.chunks(6).map(|line| line.join(", ")).collect();
        text += &format!("    As in '{}': {}\n", short_name(&flags[0].0), lines.join(",\n      "));
    }
    text
}

fn short_name(command: &str) -> &str {
    command.split_once(' ').map_or(command, |(_, name)| name)
}

fn indent<'t>(lines: impl Iterator<Item = &'t str>, prefix: &str) -> String {
    lines.map(|line| if line.is_empty() { "\n".to_owned() } else { format!("{prefix}{line}\n") }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flag_is_described_again_only_if_its_description_differs() {
        let mut page = CommandPage::new(&["-h,"]);
        let wrapped = "Wait this\n              long";
        let commands = [("x", wrapped), ("x a", "Wait this long"), ("x a b", wrapped), ("x c", "Block")];
        for (name, text) in commands {
            page.add(name, &format!("Run\n\nUsage: {name}\n\nOptions:\n  -w, --wait  {text}\n  -h, --help"));
        }
        assert_eq!(page.sections[1].1, "x a\n  Run\n    As in 'x': --wait\n\nx a b\n  Run\n");
        assert_eq!(page.sections[2].1, "x c\n  Run\n    -w, --wait  Block\n");
    }
}
