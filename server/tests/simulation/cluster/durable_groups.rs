//! Durable groups on whole servers: members, retries, options and results. Each test runs on one server with
//! many shards and on a cluster, and its clients land anywhere.

use super::world::{MILLISECOND, Message, SECOND, World, accounts, denying, member, publish};
use ringbolt_server::sim::cluster::{DiskFault, Host, Socket};
use ringbolt_shard::auth::{Credential, Permissions, Secret, User};
use ringbolt_shard::cluster::LinkSettings;
use ringbolt_shard::metrics::Counter;
use ringbolt_streams::AccountLimits;
use serde_json::{Value, json};
use std::ops::{Deref, DerefMut};

/// Servers with streams. The user `A` may do anything, and `worker` may publish nothing.
pub struct Site {
    world: World,
    pub nodes: Host,
}

impl Deref for Site {
    type Target = World;

    fn deref(&self) -> &World {
        &self.world
    }
}

impl DerefMut for Site {
    fn deref_mut(&mut self) -> &mut World {
        &mut self.world
    }
}

impl Site {
    pub fn new(mut world: World, nodes: Host, shards_max: usize) -> Site {
        world.access = accounts(&["A"]);
        let permissions = Some(Permissions { publish: denying(">"), ..Permissions::default() });
        let worker = User::new("worker", Credential::Password(Secret::new("p")), 1);
        world.access.add_user(User { permissions, ..worker });
        (0..2).for_each(|account| world.access.allow_streams(account, Some(AccountLimits::NONE)));
        world.events_per_check = 256;
        world.shards_max = shards_max;
        if nodes == 1 {
            world.shards_min = shards_max;
        }
        let mut site = Site { world, nodes };
        (0..nodes).for_each(|host| site.start_node(host));
        site.await_cluster();
        site
    }

    pub fn each() -> impl Iterator<Item = Site> {
        World::each(2).map(|world| match world.seed % 2 {
            0 => Site::new(world, 1, 16),
            _ => Site::new(world, 3, 3),
        })
    }

    pub fn start_node(&mut self, host: Host) {
        let seeds = Vec::from_iter(0..self.nodes);
        let settings = if self.nodes == 1 { LinkSettings::default() } else { member(host, "c", &seeds) };
        self.disks.entry(host).or_default();
        self.start(host, &settings);
    }

    pub fn await_cluster(&mut self) {
        let nodes = self.nodes;
        let counters = [Counter::ClusterMetadataCurrent, Counter::ClusterNodes, Counter::ClusterNodesDown];
        let is_up =
            |world: &mut World, host| counters.map(|own| world.count(host, own)) == [1, u64::from(nodes), 0];
        self.until("all nodes", |world| nodes == 1 || (0..nodes).all(|host| is_up(world, host)));
        self.run(SECOND);
    }

    pub fn replicas(&self) -> usize {
        (self.nodes as usize).min(3)
    }

    pub fn anywhere(&mut self, user: &str, text: &str) -> Socket {
        let nodes = self.nodes as usize;
        let host = self.below(nodes) as Host;
        let client = self.client(host, user, text);
        self.run(300 * MILLISECOND);
        client
    }

    pub fn subscription(&self, options: &str) -> String {
        format!("SUB jobs.* w;ack;durable;replicas={};{options} 1\r\n", self.replicas())
    }

    pub fn join(&mut self, options: &str) -> Socket {
        let text = self.subscription(options);
        let observer = self.anywhere("A", "SUB joined 1\r\n");
        let member = self.anywhere("A", &(text + &publish("joined", "", "")));
        self.exactly(1, observer);
        self.close(observer);
        self.run(100 * MILLISECOND);
        member
    }

    pub fn api(&mut self, call: &str, body: &Value) -> Value {
        self.call((0, "A"), &format!("$JS.API.{call}"), &body.to_string())
    }

    pub fn create_results(&mut self, mut config: Value) {
        config["name"] = json!("R");
        config["subjects"] = json!(["results.*"]);
        config["num_replicas"] = json!(self.replicas());
        self.api("STREAM.CREATE.R", &config);
    }

    pub fn stored(&mut self, stream: &str) -> u64 {
        self.info((0, "A"), stream)["state"]["messages"].as_u64().expect("a count")
    }

