//! `ringbolt migrate`: copies streams from nats-server and verifies them. It only reads from the source, and
//! keeps no state of its own: a stream that the target already has is verified instead of copied.

mod archive;
mod copy;
mod login;
mod positions;
mod progress;
mod redelivery;
mod server;
mod verify;

use crate::failure::{Result, Status};
use crate::output::Output;
use async_nats::ServerAddr;
use serde_json::{Value, json};
use server::{Server, number};
use std::collections::BTreeMap;
use std::path::PathBuf;
use verify::{Compared, Stop, Verified, copier_of, verify};

#[derive(clap::Args)]
pub struct Migrate {
    #[arg(help = "The nats-server, as [nats://|tls://][USER:PASSWORD@|TOKEN@]HOST:PORT")]
    source: String,
    /// The NATS listener of ringbolt, in the same form
    target: String,
    /// Only this stream (KV_NAME for a bucket, OBJ_NAME for an object store); may be repeated
    #[arg(long, value_name = "NAME")]
    stream: Vec<String>,
    /// Give the copies this many replicas, and no placement
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=5))]
    replicas: Option<u8>,
    /// Delete a target stream that differs and copy it again, unless it has newer messages
    #[arg(long)]
    replace: bool,
    /// Accept that consumers deliver messages again if the source exports only their ack floors
    #[arg(long)]
    redeliver: bool,
    /// Compare without copying
    #[arg(long, conflicts_with_all = ["replace", "replicas"])]
    verify_only: bool,
    /// Compare only counts, consumers and the last message of each stream
    #[arg(long)]
    quick: bool,
    /// Credentials file or NKey seed file for the source
    #[arg(long, value_name = "FILE")]
    source_creds: Option<PathBuf>,
}

impl Migrate {
    pub fn run(&self, flags: &clap::ArgMatches, out: Output) -> Result {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(|error| Status::Failed.because(error))?.block_on(async {
            let connect = async |role, url: &str, creds| {
                let url: ServerAddr =
                    url.parse().map_err(|error| Status::Usage.because(error).about(role))?;
                Server::connect(role, &url, login::options(flags, &url, creds)?, out).await
            };
            let source = connect("source", &self.source, self.source_creds.as_deref()).await?;
            let target = connect("target", &self.target, None).await?;
            let [from, to] = [&source, &target].map(|server| server.client.server_info());
            if target.is_nats_server() || from.server_id == to.server_id {
                return Err(
                    Status::Usage.because("the target must be a ringbolt server other than the source")
                );
            }
            self.migrate(&[source, target], out).await
        })
    }

    async fn migrate(&self, servers: &[Server; 2], out: Output) -> Result {
        let names = copiers_first(&self.selected(&servers[0]).await?);
        let (mut done, mut missing, mut failed) = (Vec::new(), Vec::new(), Vec::new());
        let mut report = |name: &str, stop| {
            let failure = match stop {
                Stop::Failed(failure) if failure.status == Status::Timeout => return Err(failure.about(name)),
                Stop::Failed(failure) => failure,
                Stop::Differs(how) => {
                    Status::Failed.because(format!("{how} (stop all clients, then use --replace)"))
                }
            };
            out.failure(&failure.about(name));
            failed.push(name.to_owned());
            Ok(())
        };
        // All outdated copies go first, so that a new mirror never meets an old origin.
        for name in &names {
            match self.keep_or_delete(servers, name, out).await {
                Ok(Some(verified)) => done.push((name, (false, verified))),
                Ok(None) => missing.push(name),
                Err(stop) => report(name, stop)?,
            }
        }
        for (place, &name) in (1..).zip(&missing) {
            out.note(format!("{name}: copying stream {place} of {}", missing.len()));
            match self.copy_and_verify(servers, name, out).await {
                Ok(verified) => done.push((name, (true, verified))),
                Err(stop) => report(name, stop)?,
            }
        }
        let mut rows = Vec::new();
        // A client may have used a stream while the later ones were copied.
        for (name, (copied, Verified { messages, consumers, last, .. })) in done {
            if !self.verify_only {
                drop_sourcing_consumers(&servers[1], name).await?;
            }
            let verified = verify(servers, name, last, out).await;
            match verified.and_then(|verified| self.accept_redeliveries(name, &verified, out)) {
                Ok(redelivered) => rows.push(json!({
                    "stream": name, "compared": messages, "consumers": consumers, "copied": copied,
                    "redelivered": redelivered,
                })),
                Err(stop) => report(name, stop)?,
            }
        }
        failed.extend(self.selected(&servers[0]).await?.into_keys().filter(|name| !names.contains(name)));
        out.table(&["/stream", "/compared", "/consumers", "/copied", "/redelivered"], &rows)?;
        if !failed.is_empty() {
            return Err(Status::Failed.because(format!("not verified: {}", failed.join(", "))));
        }
        out.note(format!("Streams verified: {}", rows.len()));
        Ok(())
    }

