//! `ringbolt migrate`: copies streams from nats-server and verifies them.
//!
//! It only reads from the source, and keeps no state of its own. The target remembers how far each copy has
//! got, so any run continues any earlier one, also from another host. A run first decides on all streams,
//! then fills the copies while they are closed, and only then opens them: an open mirror or sourcing stream
//! would copy from its origin by itself.
//!
//! Nothing on the target shows whether clients have read, trimmed or deleted an open copy. So once a copy is
//! open, a run changes or creates only the streams that its user names.

mod archive;
mod existing;
mod login;
mod positions;
mod progress;
mod redelivery;
mod salvage;
mod server;
mod staged;
mod transfer;
mod verify;

use crate::failure::{Failure, Result, Status};
use crate::output::Output;
use async_nats::ServerAddr;
use existing::{Mark, check_unused, discard, has_open_copy, is_staged, is_unfinished};
use serde_json::{Value, json};
use server::{Server, number};
use staged::{Counts, Staged};
use std::collections::BTreeMap;
use transfer::{Transfer, restore_request};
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
    /// Copy what has changed while the source is in use, and keep the copies closed for a later run
    #[arg(long, conflicts_with_all = ["redeliver", "verify_only"])]
    catch_up: bool,
    /// Copy the other way: SOURCE is ringbolt, and TARGET is nats-server 2.15 or later
    #[arg(long, conflicts_with_all = ["catch_up", "replace"])]
    back: bool,
    /// Open the closed copies as they are, because the source is gone for good
    #[arg(long, conflicts_with_all = [
        "catch_up", "back", "replicas", "replace", "redeliver", "verify_only", "quick",
    ])]
    source_lost: bool,
    /// Give the copies this many replicas, and no placement
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=5))]
    replicas: Option<u8>,
    /// Delete a copy that cannot catch up and copy it again, unless clients have used it
    #[arg(long)]
    replace: bool,
    /// Accept that consumers deliver messages again if the source exports only their ack floors
    #[arg(long)]
    redeliver: bool,
    /// Compare everything without copying
    #[arg(long, conflicts_with_all = ["replace", "replicas"])]
    verify_only: bool,
    /// Compare only counts, consumers and the last message of each stream
    #[arg(long)]
    quick: bool,
    #[command(flatten)]
    source_login: login::Own,
}

/// What a run does with a stream.
enum Plan<'a> {
    /// The copy is open. Its messages were compared up to `verified`.
    Open {
        counts: Counts,
        verified: u64,
        is_new: bool,
    },
    Fill(Box<Staged<'a>>),
}

/// A stream's row in the output, if it has got that far, and its failure.
type Outcome<'a> = (&'a str, Option<Value>, Compared);

impl Migrate {
    pub fn run(&self, flags: &clap::ArgMatches, out: Output) -> Result {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(|error| Status::Failed.because(error))?.block_on(async {
            let connect = async |role, [url, other]: [&str; 2], own: &login::Own| {
                let may_be_plain = url.starts_with("nats://") && other.starts_with("tls://");
                let url: ServerAddr =
                    url.parse().map_err(|error| Status::Usage.because(error).about(role))?;
                Server::connect(role, &url, login::options(flags, &url, own, may_be_plain)?, out).await
            };
            let source = connect("source", [&self.source, &self.target], &self.source_login).await?;
            let own = login::Own::default();
            let target = connect("target", [&self.target, &self.source], &own);
            if self.source_lost {
                return salvage::open_copies(source, &target.await??, &self.stream, out).await;
            }
            let (source, target) = (source?, target.await??);
            let [from, to] = [&source, &target].map(|server| server.client.server_info());
            if self.back {
                let is_recent = target.client.is_server_compatible(2, 15, 0);
                if source.is_nats_server() || !target.is_nats_server() || !is_recent {
                    return Err(
                        Status::Usage.because("--back copies from ringbolt to nats-server 2.15 or later")
                    );
                }
            } else if target.is_nats_server() || from.server_id == to.server_id {
                let why = "the target must be a ringbolt server other than the source, except with --back";
                return Err(Status::Usage.because(why));
            }
            // Only a snapshot has all that ringbolt keeps for tasks and tenants.
            if self.catch_up && !source.is_nats_server() {
                return Err(Status::Usage.because("--catch-up needs a nats-server as the source"));
            }
            self.migrate(&[source, target], out).await
        })
    }

