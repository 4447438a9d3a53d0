//! Every kind of *bookmark*, with its type and its stored form.
//!
//! A bookmark is state that a stream keeps in its table of positions, under a name that begins with a space.
//! Checkpoints, catch-up and backups carry that table, so a new kind changes none of their formats. This
//! module alone says how a key becomes a name, and which field of a [`Position`] holds which number. Times
//! are Unix times in nanoseconds.

#![allow(clippy::needless_update, reason = "`layout!` serves values with any number of fields")]

mod table;

use compact_str::CompactString;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub use self::table::{Bookmark, Change};
use self::table::{Layout, Naming, Series};
use super::command::{FiredTo, Position};
use crate::base::task_protocol::Denied;
use crate::consumer::start_windows::BucketId;
use crate::consumer::task_pauses::Cause;

/// Names the fields of a [`Position`] that are used, and the value that they make. The others are 0.
macro_rules! layout {
    ($($field:ident),* => $($value:tt)+) => {
        Layout(
            |$($value)+| Position { $($field,)* ..Position::default() },
            |Position { $($field,)* .. }| $($value)+,
        )
    };
}

const FLAG: Layout<()> = layout!(=> ());
const SEQUENCE: Layout<u64> = layout!(sequence => sequence);
const TIME: Layout<u64> = layout!(time => time);
const SHIFT: Layout<Shift> =
    layout!(created, sequence, time => Shift { first: created, last: sequence, nanos: time });

const DECIMAL: Naming<u64> = Naming(u64::to_string, |text| text.parse().ok());

const fn json<K: Serialize + DeserializeOwned>() -> Naming<K> {
    Naming(
        |key| serde_json::to_string(key).expect("a key is plain data"),
        |text| serde_json::from_str(text).ok(),
    )
}

fn hex(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}

/// Whether a name in the table is that of a bookmark, as opposed to the key of an origin.
pub fn is_bookmark(name: &str) -> bool {
    name.starts_with(' ')
}

// The bookmarks of any stream.

/// When a message of the fast batch with this number was refused.
pub const STOPPED_BATCHES: Series<u64, u64> = Series::new(" batch ", DECIMAL, TIME);
/// The dead letter that was last replayed, among those whose sequences have this remainder.
pub const REPLAYS: Series<u64, Position> = Series::new(" replayed ", DECIMAL, Layout(|at| at, |at| at));
pub const FIRED_TO: Bookmark<FiredTo> =
    Bookmark::new(" schedules", layout!(created, sequence, time => FiredTo { end: created, sequence, time }));
/// The sequence of a `Command::LimitExpiry`, until that has had its effect.
pub const EXPIRY_END: Bookmark<u64> = Bookmark::new(" expiry end", SEQUENCE);
/// Stands in for `Handover::examined` in a restored work queue, whose copiers have new ids. It is the lowest
/// of their sequences.
pub const EXAMINED: Bookmark<u64> = Bookmark::new(" examined", SEQUENCE);
pub const ERASURES: Bookmark<Erasures> =
    Bookmark::new(" erasures", layout!(created, sequence => Erasures { token: created, count: sequence }));
pub const STAGED: Bookmark<Staged> = Bookmark::new(
    " staged",
    layout!(created, sequence, time => Staged { origin: created, last: sequence, verified: time }),
);
pub const DOUBT: Bookmark<Doubt> = Bookmark::new(
    " clock",
    layout!(created, sequence, time => Doubt { since: created, first_sequence: sequence, reached: time }),
);
/// The messages that corrections of the clock have shifted, and the time of the latest shift.
pub const SHIFTED: Bookmark<Shift> = Bookmark::new(" clock shift", SHIFT);
pub const SHIFTED_AT: Bookmark<u64> = Bookmark::new(" clock shifted at", TIME);
/// The jumps of the clock, by the time after each.
pub const JUMPS: Series<u64, Shift> =
    Series::new(" clock jump ", Naming(|to| format!("{to:020}"), DECIMAL.1), SHIFT);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Erasures {
    /// The token of the last `Command::EraseRemoved`.
    pub token: u64,
    /// The number of secure erases, if the stream is replicated.
    pub count: u64,
}

/// A finished staged restore: two numbers from its request, and the stream's last sequence at that moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Staged {
    pub origin: u64,
    pub verified: u64,
    pub last: u64,
}

