//! The requests of an online backup or restore in ringbolt's format: exports a stream's records, and
//! validates imported ones.

use super::export_session::ExportSession;
use crate::api::backup::{Answer, answer};
use crate::base::error::{DISK_FULL, NO_STREAM, READ_ONLY, RESTORING, Result, SERVER_FULL, refuse};
use crate::base::filter::Filter;
use crate::base::time::SECOND;
use crate::base::{codes, frame, json};
use crate::config::consumer::ConsumerConfig;
use crate::config::stream::StreamConfig;
use crate::context::reply::Reply;
use crate::context::tiers::{Tier, TierLimits};
use crate::context::turn::Turn;
use crate::machine::command::Message;
use crate::machine::export::Exporter;
use crate::machine::snapshot::{BATCH_BYTES, BATCH_BYTES_MAX, Record, invalid};
use crate::machine::state::Removals;
use crate::stream::conditions::Conditions;
use crate::stream::consumers::{CONSUMERS_MAX, SHAPE_BYTES_MAX};
use crate::stream::state::Stream;
use std::collections::BTreeSet;

/// A backup ends if its client sends no request for this long.
const IDLE_TIMEOUT_NANOS: u64 = 20 * SECOND;
/// The same timeout while the export pauses the stream, so that publishers wait.
const PAUSED_IDLE_TIMEOUT_NANOS: u64 = 4 * SECOND;
const TIMED_OUT: &str = "the server ended the backup because the command stalled";

/// The amounts that the consumer limits apply to, including the consumers imported so far.
struct ConsumerTotals {
    count: usize,
    shape_bytes: usize,
    /// The shapes of wildcard filters that the batch adds.
    shapes: BTreeSet<String>,
}

impl Stream {
    /// Keeps the messages that mirrors and sources copy during a backup. `is_first` begins the retention, and
    /// later requests renew it.
    pub fn retain_copied(&mut self, is_first: bool, turn: &mut Turn<'_>) -> Result<()> {
        refuse! {
            !is_first && self.releases.retained_until.is_none() => codes::BAD_REQUEST, "{TIMED_OUT}";
        }
        if is_first {
            // The timeout of an earlier, abandoned export must not end this retention.
            self.end_export(turn);
        }
        self.releases.retained_until = Some(turn.clock.now + IDLE_TIMEOUT_NANOS);
        Ok(())
    }

    /// Requests the next batch of the export. `is_first` begins a new export.
    pub fn request_export(&mut self, is_first: bool, reply: Reply) -> Result<()> {
        RESTORING.when(self.machine.is_restoring)?;
        let is_catching_up = self.group().is_some_and(|group| group.leading.catch_up.is_some());
        refuse! {
            is_catching_up => codes::BAD_REQUEST, "a replica is catching up: try again when it is current";
        }
        refuse! { !is_first && self.export.is_none() => codes::BAD_REQUEST, "{TIMED_OUT}"; }
        if is_first {
            let exporter = Exporter::new(&mut self.machine, 0);
            self.export = Some(Box::new(ExportSession {
                exporter,
                batch: Vec::new(),
                reply: None,
                answered_at: 0,
                includes: None,
            }));
            // Only logged consumer progress is exported.
            self.progress_due = Some(0);
        }
        self.export.as_mut().expect("the session exists").reply = Some(reply);
        Ok(())
    }

    /// Whether a backup or a replica's catch-up has paused the applying of entries.
    pub fn is_paused_by_export(&self) -> bool {
        let catch_up_exporter = || self.group()?.leading.catch_up.as_ref()?.exporter.as_ref();
        self.export
            .as_ref()
            .map(|session| &session.exporter)
            .or_else(catch_up_exporter)
            .is_some_and(|exporter| !self.is_applying && exporter.pauses(&self.machine))
    }

    pub fn end_export(&mut self, turn: &mut Turn<'_>) {
        self.releases.retained_until = None;
        if self.export.is_some() {
            self.machine.removals = Removals::default();
        }
        if let Some(reply) = self.export.take().and_then(|session| session.reply) {
            answer(reply.within(self.account()), Err(NO_STREAM), turn);
        }
    }

