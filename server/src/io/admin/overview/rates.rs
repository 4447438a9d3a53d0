//! The running totals that earlier requests saw, from which tables compute rates.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// A rate covers at least this time, however many viewers there are.
pub const SPAN_MIN: Duration = Duration::from_millis(500);
const SPAN_MAX: Duration = Duration::from_secs(30);

/// By row id, the values of the rate columns and when they were read.
pub type Totals = HashMap<u64, (Instant, Vec<f64>)>;

/// The last two readings of each table, oldest first.
#[derive(Default)]
pub struct Baselines(RefCell<Vec<Reading>>);

struct Reading {
    table: &'static str,
    time: Instant,
    totals: Rc<Totals>,
}

impl Baselines {
    pub(super) fn get(&self, table: &str) -> Option<Rc<Totals>> {
        let mut all = self.0.borrow_mut();
        all.retain(|one| one.time.elapsed() < SPAN_MAX);
        all.iter()
            .rfind(|one| one.table == table && one.time.elapsed() >= SPAN_MIN)
            .map(|one| one.totals.clone())
    }

    pub(super) fn record(&self, table: &'static str, totals: Totals) {
        let mut all = self.0.borrow_mut();
        let newest = all.iter().rfind(|one| one.table == table).map(|one| one.time);
        if newest.is_none_or(|time| time.elapsed() >= SPAN_MIN) {
            all.retain(|one| one.table != table || Some(one.time) == newest);
            all.push(Reading { table, time: Instant::now(), totals: totals.into() });
        }
    }
}
