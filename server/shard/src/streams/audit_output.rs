//! Matches API requests with their responses, and publishes the audit advisories.

use super::api_audit::{AUDIT_SUBJECT, Audit};
use super::envelope::Output;
use super::host::ShardHost;
use crate::budget::steps::steps_of_text;
use ringbolt_streams::{ADVISED, Address, Content, Host, Incoming, Outgoing, Reach, Response};

impl ShardHost<'_, '_> {
    /// Begins the audit advisory of a request under `$JS.API`.
    #[inline(never)]
    pub fn audit(&mut self, incoming: &Incoming<'_>) {
        let to = Address { group: ADVISED, ..Address::new(incoming.account, AUDIT_SUBJECT) };
        if let Some(kind) = ringbolt_streams::response_kind(incoming.subject)
            && self.reach(to) != Reach::Nobody
        {
            let audit = Audit::new((incoming, kind), self.clients, self.bus, self.turn);
            if incoming.reply.is_empty() {
                return self.publish_audit(&audit);
            }
            self.state.audits.insert(audit);
            self.publish_overdue_audits();
        }
    }

    pub fn publish_overdue_audits(&mut self) {
        while let Some(audit) = self.state.audits.pop_overdue(self.turn.now) {
            self.publish_audit(&audit);
        }
    }

    #[cold]
    pub(super) fn audit_response(&mut self, Output { to, message, content }: &Output<'_>) {
        if let Content::Response(Response { error, .. }) = *content
            && let Some(audit) =
                self.state.audits.answered(*to, &message.whole[message.header_bytes..], error > 0)
        {
            self.publish_audit(&audit);
        }
    }

    fn publish_audit(&mut self, Audit { account, advisory, .. }: &Audit) {
        let text = advisory.to_string();
        self.turn.charge(steps_of_text(8 * text.len()));
        self.send(
            Address::new(account, AUDIT_SUBJECT),
            Outgoing { whole: text.as_bytes(), ..Outgoing::default() },
        );
    }
}