    /// Reads all messages of a stream through a new consumer.
    pub fn contents(&mut self, stream: &str) -> Vec<Message> {
        let count = self.stored(stream) as usize;
        let reader = self.client(0, "A", "SUB contents 1\r\n");
        let request = json!({ "stream_name": stream, "config": { "deliver_subject": "contents" } });
        self.api(&format!("CONSUMER.CREATE.{stream}"), &request);
        self.exactly(count, reader)
    }

    fn submit(&mut self, header: &str, body: &str) {
        self.anywhere("A", &publish("jobs.a", header, body));
    }

    #[track_caller]
    fn one(&mut self, client: Socket) -> Message {
        self.exactly(1, client).remove(0)
    }

    fn answer(&mut self, member: Socket, job: &Message, words: &str) {
        self.say(member, &publish(&job.reply, "", words));
    }

    /// Waits until one of the members has a job, and returns its place.
    fn next_of(&mut self, members: &[Socket]) -> (usize, Message) {
        let mut found = None;
        self.until("a job", |world| {
            found = members
                .iter()
                .enumerate()
                .find_map(|(place, &own)| Some((place, world.messages(own).pop()?)));
            found.is_some()
        });
        found.expect("it has come")
    }
}

fn failure(message: &Message) -> [Option<&str>; 4] {
    ["Reason", "Class", "Deliveries", "Error"].map(|name| message.header(&format!("Ringbolt-{name}")))
}

#[test]
fn each_member_gets_its_prefetch_and_a_free_one_gets_the_most_urgent_job() {
    for mut site in Site::each() {
        let members = [(); 4].map(|()| site.join("prefetch=1;wait=10m"));
        let second = site.subscription("prefetch=1;wait=10m").replace(" 1\r\n", " 2\r\n");
        site.say(members[0], &second);
        site.anywhere("A", &publish("jobs.a", "", "normal").repeat(6));
        let jobs = members.map(|member| site.one(member));
        site.submit("Ringbolt-Priority: critical", "urgent");
        site.answer(members[2], &jobs[2], "+ACK");
        assert_eq!(site.one(members[2]).body, "urgent");
        let late = site.join("prefetch=1;wait=10m");
        assert_eq!(site.one(late).body, "normal");
        site.run(3 * SECOND);
        assert!(members.iter().all(|&member| site.messages(member).is_empty()));
    }
}

#[test]
fn a_member_that_asks_for_another_order_than_its_group_has_is_refused() {
    for (mut site, first) in Site::each().zip(["max=5", "ordered=header:Key"].into_iter().cycle()) {
        site.join(first);
        for options in ["ordered=subject", "ordered=subject;declare"] {
            let member = site.anywhere("A", &site.subscription(options));
            site.run(SECOND);
            assert!(site.text(member).contains(", not ordered=subject: "), "{options}");
        }
        for options in ["ordered=subject;update", "ordered=subject"] {
            let member = site.join(options);
            assert!(!site.text(member).contains("-ERR"), "{options}");
        }
    }
}

#[test]
fn a_declared_group_stores_jobs_and_members_may_have_their_own_slots() {
    for mut site in Site::each() {
        let creator = site.join("prefetch=1;wait=10m;declare");
        site.join("declare");
        site.anywhere("A", &publish("jobs.a", "", "job").repeat(9));
        assert_eq!(site.stored("GROUP_w"), 9);
        let [plain, large] = ["", ";slots=3"].map(|own| site.join(&format!("prefetch=1;wait=10m{own}")));
        site.one(plain);
        site.exactly(3, large);
        let second = site.subscription("prefetch=1;wait=10m;slots=2").replace(" 1\r\n", " 2\r\n");
        site.say(large, &second);
        site.exactly(2, large);
        site.run(3 * SECOND);
        assert!([creator, plain, large].iter().all(|&client| site.messages(client).is_empty()));
        assert_eq!(site.logged("asks for other options"), 0);
    }
}