    /// Builds and sends the requested batch, or times out an idle export. Returns when to run again.
    pub fn serve_export(&mut self, conditions: Conditions, turn: &mut Turn<'_>) -> Option<u64> {
        let now = turn.clock.now;
        let was_paused = self.is_paused_by_export();
        if self.export.is_none() && self.releases.retained_until.is_some_and(|until| until <= now) {
            self.releases.retained_until = None;
        }
        let session = self.export.as_deref_mut()?;
        let machine = &mut self.machine;
        if session.reply.is_none() {
            let deadline =
                session.answered_at + if was_paused { PAUSED_IDLE_TIMEOUT_NANOS } else { IDLE_TIMEOUT_NANOS };
            if now < deadline && !session.exporter.is_done() && !turn.common.is_shutting_down {
                return Some(deadline);
            }
            self.end_export(turn);
            return Some(0);
        }
        let includes = *session.includes.get_or_insert(self.log.proposed);
        if !self.log.has_applied(includes) && !conditions.is_disk_full && !self.is_read_only {
            return None;
        }
        session.includes = Some(0);
        let is_applying = self.is_applying && !machine.is_broken;
        while session.batch.len() < BATCH_BYTES && !session.exporter.is_done() {
            if session.exporter.step(machine, is_applying, &mut session.batch, &mut turn.budget).is_pending()
            {
                // Otherwise the disk or the entry being applied wakes the stream.
                return (turn.budget.is_spent() || was_paused != self.is_paused_by_export()).then_some(0);
            }
        }
        let reply = session.reply.take()?;
        let batch = std::mem::take(&mut session.batch);
        let records = Answer::Records(batch[..].into(), machine.messages.count);
        answer(reply.within(&machine.birth.account), Ok(records), turn);
        session.answered_at = now;
        Some(0)
    }

    /// Checks untrusted records before they enter the log. Returns them with normalised consumers, and the
    /// size of their messages as limits count it.
    pub fn validate_import(
        &self,
        records: &[u8],
        conditions: Conditions,
        turn: &mut Turn<'_>,
    ) -> Result<(Vec<u8>, u64)> {
        refuse! { !self.machine.is_restoring => codes::BAD_REQUEST, "the stream is not being restored"; }
        READ_ONLY.when(self.is_read_only)?;
        DISK_FULL.when(conditions.is_disk_full)?;
        SERVER_FULL.when(turn.common.is_out_of_memory)?;
        let mut rest = records;
        let mut screened = Vec::with_capacity(records.len());
        let mut bytes = 0;
        let consumers = &self.machine.consumers;
        let mut totals = ConsumerTotals {
            count: consumers.all.len(),
            shape_bytes: consumers.filters.shape_bytes,
            shapes: BTreeSet::new(),
        };
        while !rest.is_empty() {
            if records.len() - rest.len() >= BATCH_BYTES || records.len() > BATCH_BYTES_MAX {
                return Err(invalid("a batch is too long"));
            }
            let mut record = Record::take(&mut rest)?;
            match &mut record {
                Record::Message { message: Message { subject, headers, payload }, .. } => {
                    let length = headers.len() + payload.len();
                    bytes += self.machine.messages.size(subject, !headers.is_empty(), length);
                }
                Record::Consumer(consumer) => {
                    consumer.config = self.screen_consumer(&consumer.config, &mut totals, turn)?;
                }
                _ => {}
            }
            frame::append(&record, &mut screened);
            turn.budget.charge(2);
        }
        Ok((screened, bytes))
    }

    /// Validates an imported consumer's configuration, and returns it normalised.
    fn screen_consumer(
        &self,
        text: &str,
        totals: &mut ConsumerTotals,
        turn: &mut Turn<'_>,
    ) -> Result<String> {
        turn.budget.charge(json::steps(text.len()));
        let TierLimits { limits, .. } =
            TierLimits::of(self.account(), Tier::of(self.machine.config.num_replicas), turn)?;
        // The stream's own rules may have changed since the consumer was created, so they do not apply.
        let mut lenient = StreamConfig::default();
        lenient.name.clone_from(&self.machine.config.name);
        lenient.num_replicas = self.machine.config.num_replicas;
        let mut config: ConsumerConfig = json::parse(text.as_bytes(), false)?;
        // The stream may have been scaled down, or be restored with fewer replicas than it was saved with.
        config.num_replicas = config.num_replicas.min(lenient.num_replicas);
        config.normalise(&lenient, &turn.common.settings, limits, false)?;
        totals.count += 1;
        for shape in self.machine.consumers.filters.new_shapes(&Filter::new(config.patterns())) {
            let bytes = shape.len();
            totals.shape_bytes += if totals.shapes.insert(shape) { bytes } else { 0 };
        }
        let is_over = [CONSUMERS_MAX, limits.max_consumers]
            .iter()
            .any(|limit| (1..totals.count as i64).contains(limit));
        refuse! {
            is_over || totals.shape_bytes > SHAPE_BYTES_MAX
                => codes::CONSUMER_LIMIT, "maximum consumers limit reached";
        }
        Ok(config.to_json().to_string())
    }
}
