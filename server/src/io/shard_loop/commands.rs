//! Applies commands from other threads: reload, shutdown, admin queries and control-plane commands.

use super::ShardLoop;
use super::effects::run_core;
use crate::io::channels::commands::ShardQuery;
use crate::io::platform::Platform;
use ringbolt_shard::cluster::LinkOpening;
use ringbolt_shard::control::{ControlCommand, ControlEvent, RegistrySettings};
use ringbolt_shard::{DeadLettersDone, Event, Nanos, StreamsEvent};
use std::io;

/// The limit per turn on control commands, and on rate leases.
const COMMANDS_PER_TURN: usize = 32;

impl<P: Platform> ShardLoop<P> {
    /// Must be called before the first turn.
    pub fn enable_registry(&mut self, settings: RegistrySettings) -> io::Result<()> {
        self.handle(self.platform.now(), Event::Decree(&ControlCommand::Registry(settings)))
    }

    #[cold]
    pub(super) fn apply_commands(&mut self, now: Nanos) -> io::Result<()> {
        if let Some(changed) = self.commands.take_settings() {
            self.admission.set_limits(&changed.limits);
            self.handle(now, Event::Settings(&changed.access, &changed.limits))?;
            self.configure_links(now)?;
            self.layers.set_bytes_max(self.shard.layers_bytes_max());
            self.fit_window();
            self.set_transfer_sizes();
            self.close_excess(now)?;
        }
        self.answer_queries(now)?;
        if self.commands.take_lame_duck() {
            // The remaining clients must still reach nodes that join now.
            self.listeners.close(&mut self.ring, Some(LinkOpening::AcceptedRoute))?;
            self.handle(now, Event::LameDuck)?;
        }
        if self.commands.take_drain() {
            self.listeners.close(&mut self.ring, None)?;
            self.handle(now, Event::Drain)?;
            self.disconnect_unannounced(now)?;
        }
        Ok(())
    }

    /// Applies rate leases and control-plane commands within the turn's budget.
    #[cold]
    pub(super) fn apply_control_commands(&mut self, now: Nanos) -> io::Result<()> {
        for _ in 0..COMMANDS_PER_TURN {
            let Some(lease) = self.control.lease(now) else { break };
            self.handle(now, Event::Decree(&lease))?;
        }
        for _ in 0..COMMANDS_PER_TURN {
            let Some(command) = self.control.next_command() else { break };
            // The command may depend on settings that were published before it.
            self.apply_commands(now)?;
            self.read_mail(now)?;
            match command {
                ControlCommand::Verdict(id, _) if self.close_if_blocked(now, id)? => {
                    self.control.send(ControlEvent::Left(id));
                }
                _ => self.handle(now, Event::Decree(&command))?,
            }
            if let ControlCommand::Verdict(id, _) | ControlCommand::Seat(id, true) = command {
                self.note_admission(id);
            }
            if self.shard.is_spent(now) {
                break;
            }
        }
        Ok(())
    }

    fn answer_queries(&mut self, now: Nanos) -> io::Result<()> {
        for query in self.commands.take_queries(self.shard.id()) {
            self.read_mail(now)?;
            // The requester may have timed out, so a failed reply is ignored.
            match query {
                ShardQuery::Connections { from_slot, max, answer } => {
                    let _ = answer.send(self.shard.report(from_slot, max));
                }
                ShardQuery::Closed { from, max, answer } => {
                    let _ = answer.send(self.shard.report_closed(from, max));
                }
                ShardQuery::Links { from_slot, max, interest_max, answer } => {
                    let _ = answer.send(self.shard.report_links(from_slot, max, interest_max));
                }
                ShardQuery::Cluster { answer } => {
                    let _ = answer.send(self.shard.cluster_status());
                }
                ShardQuery::Agents { from, max, answer } => {
                    let _ = answer.send(self.shard.report_agents(&from, max));
                }
                ShardQuery::Queues { from, answer } => {
                    let _ = answer.send(self.shard.report_queues(from, now));
                }
                ShardQuery::Led { from, answer } => {
                    let _ = answer.send(self.shard.report_led(&from, now));
                }
                ShardQuery::Dialled { ticket, result } => self.dialled(now, ticket, result)?,
                ShardQuery::Link(event) => self.handle(now, Event::Link(&event))?,
                ShardQuery::Past { answer } => {
                    let _ = answer.send(self.shard.report_past());
                }
                ShardQuery::Patterns { of, from, max, answer } => {
                    let is_wanted = |id| of.as_ref().is_none_or(|of| of.binary_search(&id).is_ok());
                    let _ = answer.send(self.shard.report_patterns(is_wanted, from, max));
                }
                ShardQuery::Streams { account, subject, payload, answer } => {
                    let ticket = self.stream_io.ticket(answer, self.platform.unix_epoch_nanos() + now.0);
                    let payload = payload.as_slice();
                    let event = StreamsEvent::Ask { ticket, account: &account, subject: &subject, payload };
                    self.handle(now, Event::Streams(event))?;
                }
                ShardQuery::StreamAccounts { names, answer } => {
                    let _ = answer.send(self.shard.report_stream_accounts(names));
                }
                ShardQuery::Replicas { query, from, answer } => {
                    let _ = answer.send(self.shard.report_replicas(&query, &from, now));
                }
                ShardQuery::Letters { from, max, contents, answer } => {
                    let _ = answer.send(self.shard.letters(from, max, contents));
                }
                ShardQuery::Replay { numbers, answer } => {
                    let _ = answer.send(self.run_dead_letter_event(now, Event::ReplayLetters(numbers))?);
                }
                ShardQuery::Purge { numbers, answer } => {
                    let _ = answer.send(self.run_dead_letter_event(now, Event::PurgeLetters(numbers))?);
                }
            }
        }
        Ok(())
    }

    /// Runs a replay or purge event and returns its result.
    fn run_dead_letter_event(&mut self, now: Nanos, event: Event<'_>) -> io::Result<DeadLettersDone> {
        run_core(&mut self.shard, &mut self.capture, now, event, &mut self.effects);
        let done = self.effects.letters.take();
        self.apply(now)?;
        Ok(done.unwrap_or(DeadLettersDone { count: 0, left: None }))
    }
}