#[test]
fn only_the_current_delivery_of_a_key_has_its_progress_confirmed() {
    for mut site in Site::each() {
        let member = site.join("ordered=subject;wait=3s");
        let confirmations = site.anywhere("A", "SUB confirmed 1\r\n");
        site.submit("", "job");
        let deliveries = [site.one(member), site.next_of(&[member]).1];
        for (job, expected) in deliveries.iter().zip([0, 1]) {
            site.say(member, &format!("PUB {} confirmed 4\r\n+WPI\r\n", job.reply));
            site.run(500 * MILLISECOND);
            assert_eq!(site.messages(confirmations).len(), expected);
        }
    }
}

#[test]
fn inflight_still_limits_the_whole_group() {
    for mut site in Site::each() {
        let members = [(); 3].map(|()| site.join("inflight=2"));
        site.anywhere("A", &publish("jobs.a", "", "job").repeat(5));
        let counts = members.map(|member| site.messages(member).len());
        assert!(counts.iter().sum::<usize>() == 2 && !counts.contains(&2), "{counts:?}");
    }
}

#[test]
fn the_adaptive_balance_prefers_the_fast_member() {
    for mut site in Site::each() {
        let members = [(); 2].map(|()| site.join("balance=adaptive"));
        let publisher = site.anywhere("A", "");
        let mut counts = [0; 2];
        for _ in 0..10 {
            site.say(publisher, &publish("jobs.a", "", "job"));
            let (place, job) = site.next_of(&members);
            site.run([500, 1][place] * MILLISECOND);
            site.answer(members[place], &job, "+ACK");
            site.run(20 * MILLISECOND);
            counts[place] += 1;
        }
        assert_eq!(counts, [1, 9]);
    }
}

#[test]
fn a_closed_members_job_returns_at_once_and_its_completed_job_does_not() {
    for mut site in Site::each() {
        let first = site.join("wait=10m");
        site.anywhere("A", &(publish("jobs.a", "", "done") + &publish("jobs.a", "", "left")));
        let jobs = site.exactly(2, first);
        assert_eq!(jobs[1].header("Ringbolt-Deliveries"), None);
        let second = site.join("wait=10m");
        site.answer(first, &jobs[0], "+ACK");
        site.close(first);
        site.run(50 * MILLISECOND);
        let again = site.messages(second);
        assert_eq!(Vec::from_iter(again.iter().map(|job| &job.body)), ["left"]);
        assert_eq!(again[0].header("Ringbolt-Deliveries"), Some("2"));
    }
}

#[test]
fn the_job_of_a_member_on_a_dead_node_returns_within_seconds() {
    for (victim, order) in (0..3).flat_map(|victim| [(victim, ""), (victim, ";ordered=header:Key")]) {
        let mut site = Site::new(World::new(1), 3, 2);
        let text = site.subscription(&format!("prefetch=1;wait=10m{order}"));
        let first = site.client(victim, "A", &text);
        site.run(2 * SECOND);
        site.submit("", "lost");
        site.one(first);
        let second = site.client((victim + 1) % 3, "A", &text);
        site.run(SECOND);
        site.kill(victim);
        assert!(site.until("the job", |world| !world.messages(second).is_empty()) < 10 * SECOND);
    }
}

#[test]
fn a_member_keeps_a_keyed_job_that_arrives_after_a_cut() {
    for is_redelivery in [false, true] {
        let mut site = Site::new(World::new(1), 3, 1);
        let options = "prefetch=1;wait=20s;ordered=subject";
        let creator = site.join(options);
        site.close(creator);
        let name = site.info((0, "A"), "GROUP_w")["cluster"]["leader"].take();
        let leader = (0..3).find(|host| name == format!("n{host}")).expect("a leader");
        let victim = (leader + 1) % 3;
        let text = site.subscription(options);
        let member = site.client(victim, "A", &text);
        site.run(2 * SECOND);
        if is_redelivery {
            site.submit("", "late");
            // The job times out just after the cut, while the node still counts as reachable.
            site.run(19_600 * MILLISECOND);
            assert_eq!(site.messages(member).len(), 1);
        }
        for host in 0..3 {
            site.cut(host, victim);
            site.cut(victim, host);
        }
        if !is_redelivery {
            site.client(leader, "A", &publish("jobs.a", "", "late"));
        }
        // The leader gives the member up, but the connection that carries the job stays open.
        site.run(6 * SECOND);
        site.heal();
        assert_eq!(site.one(member).body, "late");
        let other = site.join(options);
        site.run(10 * SECOND);
        let repeated = [member, other].map(|socket| site.messages(socket).len());
        assert_eq!(repeated, [0, 0], "redelivery: {is_redelivery}");
        site.close(member);
        assert_eq!(site.one(other).body, "late");
    }
}

