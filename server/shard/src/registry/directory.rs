//! All agents that a server knows, its own and its peers', and the events that their changes produce.

use super::notes::{Callee, Loss, Outcome, Status};
use super::table::{Agent, Table};
use crate::base::ids::Nanos;
use std::collections::BTreeMap;
use std::rc::Rc;

/// Where an agent is stored. Accounts go by name, because a peer's account may not be loaded here.
#[derive(Clone, Debug)]
pub struct Place {
    account: Rc<str>,
    row: usize,
}

#[derive(Debug)]
pub struct AgentEvent {
    pub account: Rc<str>,
    pub kind: &'static str,
    pub reason: Option<String>,
    /// As JSON.
    pub agent: String,
}

#[derive(Default, Debug)]
pub struct Directory {
    pub tables: BTreeMap<Rc<str>, Table>,
    pub bytes: usize,
    pub count: usize,
    pub events: Vec<AgentEvent>,
    /// The inboxes that have lost their last agent, with their accounts.
    pub losses: Vec<(Rc<str>, String, Loss)>,
}

impl Directory {
    pub fn agent(&self, place: &Place) -> &Agent {
        &self.tables[&place.account].agents[place.row]
    }

    pub fn insert(&mut self, agent: Agent) -> Place {
        self.bytes += agent.profile.bytes();
        self.count += 1;
        let entry = self.tables.entry(agent.profile.account.as_str().into());
        let place = Place { account: Rc::clone(entry.key()), row: entry.or_default().insert(agent) };
        self.report(&place, "up", None);
        place
    }

    pub fn set_status(&mut self, place: &Place, status: Status) {
        let was_healthy = self.agent(place).status.healthy;
        self.table(place).set_status(place.row, status);
        if was_healthy != status.healthy {
            self.report(place, if status.healthy { "healthy" } else { "unhealthy" }, None);
        }
    }

    pub fn remove(&mut self, place: &Place, reason: &str) {
        self.report(place, "down", Some(reason.to_owned()));
        let profile = self.table(place).remove(place.row).profile;
        self.bytes -= profile.bytes();
        self.count -= 1;
        if let Some(loss) = Loss::of(reason)
            && self.table(place).agents_at(&profile.inbox) == 0
        {
            self.losses.push((Rc::clone(&place.account), profile.inbox, loss));
        }
        if self.table(place).agents.is_empty() {
            self.tables.remove(&place.account);
        }
    }

    pub fn count_running(&mut self, callee: &Callee, change: i64) {
        if let Some(table) = self.tables.get_mut(&*callee.account) {
            table.count_running(&callee.id, change);
        }
    }

    pub fn judge(&mut self, callee: &Callee, outcome: Outcome, now: Nanos) {
        if let Some(table) = self.tables.get_mut(&*callee.account) {
            table.judge(&callee.id, outcome, now);
        }
    }

    fn table(&mut self, place: &Place) -> &mut Table {
        self.tables.get_mut(&place.account).expect("the account has an agent")
    }

    fn report(&mut self, place: &Place, kind: &'static str, reason: Option<String>) {
        let mut agent = String::new();
        self.agent(place).write_json(&mut agent);
        self.events.push(AgentEvent { account: Rc::clone(&place.account), kind, reason, agent });
    }
}
