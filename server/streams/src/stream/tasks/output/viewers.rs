//! Answers the viewers of a task, or lets them wait.

use std::task::{Poll, ready};

use super::channel::{Channel, silent_ledger};
use super::page::Page;
use super::request::{PATIENCE_NANOS, Viewer};
use crate::stream::tasks::answers::Refusal;
use crate::stream::tasks::site::Site;

enum Decision {
    Answered,
    AwaitView,
    AwaitOutput,
}

impl Channel {
    pub fn serve_viewers(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        let now = site.turn.clock.now;
        while let Some(first) = self.parked.first_entry().filter(|first| first.key().0 <= now) {
            self.viewers.push_back(first.remove());
        }
        while let Some(mut viewer) = self.viewers.pop_front() {
            let Poll::Ready(decision) = self.serve_viewer(&mut viewer, site) else {
                self.viewers.push_front(viewer);
                return Poll::Pending;
            };
            self.page = None;
            match decision {
                Ok(Decision::Answered) => self.viewer_bytes -= viewer.bytes(),
                Ok(Decision::AwaitView) => {
                    self.needs_view |= self.asked <= viewer.caller.after_question;
                    self.held.push_back(viewer);
                }
                Ok(Decision::AwaitOutput) => {
                    viewer.caller.gives_up_at = viewer.until + PATIENCE_NANOS;
                    self.serial += 1;
                    self.parked.insert((viewer.until, self.serial), viewer);
                }
                Err(refusal) => {
                    self.viewer_bytes -= viewer.bytes();
                    refusal.send(viewer.caller.reply.within(&site.machine.birth.account), site.turn);
                }
            }
            ready!(site.turn.budget.take(8));
        }
        Poll::Ready(())
    }

    fn serve_viewer(
        &mut self,
        viewer: &mut Viewer,
        site: &mut Site<'_, '_>,
    ) -> Poll<Result<Decision, Refusal>> {
        let now = site.turn.clock.now;
        let is_current = self.is_current_for(&viewer.caller);
        let is_late = viewer.caller.gives_up_at <= now;
        let await_view = || Poll::Ready(if is_late { Err(silent_ledger()) } else { Ok(Decision::AwaitView) });
        if self.replay.is_some() {
            return Poll::Ready(Ok(Decision::AwaitView));
        }
        // An older view serves only to follow a task. Since then, the task may have been retried, or its id
        // may have gone to another.
        let (end, has_output) = match self.view_for(&viewer.caller) {
            Some(view) if is_current || view.end.is_none() && viewer.cursor.sequence > 0 => {
                (view.end.clone(), view.has_output)
            }
            None if is_current => return Poll::Ready(Err(Refusal::no_task(&self.id))),
            _ => return await_view(),
        };
        let page = match &mut self.page {
            Some(page) => page,
            None => self.page.insert(ready!(Page::new(viewer.cursor, site))),
        };
        // Output without a tail ends in a gap.
        let (tail, has_output) = if self.lacks_replay { (None, true) } else { (self.tail, has_output) };
        let is_at_end = ready!(page.fill(&self.filter, tail, has_output, site));
        let state = end.filter(|_| is_at_end && self.proposed.is_none());
        if is_at_end && state.is_none() && page.is_empty() {
            viewer.cursor = page.cursor;
            if now < viewer.until {
                return Poll::Ready(Ok(Decision::AwaitOutput));
            } else if !is_current {
                return await_view();
            }
        }
        page.capability = self.view.as_ref().map(|view| view.capability.clone()).unwrap_or_default();
        page.send(viewer.caller.reply.within(&site.machine.birth.account), state.as_deref(), site.turn);
        Poll::Ready(Ok(Decision::Answered))
    }
}
