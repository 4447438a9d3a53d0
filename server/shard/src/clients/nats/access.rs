//! Who a NATS client is, and what it may do.

use super::{Judged, NatsClient};
use crate::access::{Access, Claim, NO_USER, Permissions, names_nobody};
use crate::bus::Bus;
use crate::clients::sender::Stage;
use crate::delivery::replies::Replies;
use crate::identity::AccountId;
use crate::incidents;
use crate::metrics::Counter;
use crate::router::subjects::SubjectId;
use crate::steps::{CLOSE_STEPS, JUDGE_STEPS};
use crate::table::Key;
use crate::turn::Turn;
use ringbolt_protocol::nats::encode::quoted;
use ringbolt_protocol::subject::Pattern;
use std::rc::Rc;

impl NatsClient {
    /// Lets a client in that did not say who it is, if such ones have a user.
    pub(super) fn admit_unnamed(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        let access = bus.accounts.access();
        let Some(user) =
            access.unnamed(self.sender.transport).filter(|_| !self.is_known_by_certificate(access))
        else {
            return false;
        };
        self.become_user(user, bus, turn)
    }

    /// Whether its certificate says who it is.
    pub fn is_known_by_certificate(&self, access: &Access) -> bool {
        access.by_certificate.has(self.sender.transport)
    }

    /// Lets a client in by its options, refuses it, or has its proof checked.
    pub(super) fn authenticate(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        let access = bus.accounts.access();
        if !access.required(self.sender.transport) {
            return true;
        }
        let claim = if self.is_known_by_certificate(access) {
            let names = self.sender.secured.as_ref().and_then(|secured| secured.names.as_ref());
            access.claim_by_certificate(&self.options, names, self.sender.transport)
        } else {
            access.claim(&self.options, &self.nonce(), self.sender.transport)
        };
        match claim {
            Claim::User(user) if self.become_user(user, bus, turn) => true,
            Claim::User(_) | Claim::Nobody => {
                self.refuse_to_admit(bus, turn);
                false
            }
            Claim::Unproven(user, verification) => {
                assert!(self.sender.partial().is_empty(), "what is kept is counted by its sender's stage");
                if self.sender.stage == Stage::Ready {
                    // As somebody it was admitted as already.
                    self.sender.admitting_since = turn.now;
                }
                self.sender.stage = Stage::Verifying;
                self.claimed = Some(user);
                turn.effects.verify.push((self.sender.id, verification));
                bus.outlets.delivery.hold_back(self.sender.id, turn);
                false
            }
        }
    }

    /// Its proof was checked. Returns what it said meanwhile, which is to be handled.
    pub fn verified(&mut self, proven: bool, bus: &mut Bus, turn: &mut Turn<'_>) -> Vec<u8> {
        if self.sender.stage != Stage::Verifying || !bus.outlets.delivery.is_open(self.sender.id) {
            return Vec::new();
        }
        debug_assert!(self.claimed.is_some(), "what is verified is a claim");
        bus.outlets.delivery.let_go(self.sender.id, turn);
        let claimed = self.claimed.take().filter(|_| proven);
        // The user may have changed while it was verified.
        if !claimed.is_some_and(|user| self.become_user(user, bus, turn)) {
            self.refuse_to_admit(bus, turn);
            return Vec::new();
        }
        self.finish_connect(bus, turn);
        self.begun_under = None;
        let waiting = self.sender.take_partial(bus);
        if bus.outlets.delivery.is_open(self.sender.id) {
            return waiting;
        }
        bus.outlets.delivery.pool.give(waiting);
        Vec::new()
    }

