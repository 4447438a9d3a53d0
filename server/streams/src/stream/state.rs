//! All that a shard has of one stream.

use super::backup::export_session::ExportSession;
use super::backup::restore_session::RestoreSession;
use super::backup::snapshot_session::SnapshotSession;
use super::details::Listed;
use super::interest_retention::Releases;
use super::log::Log;
use super::mirrors::copies::Copies;
use super::publishing::state::Publishing;
use super::reads::Reads;
use super::replica::clustered::Clustered;
use super::replica::state::Group;
use crate::api::requests::{Call, Define, Page};
use crate::base::settings::Sizes;
use crate::base::time::Time;
use crate::base::transform::Transform;
use crate::config::metadata_records::StreamRecord;
use crate::consumer::delivery::Origin;
use crate::consumer::state::Consumer;
use crate::context::host::StreamId;
use crate::context::reply::Reply;
use crate::context::turn::Turn;
use crate::machine::state::Machine;
use serde_json::{Value, json};
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

/// How far the first call has come. One is carried out at a time, so each is judged by a final state.
#[derive(Debug, Default)]
pub enum Step {
    #[default]
    Waiting,
    /// Its command is in the log.
    Logged,
    Details(Box<Listed>),
    /// A new consumer's start is searched in that range.
    Placing(Box<Define>, Range<u64>),
    /// That consumer is shown once it has counted.
    Showing(usize),
    /// That consumer is reset to a sequence, once that is checked.
    Resetting(usize, u64),
    Listing(Page),
}

/// What a stream remembers of the clock while this node serves it.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClockState {
    /// The stream has looked at the clock since the last event.
    pub is_checked: bool,
    /// The monotonic time at which a step back counts as lasting.
    pub review_at: Option<u64>,
    /// The last proposed `Command::Clock` has a doubt.
    pub has_doubt: bool,
    /// The doubt began while this node served the stream, so the shard's clock knows when it ends.
    pub has_seen_step: bool,
}

#[derive(Debug)]
pub struct Stream {
    pub id: StreamId,
    /// Like `id`, but the same on all nodes of a cluster, where its number is the group id.
    pub key: StreamId,
    pub cluster: Option<Box<Clustered>>,
    pub machine: Machine,
    pub log: Log,
    /// Each with the last command that was proposed before it came.
    pub calls: VecDeque<(u64, Call)>,
    pub calls_bytes: usize,
    pub step: Step,
    pub reads: Reads,
    pub copies: Copies,
    /// Only if the stream uses batches, counters or schedules.
    pub publishing: Option<Box<Publishing>>,
    pub export: Option<Box<ExportSession>>,
    pub snapshots: Vec<SnapshotSession>,
    pub restore: Option<Box<RestoreSession>>,
    pub transform: Option<Transform>,
    pub republish: Option<Transform>,
    /// How its acknowledgements begin.
    pub ack_head: String,
    pub releases: Releases,
    /// The last command that a sweep has proposed.
    pub swept: u64,
    /// The patterns of the last proposed `Command::Copiers`.
    pub copied: Vec<String>,
    /// Clients that wait until their acknowledgements are durable.
    pub acknowledgers: Vec<Reply>,
    /// The index and last sequence after each applied entry, until the volume takes them.
    pub witnesses: Vec<(u64, u64)>,
    /// An entry is partly applied.
    pub is_applying: bool,
    /// While a checkpoint saves the stream, no entry after this index is started.
    pub pause_at: Option<u64>,
    pub progress_due: Option<u64>,
    /// The last command to expire messages, and when it was proposed.
    pub expiring: (u64, u64),
    pub clock: ClockState,
    /// Consumers that wait for the disk.
    pub cold: BTreeSet<usize>,
    pub is_read_only: bool,
    /// When the stream last logged maintenance commands on a full disk.
    pub spent_at: u64,
    /// It is in its volume's line for a flush.
    pub is_lined_up: bool,
    /// It was deleted, and nothing is left of it.
    pub is_gone: bool,
}

