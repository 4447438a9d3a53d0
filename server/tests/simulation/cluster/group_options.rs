//! Members that state other options than their ack group has.

use super::durable_groups::Site;
use super::world::{MILLISECOND, SECOND, World, publish};
use ringbolt_server::sim::cluster::Socket;
use serde_json::{Value, json};

impl Site {
    /// What the server tells a new member of the durable group.
    fn told(&mut self, options: &str) -> String {
        let member = self.join(options);
        let text = self.text(member);
        self.close(member);
        text
    }

    #[track_caller]
    fn admits(&mut self, options: &str) {
        let text = self.told(options);
        assert!(!text.contains("-ERR"), "{options}: {text}");
    }

    #[track_caller]
    fn refuses(&mut self, options: &str, values: &str) {
        let text = self.told(options);
        assert!(text.contains(values) && text.contains(";declare;update"), "{options}: {text}");
    }

    fn group_config(&mut self) -> Value {
        self.api("CONSUMER.INFO.GROUP_w.members", &json!({}))["config"].take()
    }

    /// Adds a member to the in-memory group.
    fn add(&mut self, options: &str) -> Socket {
        self.anywhere("A", &format!("SUB jobs.* m;ack{options} 1\r\n"))
    }

    /// Has the in-memory group receive so many jobs, and returns how many it confirms.
    fn offer(&mut self, count: usize) -> usize {
        let job = publish("jobs.a confirmed", "Nats-Expected-Stream: ringbolt", "job");
        let client = self.anywhere("A", &format!("SUB confirmed 1\r\n{}", job.repeat(count)));
        let confirmed = self.bodies(client).iter().filter(|body| !body.contains("error")).count();
        self.close(client);
        confirmed
    }
}

fn one_shard() -> Site {
    Site::new(World::new(0), 1, 1)
}

#[test]
fn a_durable_group_refuses_each_option_that_it_does_not_keep() {
    for mut site in Site::each() {
        site.admits("prefetch=2;max=3;pending=100");
        for (option, found) in [
            ("wait=1m0s", "wait=30s"),
            ("max=1", "max=3"),
            ("inflight=7", "inflight=65536"),
            ("prefetch=3", "prefetch=2"),
            ("pending=101", "pending=100"),
            ("poison=2", "poison=none"),
            ("backoff=1s..2s", "backoff=100ms..30s"),
            ("balance=latency", "balance=least"),
            ("breaker=off", "breaker=on"),
        ] {
            for end in ["", ";declare"] {
                site.refuses(&format!("{option}{end}"), &format!("has {found}, not {option}"));
            }
        }
        // The TypeScript client states `prefetch=1` in each declaration, and beside `slots`.
        for options in ["max=3", "wait=1s;pending=9", "prefetch=1;declare", "prefetch=1;slots=4"] {
            site.admits(options);
        }
    }
}

#[test]
fn members_with_replaced_options_return_without_undoing_the_change() {
    for mut site in Site::each() {
        let old = "wait=10s;max=3;prefetch=1";
        site.admits(&format!("{old};update"));
        site.admits("wait=10m;max=4;prefetch=2;update");
        let mut config = site.group_config();
        config["max_deliver"] = json!(9);
        config["metadata"].as_object_mut().expect("a map").remove("ringbolt.replaced");
        site.api("CONSUMER.CREATE.GROUP_w.members", &json!({ "stream_name": "GROUP_w", "config": config }));
        for options in [old, &format!("{old};update"), "max=4", "wait=10m;max=4;prefetch=2;update"] {
            site.admits(options);
            let config = site.group_config();
            assert_eq!([&config["ack_wait"], &config["max_deliver"]], [600 * SECOND, 9], "{options}");
        }
        site.refuses("max=5", "has max=9, not max=5");
        site.admits(&format!("{old};declare;update"));
        assert_eq!(site.group_config()["max_deliver"], 3);
        site.refuses("wait=10m", "has wait=10s, not wait=10m0s");
    }
}

