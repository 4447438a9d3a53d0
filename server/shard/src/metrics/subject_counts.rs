//! A bounded table of message counts by subject. It allocates once, and the I/O layer empties it at ticks.

/// Further subjects are not counted until the table is emptied. Frequent subjects tend to arrive first.
const ROWS_MAX: usize = 128;
const SUBJECT_BYTES_MAX: usize = 128;
/// Subjects under these prefixes are used once, and knowing one allows forging a reply. Those of tasks
/// have an id, which must not outlast the task's deletion.
const COLLAPSED: [&str; 7] =
    ["_INBOX.>", "_R_.>", "$JS.ACK.>", "$JS.FC.>", "$SYS._INBOX.>", "$TASK.event.>", "$TASK.state.>"];

/// An account and a subject, of which only the beginning is kept.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SubjectKey {
    pub account: u16,
    length: usize,
    bytes: [u8; SUBJECT_BYTES_MAX],
}

impl SubjectKey {
    pub fn new(account: u16, subject: &str) -> SubjectKey {
        let collapsed = COLLAPSED.into_iter().find(|all| subject.starts_with(&all[..all.len() - 1]));
        let subject = collapsed.unwrap_or(subject).as_bytes();
        let (mut bytes, kept) = ([0; SUBJECT_BYTES_MAX], subject.len().min(SUBJECT_BYTES_MAX));
        bytes[..kept].copy_from_slice(&subject[..kept]);
        SubjectKey { account, length: subject.len().min(SUBJECT_BYTES_MAX + 1), bytes }
    }

    /// The subject, with an ellipsis if it was shortened.
    pub fn subject(&self) -> String {
        let text = self.kept().utf8_chunks().next().map_or("", |chunk| chunk.valid());
        if self.length > SUBJECT_BYTES_MAX { format!("{text}…") } else { text.to_owned() }
    }

    fn kept(&self) -> &[u8] {
        &self.bytes[..self.length.min(SUBJECT_BYTES_MAX)]
    }
}

#[derive(Clone, Debug)]
pub struct SubjectCount {
    pub key: SubjectKey,
    /// Why the messages were dropped, if they were.
    pub reason: Option<&'static str>,
    pub messages: u64,
    pub bytes: u64,
}

/// Sorted by key and reason.
#[derive(Clone, Debug, Default)]
pub struct SubjectCounts(Vec<SubjectCount>);

impl SubjectCounts {
    /// Allocates now. The default table allocates on first use.
    pub fn allocated() -> SubjectCounts {
        SubjectCounts(Vec::with_capacity(ROWS_MAX))
    }

    pub fn add(&mut self, key: &SubjectKey, reason: Option<&'static str>, messages: u64, bytes: u64) {
        match self.0.binary_search_by(|row| (&row.key, row.reason).cmp(&(key, reason))) {
            Ok(index) => {
                self.0[index].messages += messages;
                self.0[index].bytes += bytes;
            }
            Err(index) if self.0.len() < ROWS_MAX => {
                self.0.reserve_exact(ROWS_MAX - self.0.len());
                self.0.insert(index, SubjectCount { key: *key, reason, messages, bytes });
            }
            Err(_) => {}
        }
    }

    pub fn drain(&mut self) -> impl Iterator<Item = SubjectCount> {
        self.0.drain(..)
    }

    /// Moves the rows to `reader` once it has been drained. Until then they accumulate here.
    pub fn hand_over(&mut self, reader: &mut SubjectCounts) {
        if reader.0.is_empty() {
            reader.0.append(&mut self.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_table_keeps_counting_its_subjects() {
        let mut counts = SubjectCounts::default();
        for number in 0..1000 {
            counts.add(&SubjectKey::new(0, "busy"), None, 2, 0);
            counts.add(&SubjectKey::new(0, &format!("once.{number}")), None, 1, 0);
        }
        let messages: Vec<u64> = counts.drain().map(|row| row.messages).collect();
        assert_eq!((messages.len(), messages.iter().max()), (ROWS_MAX, Some(&2000)));
    }

    #[test]
    fn reply_subjects_are_collapsed_and_long_ones_cut_between_characters() {
        assert_eq!(SubjectKey::new(0, "_INBOX.secret.1").subject(), "_INBOX.>");
        assert_eq!(SubjectKey::new(0, &"€".repeat(50)).subject(), "€".repeat(42) + "…");
        assert_eq!(SubjectKey::new(0, &"a".repeat(128)).subject(), "a".repeat(128));
    }
}
