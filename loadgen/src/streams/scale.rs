//! `ringbolt-loadgen streams-scale`: what many keys, many consumers and many deletes cost.

use super::bound::Bound;
use super::site::{Site, timed, usage};
use crate::client::{Client, Endpoint, Waiting};
use crate::compare::median;
use crate::launcher::ServerProcess;
use crate::output::summary;
use crate::parse::parse_count;
use crate::words::{say, verdict};
use ringbolt_driver::streams::{Get, Getter, Keys, Publisher, Store, fill, read_back};
use serde_json::json;
use std::process::ExitCode;
use std::time::Instant;

const FEW_KEYS: u64 = 1000;
const CONSUMERS_A_STREAM: u32 = 10;
/// One message in so many stays, so that the deletes are many runs and not one.
const KEPT_EVERY: u64 = 100;
const INFO_REQUESTS: usize = 21;

#[derive(clap::Args, Debug)]
pub struct Plan {
    /// Keys in the large bucket; 0 skips this measurement
    #[arg(long, value_name = "N", default_value = "1M", value_parser = parse_count)]
    pub keys: u64,
    /// Idle streams, with ten consumers each; 0 skips this measurement
    #[arg(long, value_name = "N", default_value_t = 1000)]
    pub streams: u16,
    /// Messages to delete from the middle of a stream; 0 skips this measurement
    #[arg(long, value_name = "N", default_value = "10M", value_parser = parse_count)]
    pub deletes: u64,
}

/// Says its figures, and returns whether all met their targets.
type Part = fn(&Plan, &Site, &mut ServerProcess) -> Result<bool, String>;

pub fn run(plan: &Plan, site: &Site) -> Result<ExitCode, String> {
    site.server.say_sync_time()?;
    let parts: [(u64, Part); 3] = [(plan.keys, keys), (plan.streams.into(), idle), (plan.deletes, deletes)];
    let mut met = true;
    for (_, part) in parts.into_iter().filter(|(count, _)| *count > 0) {
        let outcome = part(plan, site, &mut site.start(Vec::new())?);
        crate::interrupts::check()?;
        met &= outcome.inspect_err(|fault| say(format_args!("  FAIL: {fault}\n"))).unwrap_or(false);
    }
    Ok(verdict(met))
}

fn keys(plan: &Plan, site: &Site, server: &mut ServerProcess) -> Result<bool, String> {
    say(format_args!("{} keys with values of {} bytes\n", plan.keys, site.payload_bytes));
    let few = Store::new(0, Keys::Cycle(FEW_KEYS), site.payload_bytes);
    let many = Store::new(1, Keys::Cycle(plan.keys), site.payload_bytes);
    let (few_p50, few_bytes) = fill_and_get(site, server, &few, FEW_KEYS)?;
    let (many_p50, many_bytes) = fill_and_get(site, server, &many, plan.keys)?;
    let a_key = |bytes: u64| bytes.saturating_sub(few_bytes) as f64 / plan.keys as f64;
    let mut met = at_most("get p50, relative to 1 000 keys", many_p50 / few_p50, 1.5);
    met &= at_most("resident bytes per key", a_key(many_bytes), 130.0);
    met &= at_most("start after a clean stop, s", site.restart(server, false, &many, plan.keys)?, 1.0);
    say(format_args!(
        "  resident bytes per key after the restart: {:.2}\n",
        a_key(usage(server.pid())?.resident_bytes)
    ));
    // Every key anew, so that the crash leaves something to recover.
    let mut publisher = Publisher::new([(&many, plan.keys)], FEW_KEYS, 1);
    publisher.last = 2 * plan.keys;
    site.drive(server, |client| client.finish(&mut publisher))?;
    met &= at_most("start after kill -9, s", site.restart(server, true, &many, publisher.last)?, 3.0);
    site.drive(server, |client| read_back(client, &many, plan.keys + 1..=publisher.last))?;
    Ok(met)
}

/// The median time of a get, and the server's resident bytes afterwards.
fn fill_and_get(site: &Site, server: &ServerProcess, store: &Store, keys: u64) -> Result<(f64, u64), String> {
    let (_, latency) = site.drive(server, |client| {
        store.create(client)?;
        fill(client, store, keys)?;
        let mut getter = Getter::new(store, Get::Key, keys, 1, 1);
        client.run(&mut getter, site.duration)?;
        timed(client, |client| client.run(&mut getter, site.duration))
    })?;
    say(format_args!("  get among {keys} keys: {}\n", summary(&latency)));
    Ok((latency.value_at_quantile(0.5) as f64, usage(server.pid())?.resident_bytes))
}

fn idle(plan: &Plan, site: &Site, server: &mut ServerProcess) -> Result<bool, String> {
    say(format_args!("{} streams with {CONSUMERS_A_STREAM} consumers each\n", plan.streams));
    let mut client = Client::connect(&Endpoint::from(&*server))?;
    for store in (0..plan.streams).map(|place| Store::new(place, Keys::None, site.payload_bytes)) {
        store.create(&mut client)?;
        fill(&mut client, &store, 1)?;
        for name in (0..CONSUMERS_A_STREAM).map(|number| format!("idle{number}")) {
            store.create_consumer(
                &mut client,
                &name,
                &json!({ "durable_name": name, "ack_policy": "explicit" }),
            )?;
        }
    }
    std::thread::sleep(site.duration);
    let (before, began) = (usage(server.pid())?, Instant::now());
    std::thread::sleep(site.duration);
    let cores = usage(server.pid())?.since(&before).cpu_seconds / began.elapsed().as_secs_f64();
    Ok(at_most("idle, % of a core", 100.0 * cores, 1.0))
}

fn deletes(plan: &Plan, site: &Site, server: &mut ServerProcess) -> Result<bool, String> {
    let store = Store::new(0, Keys::Sparse(KEPT_EVERY), site.payload_bytes);
    let last = plan.deletes.div_ceil(KEPT_EVERY - 1) * KEPT_EVERY + 2;
    say(format_args!("{} interior deletes between {} messages\n", last - store.kept(last), store.kept(last)));
    let millis: Vec<f64> = site.drive(server, |client| {
        store.create(client)?;
        fill(client, &store, last)?;
        let info = |_| {
            let began = Instant::now();
            client.aside(Waiting::Yielding, |client| store.expect_last(client, last)).0?;
            Ok(1e3 * began.elapsed().as_secs_f64())
        };
        (0..INFO_REQUESTS).map(info).collect()
    })?;
    say(format_args!("  the first stream info, ms: {:.2}\n", millis[0]));
    Ok(at_most("stream info, median, ms", median(&millis).expect("it was asked"), 5.0))
}

fn at_most(what: &str, figure: f64, most: f64) -> bool {
    say(format_args!("  {what}: {}\n", Bound::AtMost(most).verdict(figure)));
    Bound::AtMost(most).holds(figure)
}
