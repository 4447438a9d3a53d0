//! What each task of the mixed load is and carries. All of it follows from the task's number, so callers and
//! workers can check each other.

use crate::client::unexpected;
use crate::dialect::Message;
use crate::payload::{Pattern, Stamp};
use crate::tasks::requests::task_id;
use twox_hash::XxHash3_64;

/// The share of the inputs that have each size.
const INPUT_SIZES: [(f64, usize); 4] = [(0.7, 200), (0.25, 2 << 10), (0.04, 16 << 10), (0.01, 64 << 10)];
const INPUT_BYTES_MAX: usize = 64 << 10;
/// Of a result, a state and a signal.
const ANSWER_BYTES: usize = 200;
pub const CHILDREN: u16 = 3;
pub const CHUNK_BYTES: usize = 20;
pub const CHUNKS_PER_WRITE: u16 = 8;
pub const CHUNKS: u16 = 4 * CHUNKS_PER_WRITE;

/// What a task does before it returns its result.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    Plain,
    /// It writes to a viewer.
    Output,
    /// It spawns children, and suspends until they have ended.
    Children,
    /// It suspends until its caller answers, which that does at once.
    Signal,
    /// It suspends for a second.
    Timer,
    /// Its caller answers only at the end of the run.
    Lasting,
}

/// A caller's task, or one of its children, which count from 1.
#[derive(Clone, Copy, Debug)]
pub struct Member {
    pub task: u32,
    pub child: u16,
}

#[derive(Clone, Copy, Debug)]
pub enum Content {
    Input,
    Result,
    State,
    Signal,
    Chunk(u16),
}

#[derive(Clone, Copy)]
enum Choice {
    Kind,
    Size,
    Capability,
    Tenant,
}

pub struct Script<'p> {
    shares: &'p [(f64, Kind)],
    /// Without this, the sizes vary.
    input_bytes: Option<usize>,
    /// Unique to the run.
    own: &'p str,
    tenants: u32,
    pub capabilities: Vec<String>,
    pattern: Pattern,
}

impl Member {
    pub fn top(task: u32) -> Member {
        Member { task, child: 0 }
    }

    pub fn children(self) -> impl Iterator<Item = Member> {
        (1..=CHILDREN).map(move |child| Member { child, ..self })
    }

    /// Uniform in [0, 1), and independent for each choice.
    fn draw(self, choice: Choice) -> f64 {
        let key = u64::from(self.task) << 16 | u64::from(self.child);
        (XxHash3_64::oneshot_with_seed(choice as u64, &key.to_le_bytes()) >> 11) as f64 / (1_u64 << 53) as f64
    }
}

impl<'p> Script<'p> {
    pub fn new(
        own: &'p str,
        capabilities: u32,
        tenants: u32,
        shares: &'p [(f64, Kind)],
        input_bytes: Option<usize>,
    ) -> Script<'p> {
        let capabilities = (0..capabilities).map(|number| format!("{own}-{number}")).collect();
        Script { shares, input_bytes, own, tenants, capabilities, pattern: Pattern::new(INPUT_BYTES_MAX) }
    }

    /// That of a child has the form that the clients give it.
    pub fn id(&self, Member { task, child }: Member) -> String {
        let top = task_id(self.own, task as usize);
        if child == 0 { top } else { format!("{top}-1-{child}") }
    }

    pub fn parse(&self, id: &str) -> Option<Member> {
        let id = id.strip_prefix(self.own)?.strip_prefix('-')?;
        let (task, child) = id.split_once("-1-").unwrap_or((id, "0"));
        Some(Member { task: task.parse().ok()?, child: child.parse().ok().filter(|&n| n <= CHILDREN)? })
    }

    pub fn kind(&self, member: Member) -> Kind {
        pick(self.shares, member.draw(Choice::Kind)).filter(|_| member.child == 0).unwrap_or(Kind::Plain)
    }

    pub fn capability_index(&self, member: Member) -> usize {
        (member.draw(Choice::Capability) * self.capabilities.len() as f64) as usize
    }

    pub fn capability(&self, member: Member) -> &str {
        &self.capabilities[self.capability_index(member)]
    }

    /// Empty without tenants. A child has its parent's.
    pub fn tenant(&self, member: Member) -> String {
        match f64::from(self.tenants) {
            0.0 => String::new(),
            tenants => {
                format!("{}-{}", self.own, (Member::top(member.task).draw(Choice::Tenant) * tenants) as u32)
            }
        }
    }

    pub fn bytes(&self, member: Member, content: Content) -> Vec<u8> {
        let drawn = || pick(&INPUT_SIZES, member.draw(Choice::Size)).unwrap_or(INPUT_BYTES_MAX);
        let (tag, length) = match content {
            Content::Input => (0, self.input_bytes.unwrap_or_else(drawn)),
            Content::Result => (1, ANSWER_BYTES),
            Content::State => (2, ANSWER_BYTES),
            Content::Signal => (3, ANSWER_BYTES),
            Content::Chunk(number) => (4 + u64::from(number), CHUNK_BYTES),
        };
        let mut bytes = Vec::with_capacity(length);
        let stamp = Stamp { intended: tag, lateness: 0, sequence: member.task, publisher: member.child };
        stamp.write(0, length, &self.pattern, &mut bytes);
        bytes
    }

    /// `found` is a part of `message`.
    pub fn check(
        &self,
        (member, content): (Member, Content),
        found: &[u8],
        message: &Message<'_>,
    ) -> Result<(), String> {
        match found == self.bytes(member, content) {
            true => Ok(()),
            false => Err(self.missing(&format!("{content:?}").to_lowercase(), member, message)),
        }
    }

    /// The fault if `message` is not that part of a task.
    pub fn missing(&self, part: &str, member: Member, message: &Message<'_>) -> String {
        unexpected(&format!("{part} of task {}", self.id(member)), message)
    }
}

/// The entry whose share contains `draw`, with the shares laid end to end.
fn pick<T: Copy>(shares: &[(f64, T)], mut draw: f64) -> Option<T> {
    shares.iter().find_map(|&(share, value)| {
        draw -= share;
        (draw < 0.0).then_some(value)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn script() -> Script<'static> {
        Script::new("rb", 100, 1000, &[(0.1, Kind::Output), (0.01, Kind::Lasting)], None)
    }

    #[test]
    fn the_tasks_cover_all_capabilities_tenants_and_sizes_in_their_shares() {
        let script = script();
        let tasks = || (0..20_000).map(Member::top);
        assert_eq!(BTreeSet::from_iter(tasks().map(|task| script.capability(task))).len(), 100);
        assert_eq!(BTreeSet::from_iter(tasks().map(|task| script.tenant(task))).len(), 1000);
        let sizes = BTreeSet::from_iter(tasks().map(|task| script.bytes(task, Content::Input).len()));
        assert_eq!(Vec::from_iter(sizes), INPUT_SIZES.map(|(_, bytes)| bytes));
        let lasting = tasks().filter(|&task| script.kind(task) == Kind::Lasting).count();
        assert!((150..250).contains(&lasting), "{lasting}");
    }

    #[test]
    fn the_content_of_another_task_or_place_is_a_fault() {
        let (script, task) = (script(), Member::top(7));
        let message = Message::default();
        let is_result = |bytes: Vec<u8>| script.check((task, Content::Result), &bytes, &message).is_ok();
        assert!(is_result(script.bytes(task, Content::Result)));
        assert!(!is_result(script.bytes(task, Content::State)));
        assert!(!is_result(script.bytes(Member::top(8), Content::Result)));
        assert!(task.children().all(|child| !is_result(script.bytes(child, Content::Result))));
    }
}