/// A period in which the clock may be behind.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Doubt {
    /// The time at which the period began.
    pub since: u64,
    /// The stream's next sequence at that time, or 0 once the period has ended.
    pub first_sequence: u64,
    /// The time that the clock had reached before it stepped back, or 0 if that is unknown.
    pub reached: u64,
}

/// The timestamps of the messages from `first` to `last` are behind by `nanos`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Shift {
    pub first: u64,
    pub last: u64,
    pub nanos: u64,
}

// The bookmarks of the streams of tasks.

/// The stream's last sequence when an administrator last removed the record of an unfinished task.
pub const PURGED: Bookmark<u64> = Bookmark::new(" purges", SEQUENCE);
/// The stream's last sequence at the end of a restore.
pub const RESTORED: Bookmark<u64> = Bookmark::new(" restored", SEQUENCE);
/// The secret behind the suffixes of taken ids. It is stored because a restored stream has another seed.
pub const SUFFIX_SECRET: Bookmark<u64> = Bookmark::new(" suffix secret", layout!(created => created));
/// The leader of the stream of output applies `max_age`, and the replicas do not.
pub const OWN_EXPIRY: Bookmark<()> = Bookmark::new(" own expiry", FLAG);
/// Some node has yet to overwrite deleted tasks.
pub const ERASING: Bookmark<()> = Bookmark::new(" erasing", FLAG);
/// The keyed hashes of what was deleted.
pub const TOMBSTONES: Series<u64, ()> =
    Series::new(" deleted ", Naming(|hash| format!("{hash:016x}"), hex), FLAG);
/// The unfinished deletions, each with the sequence of the last submission that it covers.
pub const DELETIONS: Series<DeletionMark, u64> = Series::new(" deleting ", json(), SEQUENCE);
/// By capability and hash of a key, the position of the last task that has waited for that key.
pub const HELD_KEYS: Series<(CompactString, u64), u64> = Series::new(
    " held key ",
    Naming(
        |(capability, key)| format!("{capability} {key}"),
        |text| {
            text.split_once(' ').and_then(|(capability, key)| Some((capability.into(), key.parse().ok()?)))
        },
    ),
    SEQUENCE,
);
/// The time at which each pause ends.
pub const PAUSES: Series<Cause, u64> = Series::new(" pause ", json(), TIME);
pub const STARTS: Series<BucketId, SavedStarts> = Series::new(
    " starts ",
    Naming(
        |(owner, number)| format!("{owner:x} {number:016x}"),
        |text| text.split_once(' ').and_then(|(owner, number)| hex(owner).zip(hex(number))),
    ),
    layout!(created, time => SavedStarts { count: created, last_at: time }),
);
/// The key is a tenant's encoded name and its rate, which may be empty.
pub const TENANT_LIMITS: Series<(CompactString, CompactString), TenantCounts> = Series::new(
    " limits ",
    Naming(
        |(tenant, rate)| format!("{tenant} {rate}"),
        |text| text.split_once(' ').map(|(tenant, rate)| (tenant.into(), rate.into())),
    ),
    layout!(created, time => TenantCounts { concurrency: created, tasks: time }),
);
pub const TENANT_TOTALS: Bookmark<TenantTotals> =
    Bookmark::new(" limits", layout!(created, time => TenantTotals { count: created, bytes: time }));

/// What a deletion selects.
#[derive(PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DeletionMark {
    pub cursor: u64,
    pub id: CompactString,
    pub origin: u64,
    pub tenant: CompactString,
    pub capability: CompactString,
    pub denied: Denied,
    pub generation: Option<u64>,
    pub cancels: bool,
    pub erases: bool,
    /// In place of `id`, `generation` and `origin`, those of each listed task.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listed: Option<Vec<(CompactString, Option<u64>, u64)>>,
}

/// The starts in one bucket of a rate limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SavedStarts {
    pub count: u64,
    pub last_at: u64,
}

/// A tenant's limits on running and on unfinished tasks, or 0 for none.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TenantCounts {
    pub concurrency: u64,
    pub tasks: u64,
}