#[test]
fn a_member_that_has_joined_without_a_leader_is_refused_afterwards() {
    let mut site = Site::new(World::new(1), 3, 2);
    site.admits("max=3");
    (1..3).for_each(|host| site.kill(host));
    site.run(10 * SECOND);
    let [wrong, right] = ["wait=10m", "max=3"].map(|options| {
        let text = site.subscription(options) + "PING\r\n";
        site.client(0, "A", &text)
    });
    site.run(SECOND);
    assert!(site.text(wrong).contains("PONG"));
    (1..3).for_each(|host| site.start_node(host));
    site.run(30 * SECOND);
    assert!(site.text(wrong).contains("has wait=30s, not wait=10m0s"));
    site.anywhere("A", &publish("jobs.a", "", "job").repeat(4));
    site.exactly(4, right);
}

#[test]
fn a_member_in_memory_has_its_own_wait_and_prefetch() {
    for mut site in Site::each().chain([one_shard()]) {
        let old = site.add(";wait=1s;prefetch=1");
        let new = site.add(";wait=1m;prefetch=3");
        site.offer(4);
        let (first, jobs) = (site.exactly(1, old).remove(0), site.exactly(3, new));
        site.say(old, &publish(&first.reply, "", "+ACK"));
        site.say(new, &(publish(&jobs[0].reply, "", "+WPI") + "UNSUB 1\r\n"));
        site.say(new, &publish(&jobs[1].reply, "", "+WPI"));
        site.run(50 * SECOND);
        assert!(site.messages(old).is_empty());
        site.run(11 * SECOND);
        assert!(!site.messages(old).is_empty());
    }
}

#[test]
fn a_failure_in_memory_follows_the_options_of_its_member() {
    for (options, deliveries, letters) in [
        ("", 3, 0),
        (";breaker=off", 5, 1),
        (";max=2", 2, 1),
        (";poison=1", 1, 1),
        (";backoff=24h..24h", 1, 0),
    ] {
        let mut site = one_shard();
        site.anywhere("A", "SUB other m;ack;backoff=1ms..1ms 1\r\n");
        let observer = site.anywhere("A", "SUB $DLQ.> 1\r\n");
        let member = site.add(options);
        site.offer(1);
        let mut count = 0;
        for _ in 0..7 {
            for job in site.messages(member) {
                count += 1;
                site.say(member, &publish(&job.reply, "", "-NAK"));
            }
            site.run(120 * MILLISECOND);
        }
        assert_eq!((count, site.messages(observer).len()), (deliveries, letters), "{options}");
    }
}

#[test]
fn a_group_in_memory_has_the_highest_pending_and_reserve_of_its_present_members() {
    let mut site = one_shard();
    let low = site.add(";prefetch=1;pending=2");
    let high = site.add(";prefetch=1;pending=5");
    assert_eq!(site.offer(9), 2 + 5);
    site.close(high);
    site.add("");
    for _ in 0..3 {
        let job = site.exactly(1, low).remove(0);
        site.say(low, &publish(&job.reply, "", "+ACK"));
    }
    assert_eq!(site.offer(1), 0);

    let mut site = one_shard();
    let members = [";prefetch=1;reserve=1", ";prefetch=5;reserve=3"].map(|options| site.add(options));
    site.offer(9);
    assert_eq!(members.map(|member| site.messages(member).len()), [1, 2]);
}

#[test]
fn a_member_in_memory_takes_its_pending_and_reserve_along_when_it_leaves() {
    let mut site = one_shard();
    let worker = site.add(";prefetch=4");
    let visitor = site.add(";pending=1;reserve=3");
    site.close(visitor);
    site.run(SECOND);
    assert_eq!((site.offer(9), site.messages(worker).len()), (9, 4));
}

#[test]
fn a_member_in_memory_inherits_no_pending_below_the_default() {
    let mut site = one_shard();
    let visitor = site.add(";pending=1");
    site.add(";prefetch=1");
    site.close(visitor);
    site.run(SECOND);
    assert_eq!(site.offer(9), 9);
}

#[test]
fn another_balance_in_memory_is_refused_while_a_member_states_the_old_one() {
    let mut site = one_shard();
    let old = site.add(";balance=least");
    let refused = site.add(";balance=round-robin");
    assert!(site.text(refused).contains("has balance=least, not balance=round-robin: "));
    let between = site.add("");
    site.close(old);
    site.run(SECOND);
    site.offer(4);
    let new = site.add(";balance=round-robin");
    site.offer(4);
    assert_eq!([between, new, refused].map(|member| site.messages(member).len()), [6, 2, 0]);
}