    /// Makes a client that user. Returns whether it may be.
    fn become_user(&mut self, number: u32, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        let Some((account, permissions)) = bus.accounts.user(number) else { return false };
        // Whoever comes in comes through here, also who names nobody.
        if !self.comes_as_allowed(number, bus) {
            return false;
        }
        if bus.outlets.delivery.receivers.get(self.sender.id).is_none() {
            return false;
        }
        if self.user != Some(number) {
            // What it subscribed to as somebody else is not its any more, nor what it might answer.
            if !bus.remove_few_subscriptions_of(self.sender.id, turn) {
                return false;
            }
            self.watch_by(None, bus);
        }
        debug_assert!(bus.accounts.access().account(account.0).is_some(), "a user's account is there");
        self.watch_by(permissions.as_ref(), bus);
        self.sender.account = account;
        self.sender.admit(bus);
        self.user = Some(number);
        self.permissions = permissions;
        self.last_subject = SubjectId::NONE;
        true
    }

    /// Whether that user may come the way that this client came.
    fn comes_as_allowed(&self, number: u32, bus: &Bus) -> bool {
        let ways = bus.accounts.access().user(number).map(|user| user.ways);
        ways.is_some_and(|ways| ways.has(self.sender.transport))
    }

    /// It may answer by the rule of these permissions: what it might by one that is gone it may not any more.
    fn watch_by(&mut self, permissions: Option<&Rc<Permissions>>, bus: &mut Bus) {
        let seed = bus.outlets.seed;
        let Some(receiver) = bus.outlets.delivery.receivers.get_mut(self.sender.id) else { return };
        let mut watch = receiver.take_watch();
        watch.replies = permissions.and_then(|permissions| permissions.responses).map(|rule| {
            let replies = watch.replies.take();
            replies.map_or_else(|| Replies::new(rule, seed), |replies| replies.ruled_by(rule))
        });
        watch.rights = permissions.filter(|_| self.judged != Judged::All).map(Rc::clone);
        receiver.set_watch(watch);
    }

    /// Who may connect changed: from now on it does, and gets, nothing that it may not any more. What it has
    /// is judged later. The access of the accounts is the new one.
    pub fn change_access(&mut self, bus: &mut Bus) {
        let is_unnamed = names_nobody(&self.options) && !self.is_known_by_certificate(bus.accounts.access());
        if is_unnamed && self.sender.stage == Stage::Ready {
            self.stay_unnamed(bus);
        }
        let rights = bus.accounts.rights_of(self.user, self.sender.transport);
        let is_same = match (rights, &self.permissions) {
            (Some(rights), Some(known)) => Rc::ptr_eq(rights, known),
            (rights, known) => rights.is_none() && known.is_none(),
        };
        if is_same || self.sender.stage == Stage::AwaitingHello {
            return;
        }
        self.permissions = rights.map(Rc::clone);
        self.last_subject = SubjectId::NONE;
        self.judged = Judged::Nothing;
        self.watch_by(self.permissions.clone().as_ref(), bus);
    }

    /// Who names nobody is from now on whom such clients are, if that is in its account and may come its way.
    fn stay_unnamed(&mut self, bus: &Bus) {
        let user = bus.accounts.access().unnamed(self.sender.transport);
        let account = user.map_or(Some(AccountId::GLOBAL), |user| Some(bus.accounts.user(user)?.0));
        let stays =
            account == Some(self.sender.account) && user.is_none_or(|user| self.comes_as_allowed(user, bus));
        self.user = if stays { user } else { Some(NO_USER) };
    }

    /// Ends what it has and may not have any more, as far as the turn goes; all of it, if it may not be here.
    /// Returns whether that was all.
    pub fn judge(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        if self.judged == Judged::All {
            return true;
        }
        let receiver = bus.outlets.delivery.receivers.get(self.sender.id);
        let Some(receiver) = receiver.filter(|receiver| receiver.open) else { return true };
        let count = receiver.subscriptions.count();
        if self.sender.stage == Stage::Ready && !bus.accounts.admits(self.user, self.sender.transport) {
            turn.charge(CLOSE_STEPS + count);
            self.refuse_to_admit(bus, turn);
            return true;
        }
        let mut left = match std::mem::replace(&mut self.judged, Judged::Nothing) {
            Judged::AllBut(left) => left,
            Judged::All | Judged::Nothing => {
                turn.charge(count);
                let mut keys = receiver.subscriptions.keys();
                keys.reverse();
                keys
            }
        };
        while turn.may_go_on()
            && !bus.outlets.mesh.is_flooded_with_interest()
            && let Some(key) = left.pop()
        {
            self.judge_subscription(key, bus, turn);
        }
        if !left.is_empty() {
            self.judged = Judged::AllBut(left);
            return false;
        }
        self.judged = Judged::All;
        self.watch_by(self.permissions.clone().as_ref(), bus);
        bus.outlets.work.rights_changed_of(self.sender.id);
        true
    }

