//! Reload and kick, for both the admin API and the system account.

use super::nats::{links, open};
use super::shard_queries::await_reply;
use super::state::{AdminState, JSON, Response, TEXT};
use ringbolt_shard::control::ControlCommand;
use ringbolt_shard::{CloseReason, ConnectionId};
use rustix::process::{Signal, getpid, kill_process};

pub(super) const RELOAD: &str = "/reload";
pub(super) const KICK: &str = "/kick";

pub(super) fn to_response(done: Result<(), Response>) -> Response {
    done.err().unwrap_or((200, JSON, r#"{"status":"ok"}"#.to_owned()))
}

/// Reloads the settings, as SIGHUP does.
pub(super) async fn reload(state: &AdminState) -> Result<(), Response> {
    let (sender, outcome) = std::sync::mpsc::channel();
    state.reload_waiters().push(sender);
    kill_process(getpid(), Signal::HUP).expect("a process may signal itself");
    let outcome = await_reply(&outcome).await.ok_or((
        503,
        TEXT,
        "the reload timed out: see the server log".to_owned(),
    ))?;
    outcome.map_err(|reason| (500, TEXT, reason))
}

pub(super) async fn kick(state: &AdminState, number: u64) -> Result<(), Response> {
    command_connection(state, number, |id| ControlCommand::Dismiss(id, CloseReason::Kicked)).await
}

/// Sends a command for the connection with this `cid`.
pub(super) async fn command_connection(
    state: &AdminState,
    number: u64,
    command: fn(ConnectionId) -> ControlCommand,
) -> Result<(), Response> {
    let leaves = links(state, false).await?.into_iter().filter(|link| link.role.is_leaf());
    let found = open(state)
        .await?
        .into_iter()
        .chain(leaves.map(|link| link.connection))
        .find(|client| client.number == number);
    let at = found.ok_or((404, TEXT, "no such client or leafnode id".to_owned()))?.at;
    state.control().send_command(at.shard, command(at.connection));
    Ok(())
}
