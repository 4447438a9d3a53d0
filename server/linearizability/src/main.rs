//! Checks the history of a key-value bucket with Porcupine. Standard input has one JSON [`Call`] per line.
//! Prints a verdict for each key, and exits with 0 only if all are `Ok`.

use porcupine_rs::{CheckResult, Model, Operation, check_operations_timeout};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

#[derive(Deserialize)]
struct Call {
    key: String,
    start: i64,
    /// `None` if no answer came.
    end: Option<i64>,
    #[serde(flatten)]
    outcome: Outcome,
}

/// `expected` is the revision that a compare-and-set required.
#[derive(Clone, Debug, Deserialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
enum Outcome {
    Read { revision: u64, value: String },
    Written { revision: u64, value: String, expected: Option<u64> },
    Conflict { expected: u64 },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Register {
    revision: u64,
    value: String,
}

impl Model for Register {
    type State = Register;
    type Op = Outcome;
    type Metadata = ();

    fn init() -> Register {
        Register::default()
    }

    fn step(state: &Register, outcome: &Outcome) -> (bool, Register) {
        match outcome.clone() {
            Outcome::Read { revision, value } => (*state == Register { revision, value }, state.clone()),
            Outcome::Conflict { expected } => (expected != state.revision, state.clone()),
            Outcome::Written { revision, value, expected } => {
                let matches = expected.is_none_or(|expected| expected == state.revision);
                (matches && revision > state.revision, Register { revision, value })
            }
        }
    }
}

fn main() -> Result<ExitCode, Box<dyn std::error::Error>> {
    let mut keys = BTreeMap::<String, Vec<Operation<Register>>>::new();
    for line in std::io::stdin().lines() {
        let Call { key, start, end, outcome: op } = serde_json::from_str(&line?)?;
        let (call_time, return_time) = (start, end.unwrap_or(i64::MAX));
        let operation = Operation { client_id: None, call_time, return_time, op, metadata: None };
        keys.entry(key).or_default().push(operation);
    }
    let mut is_linearizable = !keys.is_empty();
    for (key, history) in keys {
        let verdict = check_operations_timeout(&history, Duration::from_secs(60));
        writeln!(std::io::stdout(), "{key}: {} operations: {verdict:?}", history.len())?;
        is_linearizable &= verdict == CheckResult::Ok;
    }
    Ok(if is_linearizable { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