/// The number of [`TENANT_LIMITS`], and about what they take in a checkpoint or a backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TenantTotals {
    pub count: u64,
    pub bytes: u64,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fmt::Debug;

    use super::*;

    fn pin<V: Copy + PartialEq + Debug>(bookmark: &Bookmark<V>, value: V, name: &str, fields: [u64; 3]) {
        let [created, sequence, time] = fields;
        let stored = Position { created, sequence, time };
        assert_eq!(bookmark.change(Some(value)), (name.to_owned(), Some(stored)));
        assert_eq!(bookmark.get(&BTreeMap::from([(name.to_owned(), stored)])), Some(value), "{name}");
    }

    fn pin_entry<K, V>(series: Series<K, V>, key: K, value: V, name: &str, fields: [u64; 3])
    where
        K: PartialEq + Debug,
        V: Copy + PartialEq + Debug,
    {
        pin(&series.of(&key), value, name, fields);
        let mut table = BTreeMap::from([" ", name, "origin"].map(|it| (it.to_owned(), Position::default())));
        assert_eq!(Vec::from_iter(series.iter(&table).map(|(_, key, _)| key)), [key]);
        series.update(&mut table, |_| None);
        assert!(table.keys().eq([" ", "origin"]), "{name}");
    }

    #[test]
    fn each_kind_keeps_the_name_and_the_fields_that_released_versions_store() {
        let shift = Shift { first: 1, last: 2, nanos: 3 };
        pin_entry(STOPPED_BATCHES, 17, 3, " batch 17", [0, 0, 3]);
        pin_entry(REPLAYS, 17, Position { created: 0, sequence: 2, time: 3 }, " replayed 17", [0, 2, 3]);
        pin(&FIRED_TO, FiredTo { end: 1, sequence: 2, time: 3 }, " schedules", [1, 2, 3]);
        pin(&EXPIRY_END, 2, " expiry end", [0, 2, 0]);
        pin(&EXAMINED, 2, " examined", [0, 2, 0]);
        pin(&ERASURES, Erasures { token: 1, count: 2 }, " erasures", [1, 2, 0]);
        pin(&STAGED, Staged { origin: 1, last: 2, verified: 3 }, " staged", [1, 2, 3]);
        pin(&DOUBT, Doubt { since: 1, first_sequence: 2, reached: 3 }, " clock", [1, 2, 3]);
        pin(&SHIFTED, shift, " clock shift", [1, 2, 3]);
        pin(&SHIFTED_AT, 3, " clock shifted at", [0, 0, 3]);
        pin_entry(JUMPS, 17, shift, " clock jump 00000000000000000017", [1, 2, 3]);
        pin(&PURGED, 2, " purges", [0, 2, 0]);
        pin(&RESTORED, 2, " restored", [0, 2, 0]);
        pin(&SUFFIX_SECRET, 1, " suffix secret", [1, 0, 0]);
        pin(&OWN_EXPIRY, (), " own expiry", [0; 3]);
        pin(&ERASING, (), " erasing", [0; 3]);
        pin_entry(TOMBSTONES, 171, (), " deleted 00000000000000ab", [0; 3]);
        pin_entry(HELD_KEYS, ("pay.card".into(), 17), 2, " held key pay.card 17", [0, 2, 0]);
        let starts = SavedStarts { count: 1, last_at: 3 };
        pin_entry(STARTS, (171, 26), starts, " starts ab 000000000000001a", [1, 0, 3]);
        let counts = TenantCounts { concurrency: 1, tasks: 3 };
        pin_entry(TENANT_LIMITS, ("acme".into(), "5/1m".into()), counts, " limits acme 5/1m", [1, 0, 3]);
        pin_entry(TENANT_LIMITS, ("acme".into(), "".into()), counts, " limits acme ", [1, 0, 3]);
        pin(&TENANT_TOTALS, TenantTotals { count: 1, bytes: 3 }, " limits", [1, 0, 3]);

        let (tenant, task, error) = ("acme".into(), "t%201".into(), "HTTP 429".into());
        let name = r#" pause {"scope":7,"tenant":"acme","task":"t%201","error":"HTTP 429"}"#;
        pin_entry(PAUSES, Cause { scope: Some(7), tenant, task, error }, 3, name, [0, 0, 3]);

        let mark =
            || DeletionMark { cursor: 7, id: "a".into(), origin: 9, cancels: true, ..Default::default() };
        let start = concat!(
            r#" deleting {"cursor":7,"id":"a","origin":9,"tenant":"","capability":"","denied":"","#,
            r#""generation":null,"cancels":true,"erases":false"#,
        );
        pin_entry(DELETIONS, mark(), 2, &[start, "}"].concat(), [0, 2, 0]);
        let list = DeletionMark { listed: Some(vec![("b".into(), Some(2), 9)]), ..mark() };
        pin_entry(DELETIONS, list, 2, &[start, r#","listed":[["b",2,9]]}"#].concat(), [0, 2, 0]);
    }
}
