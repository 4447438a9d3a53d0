//! What the leaders of streams report for the metrics, and what that costs a shard.

use super::durable_groups::Site;
use super::streams::leader_of;
use super::world::{SECOND, World, publish};
use ringbolt_server::sim::cluster::Host;
use ringbolt_streams::LagReport;
use serde_json::{Value, json};
use std::collections::BTreeSet;

fn site(nodes: Host) -> Site {
    let mut site = Site::new(World::new(1), nodes, 2);
    site.api("STREAM.CREATE.S", &json!({ "name": "S", "subjects": ["s.*"], "num_replicas": nodes }));
    site
}

fn create(site: &mut Site, name: &str, config: &Value) {
    site.api(&format!("CONSUMER.CREATE.S.{name}"), &json!({ "stream_name": "S", "config": config }));
}

fn consumers(site: &Site, host: Host) -> Vec<LagReport> {
    site.leader_reports(host).into_iter().flat_map(|page| page.consumers).collect()
}

#[test]
fn ten_thousand_consumers_are_reported_in_small_pages() {
    let mut site = site(1);
    site.events_per_check = u32::MAX;
    let request = |number| {
        let body = json!({ "stream_name": "S", "config": { "durable_name": format!("c{number}") } });
        publish(&format!("$JS.API.CONSUMER.CREATE.S.c{number} unread"), "", &body.to_string())
    };
    for first in (0..10_000).step_by(500) {
        site.client(0, "A", &String::from_iter((first..first + 500).map(request)));
        site.run(SECOND);
    }
    site.call((0, "A"), "s.a", "message");
    let pages = site.leader_reports(0);
    assert_eq!(pages.iter().map(|page| page.consumers.len()).max(), Some(512));
    assert_eq!(pages.iter().map(|page| page.streams.len()).sum::<usize>(), 1);
    let all = Vec::from_iter(pages.iter().flat_map(|page| &page.consumers));
    assert!(all.len() == 10_000 && all.iter().all(|consumer| consumer.lag.undelivered == 1));
    assert_eq!(BTreeSet::from_iter(all.iter().map(|consumer| &consumer.names)).len(), 10_000);
}

#[test]
fn an_ephemeral_consumer_is_reported_after_a_minute_and_that_of_a_group_never() {
    let mut site = site(1);
    site.join("");
    create(&mut site, "e", &json!({ "name": "e", "inactive_threshold": 600 * SECOND }));
    site.run(58 * SECOND);
    assert!(consumers(&site, 0).is_empty());
    site.run(2 * SECOND);
    let [consumer] = &consumers(&site, 0)[..] else { panic!("one consumer") };
    assert_eq!(consumer.names, ["A", "S", "e"].map(Into::into));
}

#[test]
fn the_lag_of_an_unread_consumer_outlasts_a_purge_and_the_loss_of_its_leader() {
    let mut site = site(3);
    create(&mut site, "c", &json!({ "durable_name": "c", "filter_subject": "s.a" }));
    for subject in ["s.b", "s.a", "s.a", "s.a"] {
        site.call((0, "A"), subject, "message");
        site.run(10 * SECOND);
    }
    let lag = |site: &Site| {
        let all = (0..3).filter(|&host| site.is_running(host)).flat_map(|host| consumers(site, host));
        Vec::from_iter(all.map(|LagReport { lag, .. }| (lag.undelivered, lag.oldest_nanos / (10 * SECOND))))
    };
    assert_eq!(lag(&site), [(3, 3)]);
    site.api("STREAM.PURGE.S", &json!({ "seq": 3 }));
    assert_eq!(lag(&site), [(2, 2)]);
    let leader = leader_of(&site.info((0, "A"), "S"));
    site.kill(leader);
    site.run(10 * SECOND);
    assert_eq!(lag(&site), [(2, 3)]);
}
