//! Lists the agents of all accounts for the admin API.

use super::engine::Engine;
use super::table::Agent;
use crate::monitoring::connections::{AgentCursor, AgentPage, AgentReport};
use core::ops::Bound::{Included, Unbounded};

impl Engine {
    /// The agents in up to `most` rows, some of which may be vacant.
    pub fn report(&self, (first, start): &AgentCursor, most: usize) -> AgentPage {
        let tables = self.directory.tables.range::<str, _>((Included(first.as_str()), Unbounded));
        let mut rows = tables.flat_map(|(account, table)| {
            let start = if **account == **first { *start } else { 0 };
            (start..table.agents.capacity()).map(move |row| (account, row, table.agents.get(row)))
        });
        let agents = rows.by_ref().take(most).filter_map(|(_, _, agent)| Some(describe(agent?))).collect();
        AgentPage { agents, next: rows.next().map(|(account, row, _)| (account.to_string(), row)) }
    }
}

fn describe(Agent { profile, status, .. }: &Agent) -> AgentReport {
    AgentReport {
        account: profile.account.clone(),
        id: profile.id.clone(),
        name: profile.name.clone(),
        zone: profile.zone.clone(),
        capabilities: profile.caps.join(" "),
        load: status.load,
        is_healthy: status.healthy,
    }
}