#[test]
fn a_new_leader_knows_what_the_members_hold() {
    let mut site = Site::new(World::new(1), 3, 3);
    let members = [(); 2].map(|()| site.join("prefetch=1;wait=10m"));
    site.anywhere("A", &(0..3).map(|job| publish("jobs.a", "", &job.to_string())).collect::<String>());
    let jobs = members.map(|member| site.one(member));
    site.api("STREAM.LEADER.STEPDOWN.GROUP_w", &json!({}));
    site.run(8 * SECOND);
    assert!(members.iter().all(|&member| site.messages(member).is_empty()));
    site.close(members[0]);
    site.run(50 * MILLISECOND);
    site.answer(members[1], &jobs[1], "+ACK");
    assert_eq!(site.one(members[1]).body, jobs[0].body);
}

#[test]
fn an_unsubscribed_member_keeps_its_job_and_may_return_the_result() {
    for mut site in Site::each() {
        let creator = site.join("wait=10m");
        site.close(creator);
        let text = site.subscription("wait=10m");
        let (worker, caller) = (site.anywhere("worker", &text), site.anywhere("A", "SUB out 1\r\n"));
        site.submit("Ringbolt-Result: out", "job");
        let job = site.one(worker);
        site.say(worker, "UNSUB 1\r\n");
        let other = site.join("wait=10m");
        site.run(12 * SECOND);
        site.answer(worker, &job, "done");
        assert_eq!(site.one(caller).body, "done");
        assert!(site.messages(other).is_empty() && site.stored("GROUP_w") == 0);
    }
}

#[test]
fn failures_back_off_open_the_breaker_and_explain_the_dead_letter() {
    for mut site in Site::each() {
        let member = site.join("max=4;backoff=2s..2s;wait=5s");
        let events = site.anywhere("A", "SUB $EVENTS.breaker.* 1\r\n");
        let letters = site.anywhere("A", "SUB $DLQ.> 1\r\n");
        site.submit("", "job");
        let (mut job, mut waited) = (site.one(member), 0);
        for _ in 0..3 {
            site.answer(member, &job, "-NAK no\tmodel\r\nInjected: yes");
            let start = site.now;
            let next = site.next_of(&[member]).1;
            waited += site.now.since(start);
            site.answer(member, &job, "-NAK an older delivery");
            job = next;
        }
        assert!((SECOND + 50 * MILLISECOND..7 * SECOND).contains(&waited), "{waited}");
        let letter = site.one(letters);
        assert_eq!(failure(&letter), ["exhausted", "overload", "4", "no model"].map(Some));
        let states = Vec::from_iter(site.messages(events).into_iter().map(|event| event.subject));
        assert_eq!(states[..2], ["$EVENTS.breaker.open", "$EVENTS.breaker.half-open"]);
        assert!((0..site.nodes).map(|host| site.count(host, Counter::BreakerChanges)).sum::<u64>() >= 2);
    }
}

#[test]
fn a_retry_prefers_another_member_and_enough_of_them_make_poison() {
    for mut site in Site::each() {
        let members = [(); 3].map(|()| site.join("poison=3;max=9;balance=latency"));
        let letters = site.anywhere("A", "SUB $DLQ.poison.> 1\r\n");
        site.submit("", "job");
        let mut tried = [0; 3].map(|_| {
            let (place, job) = site.next_of(&members);
            site.answer(members[place], &job, "-NAK");
            place
        });
        tried.sort_unstable();
        assert_eq!(tried, [0, 1, 2]);
        assert_eq!(failure(&site.one(letters)), [Some("poison"), Some("poison"), Some("3"), None]);
    }
}