    async fn migrate(&self, servers: &[Server; 2], out: Output) -> Result {
        let names = copiers_first(&self.selected(&servers[0]).await?);
        let is_switched = self.stream.is_empty() && has_open_copy(&servers[1], &names).await?;
        let mut failed = self.drop_abandoned(servers, &names, out).await?;
        let all = names.iter().map(String::as_str).collect();
        let mut outcomes = self.pass(servers, all, is_switched, out).await?;
        let mut again = Vec::new();
        for (name, _, outcome) in &mut outcomes {
            if let (Err(Stop::Differs(how)), true) = (&*outcome, self.replace && !is_switched) {
                out.note(format!("{name}: {how}"));
                match discard(servers, name).await {
                    Ok(()) => again.push(*name),
                    Err(failure) => *outcome = Err(failure.into()),
                }
            }
        }
        outcomes.retain(|(name, ..)| !again.contains(name));
        outcomes.extend(self.pass(servers, again, false, out).await?);
        let mut rows = Vec::new();
        for (name, row, outcome) in outcomes {
            rows.extend(row);
            let failure = match outcome {
                Ok(()) => continue,
                Err(Stop::Failed(failure)) => failure,
                Err(Stop::Differs(how)) if self.back => Status::Failed
                    .because(format!("{how} (if no client has used it, delete the target's stream)")),
                Err(Stop::Differs(how)) => Status::Failed.because(format!(
                    "{how} (stop all clients and run again with --stream; if it stays, add --replace)"
                )),
            };
            out.failure(&failure.about(name));
            failed.push(name.to_owned());
        }
        let (columns, missed, summary) = if self.catch_up {
            let behind = redelivery::count_text(rows.iter().map(|row| number(&row["behind"])).sum());
            let summary = format!("Behind by {behind}. A run without --catch-up opens the streams.");
            (&["/behind"][..], "not caught up", summary)
        } else {
            failed.extend(self.selected(&servers[0]).await?.into_keys().filter(|name| !names.contains(name)));
            let summary = format!("Streams verified: {}", rows.len());
            (&["/consumers", "/copied", "/redelivered"][..], "not verified", summary)
        };
        out.table(&[&["/stream", "/moved", "/bytes", "/compared"], columns].concat(), &rows)?;
        if !failed.is_empty() {
            return Err(Status::Failed.because(format!("{missed}: {}", failed.join(", "))));
        }
        out.note(summary);
        Ok(())
    }