    /// What a member has that it may not be given any more it may still settle.
    fn judge_subscription(&mut self, key: Key, bus: &mut Bus, turn: &mut Turn<'_>) {
        turn.charge(JUDGE_STEPS);
        let Some(subscription) = bus.outlets.delivery.subscriptions.get_mut(key) else { return };
        let Some(permissions) = &self.permissions else {
            subscription.filter = None;
            return;
        };
        if subscription.is_allowed(permissions) {
            let pattern = Pattern::relaxed(subscription.pattern.as_bytes());
            let wild = pattern.is_ok_and(|pattern| permissions.filters(pattern));
            subscription.filter = wild.then(|| Rc::clone(permissions));
        } else {
            let (pattern, group) = (subscription.pattern.clone(), subscription.group.clone());
            let sid = subscription.sid().to_vec();
            let group = group.as_ref().map(|name| name.as_bytes());
            self.refuse_subscription_to(pattern.as_bytes(), group, &sid, bus, turn);
            bus.remove_subscription(key, true, turn);
        }
    }

    #[cold]
    pub(super) fn refuse_publish_to(&mut self, subject: &[u8], bus: &mut Bus, turn: &mut Turn<'_>) {
        turn.counters.add(Counter::PermissionViolations, 1);
        self.report(|| format!("Publish Violation - Subject {}", incidents::quoted(subject)), bus, turn);
        self.error(&format!("Permissions Violation for Publish to {}", quoted(subject)), bus, turn);
    }

    #[cold]
    pub(super) fn refuse_reply_to(&mut self, reply: &[u8], bus: &mut Bus, turn: &mut Turn<'_>) {
        turn.counters.add(Counter::PermissionViolations, 1);
        self.report(|| format!("Publish Violation - Reply {}", incidents::quoted(reply)), bus, turn);
        let reply = quoted(reply);
        self.error(&format!("Permissions Violation for Publish with Reply of {reply}"), bus, turn);
    }

    #[cold]
    pub(super) fn refuse_long_pattern(
        &mut self,
        pattern: &[u8],
        sid: &[u8],
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        let words = || {
            let (pattern, sid) = (incidents::quoted(pattern), incidents::bare(sid));
            format!("Subscription Violation Too Many Tokens - Subject {pattern}, SID {sid}")
        };
        self.report(words, bus, turn);
        let pattern = quoted(pattern);
        self.error(
            &format!("Permissions Violation for Subscription to {pattern}, too many tokens"),
            bus,
            turn,
        );
    }

    pub(super) fn refuse_subscription_to(
        &mut self,
        pattern: &[u8],
        group: Option<&[u8]>,
        sid: &[u8],
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        turn.counters.add(Counter::PermissionViolations, 1);
        let words = || {
            let group =
                group.map(|group| format!(", Queue: {}", incidents::quoted(group))).unwrap_or_default();
            let (pattern, sid) = (incidents::quoted(pattern), incidents::bare(sid));
            format!("Subscription Violation - Subject {pattern}{group}, SID {sid}")
        };
        self.report(words, bus, turn);
        let mut message = format!("Permissions Violation for Subscription to {}", quoted(pattern));
        if let Some(group) = group {
            message += &format!(" using queue {}", quoted(group));
        }
        self.error(&message, bus, turn);
    }
}