impl Stream {
    pub fn new(id: StreamId, machine: Machine, sizes: Sizes, domain: &str) -> Box<Stream> {
        let domain =
            if domain.is_empty() { String::new() } else { format!(r#","domain":{}"#, json!(domain)) };
        let mut stream = Box::new(Stream {
            id,
            key: id,
            cluster: None,
            log: Log::new(sizes.wal_bytes as usize / 4, machine.counters.index),
            calls: VecDeque::new(),
            calls_bytes: 0,
            step: Step::Waiting,
            reads: Reads::default(),
            copies: Copies::default(),
            publishing: None,
            export: None,
            snapshots: Vec::new(),
            restore: None,
            transform: None,
            republish: None,
            ack_head: format!(r#"{{"stream":{}{domain},"seq":"#, json!(machine.config.name)),
            releases: Releases::new(machine.handover.clone()),
            copied: machine.counters.copied.clone(),
            witnesses: Vec::new(),
            is_applying: false,
            pause_at: None,
            swept: 0,
            acknowledgers: Vec::new(),
            progress_due: None,
            expiring: (0, 0),
            clock: ClockState::default(),
            cold: BTreeSet::new(),
            is_read_only: false,
            spent_at: 0,
            is_lined_up: false,
            is_gone: false,
            machine,
        });
        stream.configured();
        stream
    }

    /// Takes over what follows from the configuration.
    pub fn configured(&mut self) {
        let config = &self.machine.config;
        self.transform =
            config.subject_transform.as_ref().and_then(|own| Transform::new(&own.src, &own.dest).ok());
        self.republish = config.republish.as_ref().and_then(|own| Transform::new(&own.src, &own.dest).ok());
        self.copies.follow(config);
        self.releases.sweep_anew();
        self.configure_publishing();
    }

    pub fn wake_consumers(&mut self) {
        let consumers = &mut self.machine.consumers;
        for &key in consumers.names.values() {
            consumers.scheduler.wake(key);
        }
    }

    pub fn account(&self) -> &str {
        &self.machine.birth.account
    }

    pub fn is_on_disk(&self) -> bool {
        self.machine.messages.chunks.is_durable
    }

    pub fn group(&self) -> Option<&Group> {
        self.cluster.as_ref()?.group.as_deref()
    }

    pub fn record(&self) -> Option<&StreamRecord> {
        self.cluster.as_ref()?.record.as_deref()
    }

    /// Otherwise the stream only applies its log.
    pub fn is_serving(&self) -> bool {
        self.cluster.as_ref().map_or(!self.log.is_replicated(), |cluster| cluster.tenure.is_some())
    }

    /// Whether a graceful stop should wait for this stream.
    pub fn is_busy(&self) -> bool {
        let has_work = !self.log.is_empty() || !self.calls.is_empty();
        self.group()
            .map_or(has_work, |group| group.is_leader() && (has_work || !group.consensus.takes_proposals()))
    }

    pub fn backlog_bytes(&self) -> usize {
        self.log.bytes
            + self.calls_bytes
            + self.reads.bytes
            + self.releases.bytes()
            + self.snapshots.iter().map(SnapshotSession::bytes).sum::<usize>()
            + self.restore.as_ref().map_or(0, |session| session.bytes())
            + self.publishing.as_ref().map_or(0, |own| own.bytes())
    }

    pub fn with_consumer<R>(
        &mut self,
        key: usize,
        act: impl FnOnce(&mut Consumer, &mut Origin<'_>) -> R,
    ) -> R {
        let (end, is_clearing, settled) =
            (self.machine.end(), self.machine.is_clearing(), &mut self.releases.settled);
        let Machine { birth, config, messages, consumers, .. } = &mut self.machine;
        let mut origin = Origin {
            account: &birth.account,
            name: &config.name,
            config,
            messages,
            end,
            is_clearing,
            settled,
        };
        consumers.change(key, |consumer| act(consumer, &mut origin))
    }

    /// Runs resumable work. Returns whether it can continue at once, as opposed to being done or waiting for
    /// the disk.
    pub fn has_more(&mut self, work: impl FnOnce(&mut Stream) -> std::task::Poll<()>) -> bool {
        self.machine.messages.take_miss();
        work(self).is_pending() && !self.machine.messages.take_miss()
    }

    /// The disk has given something.
    pub fn resume_after_read(&mut self) {
        std::mem::take(&mut self.cold).into_iter().for_each(|key| self.machine.consumers.scheduler.wake(key));
        self.reads.resume_after_read();
        self.copies.resume_after_read();
    }

    /// Checks the log and the replica. While the server stops, a leader that has stepped down may keep its
    /// tenure, because no request arrives any more.
    pub fn check_log(&self, is_stopping: bool) {
        self.log.check();
        assert_eq!(self.log.applied_index(), self.machine.counters.index, "the log and the state agree");
        let Some(cluster) = &self.cluster else { return };
        assert_eq!(
            cluster.reads_bytes,
            cluster.reads.iter().map(|(_, request)| request.len()).sum::<usize>()
        );
        if let Some(group) = &cluster.group {
            group.check(&self.machine, &self.log);
        }
        let may_serve = cluster.leads() || is_stopping;
        assert!(may_serve || !self.is_serving(), "a stream with a Raft group serves only while it leads");
    }

    /// `is_alone`: it is not in a list.
    pub fn info(&self, is_alone: bool, turn: &Turn<'_>) -> Value {
        let config = &self.machine.config;
        let mut info = json!({
            "config": if is_alone { config.shown() } else { config.to_json() },
            "created": Time(self.machine.birth.created), "state": self.machine.state(),
            "ts": Time(turn.clock.unix),
        });
        match self.copies.info(config.mirror.is_some(), turn.clock.now) {
            origins if origins.is_empty() => {}
            mut origins if config.mirror.is_some() => info["mirror"] = origins.remove(0),
            origins => info["sources"] = origins.into(),
        }
        self.with_cluster(turn.with_domain(info), turn)
    }
}