    /// Takes these streams through each stage together. Only a timeout ends it early.
    async fn pass<'a>(
        &self,
        servers: &'a [Server; 2],
        names: Vec<&'a str>,
        is_switched: bool,
        out: Output,
    ) -> Result<Vec<Outcome<'a>>> {
        let mut plans = Vec::new();
        for &name in &names {
            plans.push(unless_timed_out(name, self.plan(servers, name, is_switched, out).await)?);
        }
        for (place, (name, plan)) in (1..).zip(names.iter().zip(&mut plans)) {
            let Ok(Plan::Fill(copy)) = plan else { continue };
            out.note(format!("{name}: copying stream {place} of {}", names.len()));
            if let Err(stop) = unless_timed_out(name, copy.update(!self.catch_up, !self.quick).await)? {
                *plan = Err(stop);
            }
        }
        for (name, plan) in names.iter().zip(&mut plans).filter(|_| !self.catch_up) {
            let Ok(Plan::Fill(copy)) = plan else { continue };
            if let Err(stop) = unless_timed_out(name, copy.finish().await.map_err(Stop::from))? {
                *plan = Err(stop);
            }
        }
        let mut outcomes = Vec::new();
        for (name, plan) in names.into_iter().zip(plans) {
            let (row, outcome) = match async { self.conclude(servers, name, plan?, out).await }.await {
                Ok((row, outcome)) => (Some(row), outcome),
                Err(stop) => (None, Err(stop)),
            };
            outcomes.push((name, row, unless_timed_out(name, outcome)?));
        }
        Ok(outcomes)
    }

    /// Verifies, closes or deletes what an earlier run has copied. With `is_switched`, it leaves open and
    /// missing copies alone.
    async fn plan<'a>(
        &self,
        servers: &'a [Server; 2],
        name: &'a str,
        is_switched: bool,
        out: Output,
    ) -> Compared<Plan<'a>> {
        let [source, target] = servers;
        let (stream, copy) = tokio::try_join!(source.info(name), target.info(name))?;
        if stream.is_null() {
            return Err(source.failure("the stream was deleted").into());
        }
        let staged = |copy| Box::new(Staged::new(servers, name, [stream.clone(), copy], self.replicas, out));
        let is_finished = !copy.is_null() && !is_unfinished(&copy);
        let mark = Mark::of(&copy).filter(|_| source.is_nats_server());
        let mut obstacle = None;
        if is_finished {
            out.note(format!("{name}: verifying the existing copy"));
            let verified = mark.filter(|_| !self.verify_only).map_or(0, |mark| mark.verified);
            match verify(servers, name, self.start(verified), out).await {
                Err(Stop::Differs(how)) if !self.verify_only && !self.back => {
                    if is_switched {
                        let why = "clients may have used it: if none has, name it with --stream";
                        return Err(Status::Failed
                            .because(format!("{how}. The copy is open, and {why}"))
                            .into());
                    }
                    obstacle = Some(how);
                }
                other => {
                    let Verified { messages, last, .. } = other?;
                    let counts = Counts { compared: messages, ..Counts::default() };
                    return Ok(Plan::Open { counts, verified: last, is_new: false });
                }
            }
        } else if self.verify_only {
            let behind = redelivery::count_text(behind(&stream, &copy));
            return Err(target
                .failure(format!("the stream is missing or unfinished, {behind} behind"))
                .into());
        } else if is_switched && copy.is_null() {
            let why =
                "other copies are open, so clients may have deleted it: to copy it, name it with --stream";
            return Err(Status::Failed.because(why).into());
        } else if self.back {
            out.note(format!("{name}: copying"));
            let request = |stream: &Value| restore_request(stream, self.replicas);
            let state = Transfer::of_snapshot(servers, name, request, out).await?;
            return Ok(Plan::Open { counts: Counts::of(&state), verified: 0, is_new: true });
        }
        if let Some(mark) = mark {
            let checked = async {
                mark.check_history(servers, name, [&stream, &copy]).await?;
                if is_finished { check_unused(servers, name, [&stream, &copy]).await } else { Ok(()) }
            };
            match checked.await {
                // Clients may have moved to it, and this run would leave it closed.
                Ok(()) if is_finished && self.catch_up => {
                    let why = "the copy is open, and only a run without --catch-up continues it";
                    return Err(target.failure(why).into());
                }
                Ok(()) => {
                    let staged = staged(copy);
                    staged.close(is_finished).await?;
                    return Ok(Plan::Fill(staged));
                }
                Err(Stop::Differs(how)) => obstacle = Some(how),
                Err(stop) => return Err(stop),
            }
        } else if is_staged(&copy) && !Mark::of(&copy).is_some_and(|mark| mark.is_of(&stream)) {
            obstacle = Some("the unfinished copy is not one of this stream".to_owned());
        }
        match obstacle {
            Some(how) if self.replace => out.note(format!("{name}: {how}")),
            Some(how) => {
                let why =
                    format!("{how}, and the copy cannot catch up: --replace deletes it and starts over");
                return Err(Status::Failed.because(why).into());
            }
            None => {}
        }
        if !copy.is_null() {
            discard(servers, name).await?;
        }
        Ok(Plan::Fill(staged(Value::Null)))
    }

    /// Measures how far a copy is behind, or verifies it: a client may have used the stream meanwhile.
    /// Returns its row, and whether its redeliveries are accepted.
    async fn conclude(
        &self,
        servers: &[Server; 2],
        name: &str,
        plan: Plan<'_>,
        out: Output,
    ) -> Compared<(Value, Compared)> {
        let [source, target] = servers;
        let (Counts { moved, bytes, compared }, verified, copied) = match plan {
            Plan::Open { counts, verified, is_new } => (counts, verified, is_new),
            Plan::Fill(copy) => (copy.counts(), copy.verified(), true),
        };
        let mut row =
            json!({ "stream": name, "moved": moved, "bytes": bytes, "compared": compared, "copied": copied });
        if self.catch_up {
            row["behind"] = behind(&source.info(name).await?, &target.info(name).await?).into();
            return Ok((row, Ok(())));
        }
        if !self.verify_only && !self.back {
            drop_sourcing_consumers(target, name).await?;
        }
        let verified = verify(servers, name, self.start(verified), out).await?;
        row["compared"] = compared.max(verified.messages).into();
        row["consumers"] = verified.consumers.into();
        for redelivery in &verified.redeliveries {
            out.note(format!("{name}: {redelivery}"));
        }
        let total: u64 = verified.redeliveries.iter().map(|redelivery| redelivery.messages).sum();
        row["redelivered"] = total.into();
        Ok((row, self.accept_redeliveries(source, name, total).await))
    }

    /// Fails if consumers will deliver messages again without the user's consent.
    async fn accept_redeliveries(&self, source: &Server, name: &str, total: u64) -> Compared {
        if total == 0 || self.redeliver {
            return Ok(());
        }
        let (stream, consumers) = tokio::try_join!(source.info(name), source.consumers(name))?;
        let why = format!(
            "{} will be delivered again, because the source exports only ack floors: accept that with \
             --redeliver, or let the workers finish on the source",
            redelivery::count_text(total)
        );
        // A new copy would get the exact acks from a snapshot.
        if !redelivery::loses_acks(source, &stream, consumers.values()) {
            return Err(Stop::Differs(why));
        }
        Err(Status::Failed.because(format!("{why} and run again with --stream")).into())
    }

    /// The first sequence to compare, if all up to `verified` have been.
    fn start(&self, verified: u64) -> Option<u64> {
        (!self.quick).then_some(verified + 1)
    }

    /// Deals with the unfinished copies of streams that the source has deleted. Returns those that stay. They
    /// might be from another source, so only `--replace` deletes them.
    async fn drop_abandoned(
        &self,
        servers: &[Server; 2],
        names: &[String],
        out: Output,
    ) -> Result<Vec<String>> {
        let copies = if self.stream.is_empty() { servers[1].stream_names().await? } else { Vec::new() };
        let mut kept = Vec::new();
        for name in copies.into_iter().filter(|name| !names.contains(name)) {
            let copy = servers[1].info(&name).await.map_err(|failure| failure.about(&name))?;
            if !is_unfinished(&copy) || Mark::of(&copy).is_none() {
                continue;
            }
            let why = "the source no longer has this stream";
            if self.replace {
                out.note(format!("{name}: {why}"));
                discard(servers, &name).await?;
            } else {
                out.failure(&Status::Failed.because(format!("{name}: {why}: --replace deletes the copy")));
                kept.push(name);
            }
        }
        Ok(kept)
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
}

/// After a timeout, the other streams would only time out too.
fn unless_timed_out<T>(name: &str, result: Compared<T>) -> Result<Compared<T>> {
    match result {
        Err(Stop::Failed(failure @ Failure { status: Status::Timeout, .. })) => Err(failure.about(name)),
        other => Ok(other),
    }
}

/// The sequences that a stream has assigned since it was copied.
fn behind(stream: &Value, copy: &Value) -> u64 {
    let (stream, copy) = (&stream["state"], &copy["state"]);
    let reached = number(&copy["last_seq"]).max(number(&stream["first_seq"]).saturating_sub(1));
    number(&stream["last_seq"]).saturating_sub(reached)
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
