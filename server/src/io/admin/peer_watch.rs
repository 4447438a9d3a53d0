//! The thread that reports the server's peers to a full resolver.

use crate::auth::{Input, Peers};
use crate::io::admin::AdminState;
use crate::io::channels::commands::ShardQuery;
use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(250);

pub fn report_peers(state: &AdminState) {
    while let Some(shards) = &state.query_sender {
        std::thread::sleep(INTERVAL);
        if !state.ready.load(Ordering::Relaxed) || state.draining.load(Ordering::Relaxed) {
            continue;
        }
        let (answer, answers) = mpsc::channel();
        shards.query(0, ShardQuery::Cluster { answer });
        let Ok(status) = answers.recv() else { continue };
        let peers = Peers { ids: status.peer_ids, is_whole: status.is_whole, has_leaves: status.leaves > 0 };
        state.control().submit(Input::Peers(peers));
    }
}
