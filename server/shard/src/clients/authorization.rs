//! Permission checks for both dialects, and permission changes on connected clients.

use super::domain::Domain;
use super::principal::{PermissionCache, Rechecked};
use super::rate_limit::{Load, Meter, Metered};
use super::sender::{Sender, Stage};
use crate::auth::{GroupName, Method, NO_USER, Permissions, Rules};
use crate::base::close_reason::CloseReason;
use crate::base::ids::AccountId;
use crate::base::task_requests::{option_lines, parent_capability, split_request};
use crate::budget::memory_accounting::MemoryKind;
use crate::budget::steps::steps_of_rules;
use crate::bus::{Bus, system_requests};
use crate::control::{Action, ConnectionEvent};
use crate::delivery::response_permissions::ResponsePermissions;
use crate::event::follow_up::FollowUp;
use crate::event::turn::Turn;
use crate::message::SanitizedMessage;
use crate::metrics::Counter;
use crate::monitoring::incidents::{self, Severity};
use crate::queue_groups::options::group_name;
use crate::router::subjects::SubjectId;
use ringbolt_protocol::command::{Publish, SubjectRef};
use ringbolt_protocol::nats::encode::quoted;
use ringbolt_protocol::subject::Pattern;
use std::rc::Rc;

impl Sender {
    #[inline(always)]
    pub fn may_publish(&mut self, subject: SubjectId, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        let Some(rights) = &mut self.principal.rights else { return true };
        rights.allow(&bus.accounts.namespace(self.account).subjects, subject, turn)
    }

    /// Checks publish permission by text, which need not be a valid subject.
    #[cold]
    pub fn may_publish_to(&self, text: &[u8], turn: &mut Turn<'_>) -> bool {
        let Some(rights) = &self.principal.rights else { return true };
        turn.charge(steps_of_rules(rights.permissions.publish.count(), text.len()));
        std::str::from_utf8(text).is_ok_and(|text| rights.may_publish(text))
    }

    /// Whether a response permission allows the publish. Uses up one response.
    #[cold]
    pub fn may_respond(&self, subject: &[u8], bus: &mut Bus, turn: &Turn<'_>) -> bool {
        if bus.stream_hooks.as_ref().is_some_and(|streams| streams.acknowledges_at(self.id.slot, subject)) {
            return true;
        }
        let receiver = bus.sinks.delivery.receivers.get_mut(self.id);
        let replies = receiver.and_then(|receiver| receiver.checks.as_mut()?.replies.as_mut());
        replies.is_some_and(|replies| replies.take(turn.now, subject))
    }

    /// Whether a publish is a `configure` without options, which any worker of its capability may send.
    #[cold]
    pub fn may_prepare_queue(&self, subject: &[u8], publish: &Publish<'_>) -> bool {
        let known = self.principal.permissions().zip(str::from_utf8(subject).ok());
        known.is_some_and(|(permissions, subject)| permissions.may_prepare_queue(subject))
            && option_lines(&publish.payload[..publish.header_bytes as usize]).next().is_none()
    }

    /// Whether a message submits a task as the child of a parent that this client may not give it to.
    #[inline]
    pub fn denies_child(&self, subject: &[u8], block: &[u8], turn: &mut Turn<'_>) -> bool {
        subject.starts_with(b"$T") && self.may_add_child(subject, block, turn) == Some(false)
    }

    /// `None` if there is nothing to check.
    #[cold]
    fn may_add_child(&self, subject: &[u8], block: &[u8], turn: &mut Turn<'_>) -> Option<bool> {
        let permissions = self.principal.permissions()?;
        let subject = str::from_utf8(subject).ok()?;
        let (_, child) = split_request(subject)?;
        let parent = parent_capability(subject, block)?;
        let rules = permissions.publish.count() + permissions.subscribe.count();
        turn.charge(6 * steps_of_rules(rules, subject.len()));
        Some(permissions.may_add_child(&parent, child))
    }

