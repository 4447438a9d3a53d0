//! The `Stream` struct: all the state that a shard holds for one stream.

use std::collections::{BTreeSet, VecDeque};

use serde_json::{Value, json};

use super::backup::export_session::ExportSession;
use super::backup::restore_session::RestoreSession;
use super::backup::snapshot_session::SnapshotSession;
use super::interest_retention::Releases;
use super::log::Log;
use super::logged_calls::LoggedCalls;
use super::mirrors::copies::Copies;
use super::mqtt::ceiling::Ceiling;
use super::mqtt::losses::Losses;
use super::mqtt::overflow::Overflow;
use super::publishing::state::Publishing;
use super::queued_call::QueuedCall;
use super::reads::Reads;
use super::replica::clustered::Clustered;
use super::replica::state::Group;
use super::tasks::role::Role;
use crate::base::settings::Sizes;
use crate::base::time::Time;
use crate::base::transform::Transform;
use crate::config::metadata_records::StreamRecord;
use crate::consumer::delivery::StreamView;
use crate::consumer::state::Consumer;
use crate::context::host::StreamId;
use crate::context::reply::Reply;
use crate::context::turn::Turn;
use crate::machine::state::Machine;

/// A stream's view of the wall clock while this node serves it. A doubt is a period in which the clock may be
/// behind.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClockState {
    /// The stream has checked the clock since the last event.
    pub is_checked: bool,
    /// When a step back counts as permanent, in monotonic nanoseconds.
    pub review_at: Option<u64>,
    /// The last proposed `Command::Clock` has a doubt.
    pub has_doubt: bool,
    /// The doubt began while this node served the stream, so the shard's clock knows when it ends.
    pub has_seen_step: bool,
    /// The first sequence that this process can have stamped.
    pub first_of_run: u64,
    /// The latest step, which this node logs if it leads the stream soon enough.
    pub step: Option<crate::base::wall_clock::Step>,
    /// The number of the last proposed `Command::ClockJump`.
    pub jump_command: u64,
}

/// The state of a stream whose consumers are the queues of sessions.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    pub ceiling: Ceiling,
    pub overflow: Overflow,
    pub losses: Losses,
}

