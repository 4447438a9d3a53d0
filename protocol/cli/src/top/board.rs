//! The lines above the table of tasks: counts, pauses, questions and schedules.

use serde::Deserialize;

pub const PATH: &str = "/overview/tasks/board";

#[derive(Default, Deserialize)]
pub struct Board {
    counts: Vec<Count>,
    pauses: Vec<Entry>,
    questions: Vec<Question>,
    schedules: Vec<Entry>,
    notes: Vec<String>,
}

#[derive(Deserialize)]
struct Count {
    title: String,
    text: String,
}

#[derive(Deserialize)]
struct Entry {
    title: String,
    text: String,
}

#[derive(Deserialize)]
struct Question {
    id: String,
    /// The token that `ringbolt task answer` takes.
    question: String,
    note: Vec<String>,
}

impl Board {
    /// The most important come first, because a screen may omit the last.
    pub fn lines(&self) -> Vec<String> {
        let counts = self.counts.iter().map(|count| format!("{} {}", count.text, count.title.to_lowercase()));
        let counts = Some(Vec::from_iter(counts).join(", ")).filter(|line| !line.is_empty());
        let entry = |kind: &str, one: &Entry| format!("{kind:<10}{}  {}", one.title, one.text);
        let question = |one: &Question| {
            format!("{:<10}{}  {}  {}", "Question", one.id, one.question, one.note.join(" "))
        };
        let mut lines = Vec::from_iter(counts);
        lines.extend(self.pauses.iter().map(|pause| entry("Paused", pause)));
        lines.extend(self.questions.iter().map(question));
        lines.extend(self.schedules.iter().map(|schedule| entry("Schedule", schedule)));
        lines.extend(self.notes.iter().cloned());
        lines
    }
}