    /// Whether the client may subscribe to a capability with the option `task`.
    pub fn may_work_on(&self, capability: &str, turn: &mut Turn<'_>) -> bool {
        let Some(permissions) = self.principal.permissions() else { return true };
        let rules = permissions.publish.count() + permissions.subscribe.count();
        turn.charge(3 * steps_of_rules(rules, capability.len()));
        permissions.may_work_on(capability)
    }

    /// Reports a publish violation in the message's trace and span, if it asks for them.
    #[cold]
    #[inline(never)]
    pub fn trace_denial(
        &self,
        subject: SubjectId,
        publish: &Publish<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        // Rate limits do not count a denied message, so they would not limit its reports.
        if publish.header_bytes == 0 || self.principal.meter.is_some() {
            return;
        }
        let sanitized = SanitizedMessage::new(publish.payload, publish.header_bytes);
        let options = sanitized.header_options(bus.identity.unix_epoch_nanos);
        let publication = sanitized.of(&self.publication(subject, bus), &options);
        if bus.observes(&publication) && self.admit_trace(publication.trace_header(), turn).is_ok() {
            let subject = quoted(bus.accounts.namespace(self.account).subjects.text(subject).as_bytes());
            let refusal = format!("Permissions Violation for Publish to {subject}");
            bus.publish_observed(&publication, Some(&refusal), turn);
        }
    }

    /// Whether the server answers that request.
    #[cold]
    pub fn is_served(&self, publish: &Publish<'_>, bus: &Bus) -> bool {
        let SubjectRef::Literal(text) = publish.subject else { return false };
        system_requests::service(bus, self.account, text).is_some()
    }

    pub fn may_subscribe(&self, pattern: &str, group: Option<&str>, turn: &mut Turn<'_>) -> bool {
        let Some(permissions) = self.principal.permissions() else { return true };
        turn.charge(2 * steps_of_rules(permissions.subscribe.count(), pattern.len()));
        let names = group.map(group_name);
        permissions.may_subscribe(pattern, names.as_ref().map(|(own, whole)| GroupName { own, whole }))
            && !(group.is_some_and(|name| name.contains(';')) && self.filters_tasks(pattern))
    }

    /// Whether a pattern matches events or dead letters of tasks that are hidden from this client. Such a
    /// client cannot be in an ack group, which chooses its member by the subject alone.
    pub fn filters_tasks(&self, pattern: &str) -> bool {
        self.principal.permissions().is_some_and(|permissions| permissions.task_observer().filters(pattern))
    }

    /// The filter that deliveries to this pattern need, if any.
    pub fn filter_of(&self, pattern: Pattern<'_>) -> Option<Rc<Permissions>> {
        self.principal.permissions().filter(|permissions| permissions.filters(pattern)).cloned()
    }

    /// Whether a subject of the JetStream domain stands for a local subject that a rule denies.
    #[cold]
    pub fn denies_local_subject(&self, subject: &str, turn: &mut Turn<'_>) -> bool {
        let Some(rights) = &self.principal.rights else { return false };
        turn.charge(steps_of_rules(rights.permissions.publish.count(), subject.len()));
        rights.local_subject(subject).is_some_and(|local| rights.permissions.denies_publish(&local))
    }

    /// Counts and logs a publish violation. `what` is `Subject` or `Reply`.
    #[cold]
    pub fn deny_publish(&mut self, what: &str, subject: &[u8], bus: &mut Bus, turn: &mut Turn<'_>) {
        let rights = self.principal.rights.as_ref().zip(str::from_utf8(subject).ok());
        let local = rights.and_then(|(rights, text)| rights.denied_mapping(text));
        let log_line = || {
            let mapped = local.map(|local| format!(", mapped to {}", incidents::quoted(local.as_bytes())));
            format!("Publish Violation - {what} {}{}", incidents::quoted(subject), mapped.unwrap_or_default())
        };
        self.deny(Action::Publish, subject, log_line, bus, turn);
    }

    /// Counts and logs a subscription violation.
    #[cold]
    pub fn deny_subscription(
        &mut self,
        pattern: &[u8],
        group: Option<&[u8]>,
        sid: &[u8],
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        let log_line = || {
            let group =
                group.map(|group| format!(", Queue: {}", incidents::quoted(group))).unwrap_or_default();
            let (pattern, sid) = (incidents::quoted(pattern), incidents::bare(sid));
            format!("Subscription Violation - Subject {pattern}{group}, SID {sid}")
        };
        self.deny(Action::Subscribe, pattern, log_line, bus, turn);
    }