#[test]
fn options_are_changed_by_a_permitted_update() {
    for mut site in Site::each() {
        let first = site.join("prefetch=1;max=3");
        site.anywhere("A", &publish("jobs.a", "", "job").repeat(9));
        site.one(first);
        for (user, options, why) in [("worker", "max=4", "permission"), ("A", "pending=8", "holds 9 jobs")] {
            let text = site.subscription(&format!("{options};update"));
            let refused = site.anywhere(user, &text);
            assert!(site.text(refused).contains(why), "{why}");
        }
        site.join("prefetch=3;wait=1m;pending=9;update");
        let config = site.api("CONSUMER.INFO.GROUP_w.members", &json!({}))["config"].take();
        assert_eq!([&config["ack_wait"], &config["max_deliver"]], [60 * SECOND, 5]);
        assert_eq!(site.info((0, "A"), "GROUP_w")["config"]["max_msgs"], 9);
        assert!(!site.messages(first).is_empty());
    }
}

#[test]
fn a_stored_group_with_a_list_of_backoffs_retries_at_once_and_can_be_updated() {
    let mut site = Site::new(World::new(0), 1, 3);
    let stream =
        json!({ "name": "GROUP_w", "subjects": ["jobs.*"], "retention": "workqueue", "max_msgs": 65536 });
    site.api("STREAM.CREATE.GROUP_w", &stream);
    let config = json!({
        "durable_name": "members", "filter_subject": "jobs.*", "ack_policy": "explicit", "max_deliver": 5,
        "deliver_subject": "$GROUP.w", "deliver_group": "w;ack;durable", "max_ack_pending": 64,
        "backoff": ([30_100, 30_200, 30_400, 30_800, 31_600].map(|millis| millis * MILLISECOND)),
    });
    site.api("CONSUMER.CREATE.GROUP_w.members", &json!({ "stream_name": "GROUP_w", "config": config }));
    let member = site.join("max=5;wait=30s;backoff=100ms..30s");
    site.submit("", "job");
    for _ in 0..4 {
        let job = site.messages(member).remove(0);
        site.answer(member, &job, "-NAK");
        site.run(5 * MILLISECOND);
    }
    assert_eq!(site.messages(member).len(), 1);
    site.join("prefetch=1;update");
    let config = site.api("CONSUMER.INFO.GROUP_w.members", &json!({}))["config"].take();
    assert!(config["backoff"].is_null() && config["metadata"]["ringbolt.prefetch"] == "1", "{config}");
}

#[test]
fn a_job_has_a_result_an_empty_result_or_a_failure() {
    for (mut site, is_stored) in
        Site::each().zip([false, true].into_iter().cycle()).chain(Site::each().zip([true, false]))
    {
        if is_stored {
            site.create_results(json!({}));
        }
        let member = site.join("max=1");
        let caller = site.anywhere("A", "SUB results.* 1\r\n");
        let mut outcome_of = |header: &str, words: &str| {
            site.submit("Ringbolt-Result: results.a", "job");
            let job = site.one(member);
            site.say(member, &publish(&job.reply, header, words));
            site.one(caller)
        };
        let result = outcome_of("Model: m\r\nNats-Rollup: all\r\nRingbolt-Reason: forged", "text");
        assert_eq!((&*result.body, result.header("Model"), failure(&result)), ("text", Some("m"), [None; 4]));
        assert_eq!((result.header("Nats-Rollup"), &*result.reply), (None, ""));
        let marked = outcome_of("Ringbolt-Ack: result", "-NAK");
        assert_eq!((&*marked.body, marked.header("Ringbolt-Ack")), ("-NAK", None));
        let empty = outcome_of("", "+ACK");
        assert_eq!((&*empty.body, failure(&empty)), ("", [None; 4]));
        assert_eq!(failure(&outcome_of("", "+TERM bad")), ["rejected", "permanent", "1", "bad"].map(Some));
        assert_eq!(failure(&outcome_of("", "-NAK oh")), ["exhausted", "transient", "1", "oh"].map(Some));
        site.submit("Ringbolt-Result: results.a\r\nRingbolt-Deadline: 1970-01-01T00:00:01Z", "job");
        assert_eq!(failure(&site.one(caller)), [Some("expired"), Some("overload"), Some("0"), None]);
        assert_eq!([site.stored("GROUP_w"), site.stored("DEAD_LETTERS")], [0, 3]);
        assert!(!is_stored || site.stored("R") == 6);
    }
}