/// One stream on one shard. A command number counts the commands proposed on this node, as `Log::proposed`
/// does. An index counts the entries of this replica's log, and is not a Raft index.
#[derive(Debug)]
pub struct Stream {
    /// The stream's volume and its number on this node.
    pub id: StreamId,
    /// Like `id`, but the same on all nodes of a cluster, where its number is the group id.
    pub key: StreamId,
    /// The Raft group and the metadata record. `None` outside a cluster.
    pub cluster: Option<Box<Clustered>>,
    /// The state machine: the configuration, messages and consumers that result from the applied commands.
    pub machine: Machine,
    /// The entries that are not yet applied.
    pub log: Log,
    /// The unanswered API calls whose commands are not in the log, oldest first. The first is in progress.
    pub(super) calls: VecDeque<QueuedCall>,
    /// The total size of `calls`, in bytes.
    pub calls_bytes: usize,
    pub(super) logged_calls: LoggedCalls,
    /// The message gets in progress.
    pub reads: Reads,
    /// The stream's mirror or sources, and the fetches of streams that copy it.
    pub copies: Copies,
    /// Allocated only if the stream uses batches, counters, schedules or dead-letter eviction.
    pub publishing: Option<Box<Publishing>>,
    /// The stream holds records, jobs, output or schedules of tasks, or has yet to give up that role.
    pub is_for_tasks: bool,
    /// It has a role for tasks too, but no share in their reserves.
    pub holds_dead_letters: bool,
    pub(super) tasks: Option<Role>,
    pub(super) sessions: Option<Box<Sessions>>,
    /// The backup in ringbolt's format that a client is pulling.
    pub(super) export: Option<Box<ExportSession>>,
    /// The `STREAM.SNAPSHOT` transfers in progress.
    pub snapshots: Vec<SnapshotSession>,
    /// The `STREAM.RESTORE` transfer in progress.
    pub restore: Option<Box<RestoreSession>>,
    /// The parsed `subject_transform` of the configuration.
    pub transform: Option<Transform>,
    /// The parsed subject mapping of the configuration's `republish`.
    pub(super) republish: Option<Transform>,
    /// The JSON text of a publish ack, up to the sequence.
    pub(super) ack_head: String,
    /// Tracks the messages that interest or work queue retention may remove.
    pub releases: Releases,
    /// The number of the command that must be applied before the retention sweep continues.
    pub(super) sweep_after_command: u64,
    /// The subject patterns of the last proposed `Command::Copiers`.
    pub(super) copied: Vec<String>,
    /// Clients that wait for confirmation that their consumer acks are durable.
    pub(super) acknowledgers: Vec<Reply>,
    /// The index and last sequence after each applied entry, until the volume takes them.
    pub witnesses: Vec<(u64, u64)>,
    /// An entry is partly applied.
    pub is_applying: bool,
    /// While a checkpoint saves the stream, no entry after this index is started.
    pub(super) pause_at: Option<u64>,
    /// When to log the consumers' progress, in monotonic nanoseconds.
    pub(super) progress_due: Option<u64>,
    /// The number of the last proposed `Command::Expire`.
    pub(super) expiry_command: u64,
    /// When that command was proposed, in monotonic nanoseconds.
    pub(super) expiry_proposed_at: u64,
    /// The stream's next sequence at that time.
    pub(super) end_at_expiry: u64,
    /// Tracks the steps of the wall clock.
    pub(super) clock: ClockState,
    /// The keys of the consumers that wait for a disk read.
    pub(super) cold_consumers: BTreeSet<usize>,
    /// The stream's volume has failed, so no more commands can be logged.
    pub is_read_only: bool,
    /// When the stream last logged maintenance commands on a full disk, in monotonic nanoseconds.
    pub(super) full_disk_maintenance_at: u64,
    /// The stream is in its volume's queue for the next flush.
    pub is_queued_for_flush: bool,
    /// The stream was deleted and its teardown is complete, so the engine can drop it.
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
            log: Log::new(sizes.entry_bytes_max(), machine.counters.index),
            calls: VecDeque::new(),
            calls_bytes: 0,
            logged_calls: LoggedCalls::default(),
            reads: Reads::default(),
            copies: Copies::default(),
            publishing: None,
            is_for_tasks: false,
            holds_dead_letters: false,
            tasks: None,
            sessions: machine.traits.has_sessions.then(Box::default),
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
            sweep_after_command: 0,
            acknowledgers: Vec::new(),
            progress_due: None,
            expiry_command: 0,
            expiry_proposed_at: 0,
            end_at_expiry: u64::MAX,
            clock: ClockState { first_of_run: machine.end(), ..ClockState::default() },
            cold_consumers: BTreeSet::new(),
            is_read_only: false,
            full_disk_maintenance_at: 0,
            is_queued_for_flush: false,
            is_gone: false,
            machine,
        });
        stream.configured();
        stream
    }

    /// Updates the state that is derived from the configuration.
    pub fn configured(&mut self) {
        let config = &self.machine.config;
        self.transform =
            config.subject_transform.as_ref().and_then(|rule| Transform::new(&rule.src, &rule.dest).ok());
        self.republish =
            config.republish.as_ref().and_then(|rule| Transform::new(&rule.src, &rule.dest).ok());
        self.copies.configure(config);
        self.holds_dead_letters = config.holds_dead_letters();
        self.is_for_tasks = config.serves_task_requests()
            || config.task_capability().is_some()
            || self.tasks.is_some() && !self.holds_dead_letters;
        self.releases.restart_sweep();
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

    /// Whether this node serves the stream's clients. If not, the stream only applies its log.
    pub fn is_serving(&self) -> bool {
        self.cluster.as_ref().map_or(!self.log.is_replicated(), |cluster| cluster.tenure.is_some())
    }

    /// Whether a graceful stop should wait for this stream.
    pub fn is_busy(&self) -> bool {
        let has_work = !self.log.is_empty() || !self.calls.is_empty();
        self.group().map_or(has_work, |group| {
            group.is_leader() && (has_work || !group.consensus.accepts_proposals())
                || self.cluster.as_ref().is_some_and(|cluster| cluster.handback.is_some())
        })
    }

    /// The memory held by the stream's unfinished work.
    pub fn backlog_bytes(&self) -> usize {
        self.log.bytes
            + self.calls_bytes
            + self.reads.bytes
            + self.releases.bytes()
            + self.tasks.as_ref().map_or(0, Role::bytes)
            + self.snapshots.iter().map(SnapshotSession::bytes).sum::<usize>()
            + self.restore.as_ref().map_or(0, |session| session.bytes())
            + self.publishing.as_ref().map_or(0, |publishing| publishing.bytes())
    }

    /// Runs `act` on the consumer with this key, with access to the stream's messages.
    pub fn with_consumer<R>(
        &mut self,
        key: usize,
        act: impl FnOnce(&mut Consumer, &mut StreamView<'_>) -> R,
    ) -> R {
        let end = self.machine.end();
        let is_clearing = self.machine.is_clearing();
        let settled = &mut self.releases.settled;
        let Machine { birth, config, traits, jumps, messages, consumers, .. } = &mut self.machine;
        let mut origin = StreamView {
            account: &birth.account,
            name: &config.name,
            config,
            traits,
            jumps: jumps.as_deref(),
            messages,
            end,
            is_clearing,
            settled,
        };
        consumers.change(key, |consumer| act(consumer, &mut origin))
    }

    /// Runs resumable work. Returns whether it can continue at once, as opposed to being done or waiting for
    /// the disk.
    pub fn run_resumable(&mut self, work: impl FnOnce(&mut Stream) -> std::task::Poll<()>) -> bool {
        self.machine.messages.take_miss();
        work(self).is_pending() && !self.machine.messages.take_miss()
    }

    /// Wakes the consumers, gets and fetches that waited for a disk read.
    pub fn resume_after_read(&mut self) {
        for key in std::mem::take(&mut self.cold_consumers) {
            self.machine.consumers.scheduler.wake(key);
        }
        self.reads.resume_after_read();
        self.copies.resume_after_read();
    }

    /// Checks the log and the replica. While the server stops, a leader that has stepped down may keep its
    /// tenure, because no request arrives any more.
    pub fn check_log(&self, is_stopping: bool) {
        self.log.check();
        self.tasks.iter().for_each(Role::check);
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

    /// The stream info of the JetStream API. `is_alone` is false for an item of a stream list.
    pub fn info(&self, is_alone: bool, turn: &Turn<'_>) -> Value {
        let config = &self.machine.config;
        let mut info = json!({
            "config": if is_alone { config.shown() } else { config.to_json() },
            "created": Time(self.machine.birth.created), "state": self.machine.state(),
            "ts": Time(turn.clock.unix),
        });
        // Not in `state`, which clients pass from a snapshot to nats-server's strict restore.
        if let Some(mark) = self.machine.untouched_copy() {
            info["staged"] = json!({ "origin": mark.origin, "verified": mark.verified });
        }
        match self.copies.info(config.mirror.is_some(), turn.clock.now) {
            origins if origins.is_empty() => {}
            mut origins if config.mirror.is_some() => info["mirror"] = origins.remove(0),
            origins => info["sources"] = origins.into(),
        }
        self.with_cluster(turn.with_domain(info), turn)
    }
}
