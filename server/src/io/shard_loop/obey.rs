//! What a shard does when the other threads told it something.

use super::ShardLoop;
use super::orders::Inquiry;
use super::recorded::decide;
use crate::io::platform::{Platform, Ring};
use ringbolt_shard::control::{ControlCommand, ControlEvent};
use ringbolt_shard::{DeadLettersDone, Event, Nanos, StreamsEvent};
use std::io;
use std::sync::PoisonError;
use std::sync::atomic::Ordering;

/// Decrees, and leases, that are taken in a turn.
const DECREES_A_TURN: usize = 32;

impl<P: Platform> ShardLoop<P> {
    /// Carries out what was ordered since the last turn.
    #[inline]
    pub(super) fn obey(&mut self, now: Nanos) -> io::Result<()> {
        if self.orders.news_since(&self.obeyed) { self.obey_news(now) } else { Ok(()) }
    }

    #[cold]
    fn obey_news(&mut self, now: Nanos) -> io::Result<()> {
        let changes = self.orders.changes.load(Ordering::Acquire);
        if changes != self.obeyed.changes {
            self.obeyed.changes = changes;
            let changed = self.orders.changed.lock().unwrap_or_else(PoisonError::into_inner).clone();
            if let Some(changed) = changed {
                self.nats_connections_max = changed.limits.nats_connections_max;
                self.hello_timeout_nanos = changed.limits.hello_timeout_nanos;
                self.handle(now, Event::Settings(&changed.access, &changed.limits))?;
                self.layers.bytes_max = self.shard.layers_bytes_max();
                self.fit_window();
                self.set_portions();
                self.close_excess(now)?;
            }
        }
        let asked = self.orders.inquiries_asked.load(Ordering::Acquire);
        if asked != self.obeyed.inquiries_asked {
            self.obeyed.inquiries_asked = asked;
            self.answer_inquiries(now)?;
        }
        if !self.obeyed.leaving && self.orders.lame_duck.load(Ordering::Relaxed) {
            self.obeyed.leaving = true;
            self.stop_accepting()?;
            self.handle(now, Event::LameDuck)?;
        }
        if !self.obeyed.draining && self.orders.drain.load(Ordering::Relaxed) {
            self.obeyed.draining = true;
            self.stop_accepting()?;
            self.handle(now, Event::Drain)?;
            self.cut_unknown(now)?;
        }
        Ok(())
    }

    /// Carries out what the office has decided, as far as a part of the turn goes.
    #[cold]
    pub(super) fn obey_decrees(&mut self, now: Nanos) -> io::Result<()> {
        for _ in 0..DECREES_A_TURN {
            let Some(lease) = self.post.lease(now) else { break };
            self.handle(now, Event::Decree(&lease))?;
        }
        for _ in 0..DECREES_A_TURN {
            let Some(decree) = self.post.decree() else { break };
            // It may presume settings that were published before it.
            self.obey(now)?;
            match decree {
                ControlCommand::Verdict(id, _) if self.close_if_barred(now, id)? => {
                    self.post.send(ControlEvent::Left(id));
                }
                _ => self.handle(now, Event::Decree(&decree))?,
            }
            if let ControlCommand::Verdict(id, _) = decree {
                self.note_admission(id);
            }
            if self.shard.is_spent(now) {
                break;
            }
        }
        Ok(())
    }

    fn answer_inquiries(&mut self, now: Nanos) -> io::Result<()> {
        let own = self.shard.id();
        let mut inquiries = self.orders.inquiries.lock().unwrap_or_else(PoisonError::into_inner);
        let own: Vec<Inquiry> =
            inquiries.extract_if(.., |(shard, _)| *shard == own).map(|(_, inquiry)| inquiry).collect();
        drop(inquiries);
        for inquiry in own {
            // Who asked may have given up: nobody minds an answer that cannot be sent.
            match inquiry {
                Inquiry::Connections { from_slot, most, answer } => {
                    let _ = answer.send(self.shard.report(from_slot, most));
                }
                Inquiry::Closed { from, most, answer } => {
                    let _ = answer.send(self.shard.report_closed(from, most));
                }
                Inquiry::Past { answer } => {
                    let _ = answer.send(self.shard.report_past());
                }
                Inquiry::Patterns { of, from, most, answer } => {
                    let is_wanted = |id| of.as_ref().is_none_or(|of| of.binary_search(&id).is_ok());
                    let _ = answer.send(self.shard.report_patterns(is_wanted, from, most));
                }
                Inquiry::Streams { account, subject, payload, answer } => {
                    let (ticket, payload) = (self.awaited.ticket(answer), payload.as_bytes());
                    let ask = StreamsEvent::Ask { ticket, account: &account, subject: &subject, payload };
                    self.handle(now, Event::Streams(ask))?;
                }
                Inquiry::Letters { from, most, contents, answer } => {
                    let _ = answer.send(self.shard.letters(from, most, contents));
                }
                Inquiry::Replay { numbers, answer } => {
                    let _ = answer.send(self.letters_done(now, Event::ReplayLetters(numbers))?);
                }
                Inquiry::Purge { numbers, answer } => {
                    let _ = answer.send(self.letters_done(now, Event::PurgeLetters(numbers))?);
                }
            }
        }
        Ok(())
    }

    /// What became of the dead letters that the event is about.
    fn letters_done(&mut self, now: Nanos, event: Event<'_>) -> io::Result<DeadLettersDone> {
        decide(&mut self.shard, &mut self.capture, now, event, &mut self.effects);
        let done = self.effects.letters.take();
        self.apply(now)?;
        Ok(done.unwrap_or(DeadLettersDone { count: 0, left: None }))
    }

    fn stop_accepting(&mut self) -> io::Result<()> {
        for number in 0..std::mem::take(&mut self.listeners).len() {
            self.ring.close_listener(number as u32)?;
        }
        Ok(())
    }
}
