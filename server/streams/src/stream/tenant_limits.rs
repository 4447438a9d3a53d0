//! Changes and shows the limits of the tenants for which the metadata of a queue's consumer has no room.

use compact_str::CompactString;
use serde_json::{Map, Value, json};

use super::conditions::Conditions;
use super::state::Stream;
use super::tasks::request::Sent;
use super::tasks::role::Role;
use super::tasks::site::Site;
use crate::base::codes;
use crate::base::error::{Result, SERVER_FULL, refuse};
use crate::base::group_protocol::{QueuePatch, SHOWN_TENANTS, STORED_TENANTS};
use crate::base::json::without_empty;
use crate::config::task_limits::{OwnLimits, patched_tenant};
use crate::context::turn::Turn;
use crate::machine::bookmarks::TenantTotals;
use crate::machine::tenant_limits::stored_bytes;

/// The first tenants stay in the metadata, which every answer shows. Each change rewrites all of that.
const CONFIGURED_MAX: usize = 16;
/// One record of a backup or a catch-up has all bookmarks.
const STORED_BYTES_MAX: u64 = 12 << 20;
/// An answer lists at least as many tenants as the metadata can hold.
const SHOWN_BYTES_MAX: usize = 128 << 10;

/// A tenant's encoded name, and its new limits.
pub type TenantChange = (CompactString, OwnLimits);

impl Stream {
    /// Refuses the first call's patch if it may be a late copy that gives a deleted tenant its limits again.
    pub(super) fn refuse_late_limits(
        &mut self,
        patch: &QueuePatch,
        conditions: Conditions,
        turn: &mut Turn<'_>,
    ) -> Result<()> {
        let (Some(since), Some(Role::Feed(feed))) = (&patch.since, &self.tasks) else { return Ok(()) };
        let sent = Sent::read(since, self.first_call().reply.client, turn);
        let site = &Site { machine: &mut self.machine, log: &mut self.log, conditions, turn };
        refuse! {
            !patch.metadata.is_empty() && feed.may_precede_deletion(sent, patched_tenant(patch), site)
                => codes::NO_LEADER, "the request may be older than a deletion of its tenant: repeat it";
        }
        Ok(())
    }

    /// Takes the limits that belong in a bookmark out of the first call's patch for the consumer `key`.
    pub(super) fn divert_tenant_limits(
        &mut self,
        key: usize,
        patch: &mut QueuePatch,
        turn: &mut Turn<'_>,
    ) -> Result<Option<TenantChange>> {
        let config = &self.machine.consumers.all[key].config;
        if !config.is_group_of(&self.machine.config.name) {
            return Ok(None);
        }
        let tenant = CompactString::from(patched_tenant(patch));
        self.calls[0].shown_tenant = Some(tenant.clone());
        let before = self.machine.tenant_limits(&tenant);
        let stays_in_metadata = || {
            let configured = config.task_limits();
            configured.has_tenant(&tenant) || configured.tenant_count() < CONFIGURED_MAX
        };
        if tenant.is_empty() || before.is_empty() && stays_in_metadata() {
            return Ok(None);
        }
        let mut limits = before.clone();
        limits.take_from(patch, &tenant)?;
        if limits == before {
            return Ok(None);
        }
        let TenantTotals { count, bytes } = self.machine.tenant_totals();
        let added = stored_bytes(&tenant, &limits).saturating_sub(stored_bytes(&tenant, &before));
        refuse! {
            added > 0 && bytes.saturating_add(added) > STORED_BYTES_MAX => codes::CONSUMER_INVALID,
                "the limits of {count} tenants leave no room for more: remove those that the defaults cover";
        }
        if before.is_empty() && turn.common.is_out_of_memory {
            return Err(turn.report_refusal(self.account(), &self.machine.config.name, SERVER_FULL));
        }
        Ok(Some((tenant, limits)))
    }

    /// Adds to the info of the queue's consumer, which answers the first call.
    pub(super) fn add_tenant_limits(&self, info: &mut Value, turn: &mut Turn<'_>) {
        let count @ 1.. = self.machine.tenant_totals().count else { return };
        info[STORED_TENANTS] = count.into();
        let Some(wanted) = &self.calls[0].shown_tenant else { return };
        let bytes_max = SHOWN_BYTES_MAX.min(turn.host.payload_bytes_max() / 4) as u64;
        let mut bytes = 0;
        let mut shown = Map::new();
        for (tenant, limits) in self.machine.tenant_limits_from(wanted) {
            if bytes > bytes_max || !wanted.is_empty() && tenant != wanted.as_str() {
                break;
            }
            bytes += stored_bytes(&tenant, &limits);
            shown.insert(tenant.into(), without_empty(json!(limits), ""));
        }
        turn.budget.charge(32 * shown.len());
        info[SHOWN_TENANTS] = shown.into();
    }
}