#[test]
fn a_result_is_confirmed_only_once_it_is_stored_and_frees_the_slot_before() {
    for mut site in Site::each() {
        site.create_results(json!({ "max_msgs": 1, "discard": "new" }));
        site.call((0, "A"), "results.other", "fills the stream");
        let member = site.join("prefetch=1;inflight=1");
        site.say(member, "SUB confirmed 2\r\n");
        site.submit("Ringbolt-Result: results.a", "first");
        site.submit("", "second");
        let result = publish(&format!("{} confirmed", site.one(member).reply), "", "done");
        site.say(member, &result);
        site.run(5 * SECOND);
        assert_eq!((&*site.one(member).body, site.stored("GROUP_w")), ("second", 2));
        site.api("STREAM.PURGE.R", &json!({}));
        assert_eq!(site.one(member).subject, "confirmed");
        assert_eq!([site.stored("GROUP_w"), site.stored("R")], [1, 1]);
        site.say(member, &result);
        assert_eq!(site.one(member).subject, "confirmed");
    }
}

#[test]
fn the_first_outcome_wins_and_one_that_cannot_be_stored_becomes_a_failure() {
    for mut site in Site::each() {
        site.create_results(json!({
            "max_msgs_per_subject": 1, "discard": "new", "discard_new_per_subject": true, "max_msg_size": 600,
        }));
        let member = site.join("max=5");
        site.call((0, "A"), "results.canceled", "canceled");
        let caller = site.anywhere("A", "SUB results.* 1\r\n");
        for name in ["canceled", "large"] {
            site.submit(&format!("Ringbolt-Result: results.{name}"), "job");
            let job = site.one(member);
            site.answer(member, &job, &"x".repeat(if name == "large" { 700 } else { 1 }));
        }
        let outcome = site.one(caller);
        assert_eq!(
            (&*outcome.subject, outcome.header("Ringbolt-Reason")),
            ("results.large", Some("rejected"))
        );
        assert!(outcome.header("Ringbolt-Error").is_some_and(|error| error.contains("cannot be stored")));
        assert_eq!(["GROUP_w", "R", "DEAD_LETTERS"].map(|stream| site.stored(stream)), [0, 2, 1]);
    }
}

#[test]
fn a_job_with_a_forbidden_result_subject_is_refused() {
    let mut site = Site::new(World::new(0), 1, 3);
    let member = site.join("max=5");
    for subject in ["a.*", "a..b", "$JS.API.STREAM.DELETE.GROUP_w", "$DLQ.x.y", "$SYS.REQ.x"] {
        let publisher = site.anywhere("A", &publish("jobs.a", &format!("Ringbolt-Result: {subject}"), "job"));
        assert!(
            site.text(publisher).contains(&format!("Permissions Violation for Publish to \"{subject}\""))
        );
    }
    assert!(site.messages(member).is_empty());
}

#[test]
fn an_ordered_group_keeps_a_keys_order_against_priorities() {
    for mut site in Site::each() {
        let member = site.join("ordered=header:Key;backoff=1ms..1ms");
        site.submit("Key: a", "a1");
        let first = site.one(member);
        site.submit("Key: a\r\nRingbolt-Priority: low", "a2");
        site.submit("Key: a\r\nRingbolt-Priority: critical", "a3");
        site.submit("Key: b", "b1");
        site.submit("", "free");
        site.submit("", "free");
        assert_eq!(site.bodies(member), ["b1", "free", "free"]);
        let mut job = first;
        for (words, expected) in [("-NAK", "a1"), ("+TERM", "a2"), ("+ACK", "a3")] {
            site.answer(member, &job, words);
            job = site.one(member);
            assert_eq!(job.body, expected);
        }
    }
}

#[test]
fn an_ordered_group_takes_a_late_result_only_for_a_job_without_a_key() {
    for mut site in Site::each() {
        let member = site.join("ordered=header:Key;wait=3s");
        let caller = site.anywhere("A", "SUB out 1\r\n");
        for (header, expected) in [("Other", "late"), ("Key", "current")] {
            site.submit(&format!("{header}: a\r\nRingbolt-Result: out"), "job");
            let deliveries = [site.one(member), site.next_of(&[member]).1];
            site.answer(member, &deliveries[0], "late");
            site.answer(member, &deliveries[1], "current");
            assert_eq!(site.one(caller).body, expected);
        }
    }
}