    /// Reports the messages that consumers will deliver again, and returns their number if it is accepted.
    fn accept_redeliveries(&self, name: &str, verified: &Verified, out: Output) -> Compared<u64> {
        for redelivery in &verified.redeliveries {
            out.note(format!("{name}: {redelivery}"));
        }
        let total = verified.redeliveries.iter().map(|redelivery| redelivery.messages).sum();
        if total > 0 && !self.redeliver {
            let why = format!(
                "{} will be delivered again, because the source exports only ack floors: accept that with \
                 --redeliver, or let the workers finish on the source before you copy the stream again",
                redelivery::count_text(total)
            );
            return Err(Status::Failed.because(why).into());
        }
        Ok(total)
    }

    /// The first sequence to compare.
    fn start(&self) -> u64 {
        if self.quick { u64::MAX } else { 1 }
    }

    async fn selected(&self, source: &Server) -> Result<BTreeMap<String, Value>> {
        let mut streams = if self.stream.is_empty() { source.streams().await? } else { BTreeMap::new() };
        for name in &self.stream {
            let is_name =
                !name.is_empty() && !name.contains(|c: char| c.is_whitespace() || ".*>".contains(c));
            let info = if is_name { source.info(name).await? } else { Value::Null };
            if info.is_null() {
                return Err(Status::NotFound.because(format!("the source has no stream {name:?}")));
            }
            streams.insert(name.clone(), info);
        }
        if streams.is_empty() {
            return Err(Status::NotFound.because("the source has no streams in this user's account"));
        }
        Ok(streams)
    }

    /// Verifies what an earlier run has copied. Returns `None` if the stream is to be copied.
    async fn keep_or_delete(
        &self,
        servers: &[Server; 2],
        name: &str,
        out: Output,
    ) -> Compared<Option<Verified>> {
        let [_, target] = servers;
        let existing = target.info(name).await?;
        let is_unfinished = !existing["config"]["metadata"]["_ringbolt.restoring"].is_null();
        if !existing.is_null() && !is_unfinished {
            out.note(format!("{name}: verifying the existing copy"));
            match verify(servers, name, self.start(), out).await {
                Err(Stop::Differs(how)) if self.replace => out.note(format!("{name}: {how}")),
                other => return other.map(Some),
            }
            if has_own_messages(servers, name).await? {
                return Err(target
                    .failure("it has messages of its own: delete the stream to discard them")
                    .into());
            }
        } else if self.verify_only {
            return Err(target.failure("the stream is missing or unfinished").into());
        }
        if !existing.is_null() {
            target.api(&format!("STREAM.DELETE.{name}"), json!({})).await?;
        }
        Ok(None)
    }

    async fn copy_and_verify(&self, servers: &[Server; 2], name: &str, out: Output) -> Compared<Verified> {
        let [source, _] = servers;
        let mut info = source.info(name).await?;
        info["positions"] = positions::read(source, name, &info).await?;
        if archive::is_needed(source, &info, source.consumers(name).await?.values()) {
            archive::copy(servers, name, &info, self.replicas, out).await?;
        } else {
            copy::copy(servers, name, info["positions"].take(), self.replicas, out).await?;
        }
        verify(servers, name, self.start(), out).await
    }
}

/// Whether the target's last message cannot have come from the source.
async fn has_own_messages([source, target]: &[Server; 2], name: &str) -> Result<bool> {
    let request = json!({ "last_by_subj": ">" });
    let Some(last) = target.get(name, request).await? else { return Ok(false) };
    let copied_at = target.info(name).await?["created"].as_str().and_then(|text| text.parse().ok());
    Ok(match source.next(name, last.seq).await? {
        Some(original) if original.seq == last.seq => original != last,
        // The source may have used this sequence too, for a message that it has removed since.
        _ if copied_at < Some(last.time) => true,
        Some(later) => later.time < last.time,
        None => number(&source.info(name).await?["state"]["last_seq"]) < last.seq,
    })
}

fn local_origins(info: &Value) -> impl Iterator<Item = &str> {
    let origins =
        info["config"]["sources"].as_array().into_iter().flatten().chain([&info["config"]["mirror"]]);
    origins.filter(|origin| origin["external"].is_null()).filter_map(|origin| origin["name"].as_str())
}

/// Within an account, ringbolt copies without a consumer. That of nats-server would hold messages for ever.
async fn drop_sourcing_consumers(target: &Server, stream: &str) -> Result {
    for (name, consumer) in target.consumers(stream).await? {
        if let Some(copier) = copier_of(&consumer)
            && local_origins(&target.info(copier).await?).any(|origin| origin == stream)
        {
            target.api(&format!("CONSUMER.DELETE.{stream}.{name}"), json!({})).await?;
        }
    }
    Ok(())
}

/// Puts mirrors and sourcing streams before their origins. Then no copy is ahead of its origin, and an
/// interest stream knows them before it drops a message.
fn copiers_first(streams: &BTreeMap<String, Value>) -> Vec<String> {
    let mut copiers = BTreeMap::<&str, Vec<&str>>::new();
    for (name, info) in streams {
        for origin in local_origins(info) {
            copiers.entry(origin).or_default().push(name);
        }
    }
    let (mut ordered, mut stack): (Vec<String>, Vec<&str>) =
        (Vec::new(), streams.keys().rev().map(String::as_str).collect());
    while let Some(name) = stack.pop() {
        match copiers.remove(name) {
            Some(first) => stack.extend([name].into_iter().chain(first)),
            None if ordered.iter().any(|own| own == name) => {}
            None => ordered.push(name.to_owned()),
        }
    }
    ordered
}