    fn deny(
        &mut self,
        action: Action,
        subject: &[u8],
        log_line: impl FnOnce() -> String,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        turn.counters.add(Counter::PermissionViolations, 1);
        let may = self.lines.take_one(turn.now);
        bus.incidents.report(self.id, Severity::Error, may, log_line, turn);
        if may {
            bus.record(self.id, ConnectionEvent::Denied(action, incidents::bare(subject)), turn);
        }
    }

    /// Applies rate limits, except near the drain deadline, when all received input is processed.
    pub fn meter(&mut self, load: Load, bus: &mut Bus, turn: &mut Turn<'_>) -> Metered {
        debug_assert_eq!(self.stage, Stage::Ready, "the client is authenticated");
        let meter = self.principal.meter.as_mut().filter(|_| !bus.ignores_backpressure);
        meter.map_or(Metered::Pass, |meter| meter.take(self.id, load, bus, turn))
    }

    pub fn user_name<'a>(&'a self, bus: &'a Bus) -> Option<&'a str> {
        let listed = || Some(&*bus.accounts.access().user(self.principal.user?)?.name);
        self.principal.grant().map(|grant| &*grant.user).or_else(listed)
    }

    /// Applies the rate limits of the client's current identity.
    pub fn change_rates(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        if self.stage != Stage::Ready {
            return;
        }
        let user = self.user_name(bus).map(str::to_owned);
        self.principal.meter =
            Meter::renewed(self.principal.meter.take(), self.account, user.as_deref(), bus);
        self.is_fast_path = self.principal.meter.is_none();
        bus.buckets.resume(self.id, &mut bus.sinks.delivery, turn);
        self.weigh(bus);
    }

    /// Applies reloaded access settings, which the accounts already have.
    pub fn change_access(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        if self.stage != Stage::Ready && !self.principal.is_announced {
            return;
        }
        if let Some(permissions) = self.changed_permissions(bus) {
            // The reload's sweep rechecks the subscriptions.
            self.principal.rechecked = Rechecked::Nothing;
            self.apply_permissions(permissions, bus, turn);
        }
    }

    /// Applies the current access settings to the publishes of a client that has closed.
    pub fn renew_rights(&mut self, bus: &mut Bus) {
        if let Some(permissions) = self.changed_permissions(bus) {
            self.set_rights(permissions, bus);
        }
    }

    /// The permissions under the current access settings, unless the client has those already.
    fn changed_permissions(&mut self, bus: &Bus) -> Option<Option<Rc<Permissions>>> {
        let permissions = if self.principal.grant.is_none() {
            if self.principal.method == Method::Anonymous
                && !bus.accounts.access().by_certificate.has(self.connection_type())
            {
                self.update_anonymous_user(bus);
            }
            bus.accounts.permissions_of(self.principal.user, self.connection_type())
        } else if self.may_stay(bus) {
            self.principal.permissions()
        } else {
            Some(bus.accounts.nothing())
        };
        let has_changed = permissions.map(Rc::as_ptr) != self.principal.permissions().map(Rc::as_ptr);
        has_changed.then(|| permissions.cloned())
    }

    pub fn may_stay(&self, bus: &Bus) -> bool {
        match self.principal.grant {
            Some(_) => bus.accounts.has(self.account),
            None => bus.accounts.admits(self.principal.user, self.connection_type()),
        }
    }