#[test]
fn an_outcome_waits_until_its_account_is_loaded() {
    let mut site = Site::new(World::new(0), 1, 3);
    site.create_results(json!({}));
    let member = site.join("max=1");
    site.submit("Ringbolt-Result: results.a", "job");
    site.one(member);
    site.run(2 * SECOND);
    site.kill(0);
    let access = std::mem::replace(&mut site.access, accounts(&[]));
    site.start_node(0);
    site.run(3 * SECOND);
    site.reload(0, &access, &LinkSettings::default());
    site.run(10 * SECOND);
    assert_eq!(["GROUP_w", "R"].map(|stream| site.stored(stream)), [0, 1]);
}

#[test]
fn a_half_open_breaker_is_probed_with_a_job_that_has_not_failed() {
    for mut site in Site::each() {
        let member = site.join("prefetch=1;backoff=1ms..1ms");
        site.submit("", "bad");
        for _ in 0..3 {
            let job = site.next_of(&[member]).1;
            site.answer(member, &job, "-NAK");
        }
        site.submit("", "good");
        assert_eq!(site.next_of(&[member]).1.body, "good");
    }
}

#[test]
fn a_deleted_dead_letter_stream_is_created_again_and_the_key_goes_on() {
    for mut site in Site::each() {
        let member = site.join("ordered=subject;wait=10m");
        site.api("STREAM.DELETE.DEAD_LETTERS", &json!({}));
        site.submit("", "bad");
        site.submit("", "next");
        let job = site.one(member);
        site.answer(member, &job, "+TERM");
        assert_eq!(site.one(member).body, "next");
        let letters = site.info((0, "A"), "DEAD_LETTERS");
        assert_eq!(letters["state"]["messages"], 1);
        assert_eq!(letters["config"]["num_replicas"], site.replicas());
    }
}

#[test]
fn a_dead_letter_that_no_stream_takes_is_logged() {
    for mut site in Site::each() {
        let member = site.join("ordered=subject;wait=10m");
        let mut config = site.info((0, "A"), "DEAD_LETTERS")["config"].take();
        config["subjects"] = json!(["other"]);
        site.api("STREAM.UPDATE.DEAD_LETTERS", &config);
        site.submit("", "bad");
        let job = site.one(member);
        site.answer(member, &job, "+TERM");
        site.until("the warning", |world| world.logged("dead letter of message 1") > 0);
    }
}

#[test]
fn a_restarted_node_ignores_the_answers_to_its_previous_run() {
    for restarted in 0..3 {
        let mut site = Site::new(World::new(2), 3, 1);
        let subscription = site.subscription("prefetch=1");
        (0..3).for_each(|host| site.break_disk(host, DiskFault::Stalled));
        site.client(restarted, "A", &subscription);
        site.kill(restarted);
        site.start_node(restarted);
        site.run(300 * MILLISECOND);
        (0..3).for_each(|host| site.mend_disk(host));
        site.await_cluster();
        let member = site.join("prefetch=1");
        site.submit("", "job");
        assert_eq!(site.one(member).body, "job");
    }
}

#[test]
fn a_waiting_outcome_outlasts_the_absence_of_its_stream_or_becomes_a_dead_letter() {
    let mut site = Site::new(World::new(0), 1, 2);
    let full = json!({ "max_msgs": 1, "discard": "new" });
    site.create_results(full.clone());
    site.call((0, "A"), "results.0", "");
    let member = site.join("max=1");
    for returns in [true, false] {
        site.submit("Ringbolt-Result: results.1", "job");
        let job = site.one(member);
        site.answer(member, &job, "result");
        site.api("STREAM.DELETE.R", &json!({}));
        site.run(60 * SECOND);
        assert_eq!(site.stored("GROUP_w"), 1);
        if returns {
            site.create_results(full.clone());
            site.run(3 * SECOND);
            assert_eq!([site.stored("R"), site.stored("GROUP_w")], [1, 0]);
        }
    }
    site.run(600 * SECOND);
    assert_eq!([site.stored("DEAD_LETTERS"), site.stored("GROUP_w")], [1, 0]);
}
