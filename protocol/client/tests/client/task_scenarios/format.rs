//! The files of `protocol/scenarios`, as its README describes them. Durations are milliseconds.

use serde::Deserialize;
use std::collections::BTreeMap;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    pub rule: String,
    #[expect(dead_code, reason = "a runner with a server plays every file")]
    needs: String,
    pub handler: BTreeMap<String, Vec<Run>>,
    pub caller: Vec<CallerOperation>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Run {
    pub step: u64,
    pub attempt: u64,
    pub state: Option<String>,
    pub woken: Option<String>,
    pub signal: Option<String>,
    pub data: Option<String>,
    #[serde(rename = "do")]
    pub operations: Vec<HandlerOperation>,
}

#[derive(Deserialize)]
#[serde(tag = "op", rename_all = "lowercase", deny_unknown_fields)]
pub enum HandlerOperation {
    Write {
        text: String,
    },
    Checkpoint {
        text: Option<String>,
        bytes: Option<usize>,
    },
    Spawn {
        input: String,
        name: Option<String>,
        id: Option<String>,
    },
    Children {
        ends: Vec<End>,
    },
    Sleep {
        time: u64,
    },
    Mark {
        name: String,
    },
    Await {
        name: String,
    },
    Return {
        text: Option<String>,
        bytes: Option<usize>,
    },
    Fail {
        error: String,
        delay: Option<u64>,
    },
    Reject {
        error: String,
    },
    Pause {
        time: u64,
        #[serde(default)]
        tenant_only: bool,
    },
    Suspend {
        text: Option<String>,
        bytes: Option<usize>,
        signal: Option<String>,
        #[serde(default)]
        children: bool,
        timeout: Option<u64>,
        note: Option<String>,
    },
    Decline {},
    Hang {},
}

#[derive(Deserialize, Debug)]
#[serde(tag = "op", rename_all = "lowercase", deny_unknown_fields)]
pub enum CallerOperation {
    Work {
        attempts: Option<u32>,
        concurrency: Option<usize>,
        lease: Option<u64>,
    },
    Close {
        timeout: u64,
    },
    Submit {
        task: String,
        key: Option<String>,
        tenant: Option<String>,
        deadline: Option<u64>,
        timeout: Option<u64>,
    },
    Ends(End),
    Question {
        task: String,
        name: String,
        signal: String,
        step: u64,
        note: Option<String>,
    },
    Answer {
        task: String,
        question: String,
        text: String,
        #[serde(default)]
        stale: bool,
    },
    Signal {
        task: String,
        name: String,
        text: String,
        id: Option<String>,
        #[serde(default)]
        refused: bool,
    },
    Cancel {
        task: String,
    },
    Retry {
        task: String,
    },
    Delete {
        task: String,
        count: u64,
    },
    Output {
        task: String,
        runs: Vec<OutputRun>,
        #[expect(dead_code, reason = "it follows from the runs")]
        text: String,
    },
    Paused {
        task: String,
        scope: String,
        tenant: Option<String>,
    },
    Unpause {},
    Mark {
        name: String,
    },
    Await {
        name: String,
    },
    Kill {},
    Start {},
    Freeze {
        time: u64,
    },
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub struct End {
    /// The end of a child has none.
    #[serde(default)]
    pub task: String,
    pub state: String,
    pub result: Option<String>,
    pub reason: Option<String>,
    pub error: Option<String>,
    pub causes: Option<Vec<String>>,
}

#[derive(Deserialize, PartialEq, Debug)]
#[serde(deny_unknown_fields)]
pub struct OutputRun {
    pub step: u64,
    pub attempt: u64,
    pub kept: u64,
    pub chunks: Vec<String>,
}