    /// Enforces new permissions on publishes and deliveries now. Subscriptions are rechecked later.
    pub fn apply_permissions(
        &mut self,
        permissions: Option<Rc<Permissions>>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        let Some(receiver) = bus.sinks.delivery.receivers.get(self.id) else { return };
        let before = self.principal.permissions();
        if permissions.as_ref().map(Rc::as_ptr) != before.map(Rc::as_ptr) {
            let everything = Rules::default();
            let narrows = |now: &Rc<Permissions>| {
                now.subscribe.narrow(before.map_or(&everything, |had| &had.subscribe))
            };
            // Queued output is already encoded, so newly denied messages cannot be removed from it.
            let lags = receiver.outbox.queued_bytes() > 0 && !receiver.outbox.keeps_up(turn.now);
            let must_disconnect =
                lags && receiver.messages_out > 0 && permissions.as_ref().is_some_and(narrows);
            if receiver.subscriptions.count() > 0
                && std::mem::replace(&mut self.principal.rechecked, Rechecked::Nothing) == Rechecked::All
            {
                turn.follow_ups.push(FollowUp::RecheckPermissions(self.id));
            }
            if must_disconnect {
                bus.close_now(self.id, CloseReason::Disowned, turn);
            }
        }
        self.update_delivery_checks(permissions.as_ref(), bus);
        self.set_rights(permissions, bus);
    }

    pub(super) fn set_rights(&mut self, permissions: Option<Rc<Permissions>>, bus: &mut Bus) {
        self.principal.rights = permissions.map(|permissions| {
            let (name, links) =
                (bus.stream_hooks.as_ref().map_or("", |hooks| &hooks.domain), &bus.sinks.links);
            let is_leaf = links.connections.contains(&self.id);
            PermissionCache::new(permissions, Domain::new(name, is_leaf, links.settings.gateways.is_some()))
        });
        self.weigh(bus);
    }

    /// Updates the delivery checks. Outstanding response permissions lapse if their rule is gone.
    pub fn update_delivery_checks(&mut self, permissions: Option<&Rc<Permissions>>, bus: &mut Bus) {
        let (seed, imports) = (bus.sinks.seed, &bus.accounts.imports);
        let Some(receiver) = bus.sinks.delivery.receivers.get_mut(self.id) else { return };
        let mut checks = receiver.take_checks();
        checks.replies = permissions.and_then(|permissions| permissions.responses).map(|rule| {
            let replies = checks.replies.take();
            replies.map_or_else(|| ResponsePermissions::new(rule, seed), |replies| replies.ruled_by(rule))
        });
        checks.rights = permissions.filter(|_| self.principal.rechecked != Rechecked::All).map(Rc::clone);
        // Any earlier message may have been a request that is still open: a `call` needs no header.
        if self.messages_in > 0 {
            let [before, now] = [self.principal.permissions(), permissions].map(|own| {
                let own = own.cloned().unwrap_or_default();
                if !imports.involves(self.account) {
                    return own;
                }
                let publish = imports.with_renamed_rules(self.account, &own.publish);
                Rc::new(Permissions { publish, ..Permissions::clone(&own) })
            });
            if now.publish.narrow(&before.publish) {
                checks.withdrawn.get_or_insert_default().remember(before);
            }
            if let Some(withdrawn) = &mut checks.withdrawn {
                withdrawn.current = now;
            }
        }
        receiver.set_checks(checks);
    }

    /// Whether the user may use this client's transport.
    pub fn is_transport_allowed(&self, number: u32, bus: &Bus) -> bool {
        let ways = bus.accounts.access().user(number).map(|user| user.ways);
        ways.is_some_and(|ways| ways.has(self.connection_type()))
    }

    /// Moves an anonymous client to the new no-auth user, if account and transport allow it.
    fn update_anonymous_user(&mut self, bus: &Bus) {
        let user = bus.accounts.access().unnamed(self.connection_type());
        let account = user.map_or(Some(AccountId::GLOBAL), |user| Some(bus.accounts.user(user)?.0));
        let stays =
            account == Some(self.account) && user.is_none_or(|user| self.is_transport_allowed(user, bus));
        self.principal.user = if stays { user } else { Some(NO_USER) };
    }

    fn weigh(&mut self, bus: &mut Bus) {
        let bytes = self.principal.weigh();
        bus.sinks.memory.add(MemoryKind::Connections, bytes);
        bus.sinks
            .memory
            .subtract(MemoryKind::Connections, std::mem::replace(&mut self.principal.bytes, bytes));
    }
}
