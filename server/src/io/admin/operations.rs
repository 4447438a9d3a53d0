//! What operators may have the server do, by the admin address or the system account.

use super::ask::answer_of;
use super::nats::open;
use super::state::{AdminState, Answer, JSON, TEXT};
use ringbolt_shard::control::ControlCommand;
use ringbolt_shard::{CloseReason, ConnectionId};
use rustix::process::{Signal, getpid, kill_process};

pub(super) const RELOAD: &str = "/reload";
pub(super) const KICK: &str = "/kick";

pub(super) fn said(done: Result<(), Answer>) -> Answer {
    done.err().unwrap_or((200, JSON, r#"{"status":"ok"}"#.to_owned()))
}

/// Reads the settings again, as SIGHUP does.
pub(super) async fn reload(state: &AdminState) -> Result<(), Answer> {
    let (sender, outcome) = std::sync::mpsc::channel();
    state.reloaders().push(sender);
    kill_process(getpid(), Signal::HUP).expect("a process may signal itself");
    let outcome = answer_of(&outcome).await.ok_or((
        503,
        TEXT,
        "the reload timed out: see the server log".to_owned(),
    ))?;
    outcome.map_err(|why| (500, TEXT, why))
}

pub(super) async fn kick(state: &AdminState, number: u64) -> Result<(), Answer> {
    order(state, number, |id| ControlCommand::Dismiss(id, CloseReason::Kicked)).await
}

/// Something about the connection of that number.
pub(super) async fn order(
    state: &AdminState,
    number: u64,
    decree: fn(ConnectionId) -> ControlCommand,
) -> Result<(), Answer> {
    let found = open(state).await?.into_iter().find(|client| client.number == number);
    let at = found.ok_or((404, TEXT, "no such client or leafnode id".to_owned()))?.at;
    state.post().decree(at.shard, decree(at.connection));
    Ok(())
}
