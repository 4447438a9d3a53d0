//! Queue groups behave alike whether their members share a shard or not.

use super::offers::given;
use ringbolt_protocol::command::SubjectRef;
use ringbolt_protocol::native::control::SlowConsumer;
use ringbolt_server::sim::{World, small_limits};
use ringbolt_shard::TICK_NANOS;
use ringbolt_shard::limits::Limits;
use ringbolt_shard::metrics::Counter;
use std::collections::BTreeSet;

struct Group {
    world: World,
    publisher: usize,
    members: Vec<usize>,
}

impl Group {
    /// One member on each of `shards`, and a publisher on shard 0.
    fn new(name: &str, shards: &[u16]) -> Group {
        let mut world = World::new(Limits { outbox_bytes_max: 1 << 20, ..small_limits(3) }, 1);
        let mut connect = |shard, pattern| {
            let client = world.connect(shard);
            world.clients[client].hello();
            world.clients[client].subscribe(
                1,
                pattern,
                Some(name).filter(|_| pattern == "job"),
                SlowConsumer::Default,
            );
            world.write(client);
            world.settle(&BTreeSet::new());
            world.clients[client].received.clear();
            client
        };
        let publisher = connect(0, "$DLQ.>");
        let members = shards.iter().map(|&shard| connect(shard, "job")).collect();
        Group { world, publisher, members }
    }

    fn publish(&mut self, ids: impl IntoIterator<Item = impl std::fmt::Display>) {
        for id in ids {
            let headers = format!("NATS/1.0\r\nNats-Msg-Id:{id}\r\n\r\n");
            let client = &mut self.world.clients[self.publisher];
            client.publish_block(SubjectRef::Literal(b"job"), None, 0, (&headers, b"do"));
        }
        self.world.write(self.publisher);
        self.world.settle(&BTreeSet::new());
    }

    /// Each member answers every delivery with its reply, if it has one. Returns the deliveries per member.
    fn run<const N: usize>(&mut self, ticks: usize, replies: [Option<&str>; N]) -> [usize; N] {
        let mut counts = [0; N];
        for _ in 0..ticks {
            let mut before = None;
            while before.replace(counts) != Some(counts) {
                self.world.settle(&BTreeSet::new());
                for (index, &member) in self.members.iter().enumerate() {
                    for subject in given(&mut self.world, member) {
                        counts[index] += 1;
                        if let Some(reply) = replies[index] {
                            self.world.clients[member].publish(&subject, reply.as_bytes());
                        }
                    }
                    self.world.write(member);
                }
            }
            self.world.tick(TICK_NANOS);
        }
        counts
    }

    /// Messages that are still held, and dead letters.
    fn unfinished(&mut self) -> (u64, usize) {
        (self.world.count(Counter::WorkMessages), self.world.clients[self.publisher].received.len())
    }
}

const ACK: Option<&str> = Some("+ACK");
const NAK: Option<&str> = Some("-NAK");

#[test]
fn messages_with_ids_spread_evenly_over_a_plain_group() {
    for shards in [[0; 4], [1; 4], [0, 0, 0, 1]] {
        let mut group = Group::new("g", &shards);
        group.publish(0..400);
        for &member in &group.members {
            let count = group.world.clients[member].received.len();
            assert!((65..135).contains(&count), "{count} of 400 on shards {shards:?}");
        }
    }
}

#[test]
fn an_empty_message_id_is_never_a_duplicate() {
    let mut group = Group::new("g;ack", &[1]);
    group.publish(["", "", " ", " ", "\t", " same", " same"]);
    assert_eq!(group.run(1, [ACK]), [6]);
}

#[test]
fn ack_groups_understand_ok_and_a_nak_with_a_duration() {
    let mut group = Group::new("g;ack", &[0]);
    group.publish([1]);
    assert_eq!(group.run(49, [Some("-NAK 5s")]), [1]);
    assert_eq!(group.run(5, [Some("+OK")]), [1]);
    assert_eq!(group.unfinished(), (0, 0));
}

#[test]
fn a_healthy_member_does_the_work_of_a_failing_one_on_another_shard() {
    for options in
        ["", ";breaker=off", ";inflight=1", ";inflight=1;breaker=off", ";max=2", ";key=Nats-Msg-Id"]
    {
        for reply in [None, NAK, Some("-NAK 10ms")] {
            let mut group = Group::new(&format!("g;ack;wait=500ms{options}"), &[0, 1]);
            group.publish(0..40);
            let [failed, done] = group.run(20, [reply, ACK]);
            assert!(failed > 0);
            assert_eq!((done, group.unfinished()), (40, (0, 0)), "{options} {reply:?}");
        }
    }
}

#[test]
fn the_messages_of_one_key_move_to_one_shard() {
    for failing in 0..3 {
        let mut group = Group::new("g;ack;key=Key", &[0, 1, 2]);
        group.publish((0..40).map(|id| format!("{id}\r\nKey: same")));
        let mut counts = group.run(20, [0, 1, 2].map(|member| if member == failing { NAK } else { ACK }));
        counts[failing] = 0;
        counts.sort_unstable();
        assert_eq!(counts, [0, 0, 40]);
    }
}

#[test]
fn a_large_backlog_reaches_the_only_healthy_member_of_three() {
    let mut group = Group::new("g;ack;wait=500ms;inflight=300", &[0, 1, 2]);
    group.publish(0..1200);
    assert_eq!(group.run(50, [None, NAK, ACK])[2], 1200);
    assert_eq!(group.unfinished(), (0, 0));
}

#[test]
fn messages_do_not_wait_for_an_open_breaker_while_another_shard_is_idle() {
    let mut group = Group::new("g;ack", &[0, 1]);
    group.publish(0..20);
    assert_eq!(group.run(4, [NAK, ACK])[1], 20);
    group.publish(20..60);
    assert_eq!(group.run(2, [NAK, ACK]), [0, 40]);
}

#[test]
fn poison_and_delivery_limits_count_across_shards() {
    for (options, deliveries) in [("poison=3", 3), ("poison=4;max=7", 7)] {
        let mut group = Group::new(&format!("g;ack;backoff=1ms..1ms;{options}"), &[0, 1, 2]);
        group.publish([1]);
        let counts = group.run(30, [NAK; 3]);
        assert!(!counts.contains(&0), "{counts:?}");
        assert_eq!((counts.iter().sum(), group.unfinished()), (deliveries, (0, 1)), "{options}");
    }
}

#[test]
fn a_late_acknowledgement_follows_a_message_across_shards() {
    let mut group = Group::new("g;ack;wait=1s;backoff=1ms..1ms", &[0, 1, 2]);
    group.publish([1]);
    let first =
        group.members.iter().find_map(|&member| Some((member, given(&mut group.world, member).pop()?)));
    let (slow, subject) = first.expect("a delivery");
    assert_eq!(group.run(27, [None; 3]).iter().filter(|&&count| count == 1).count(), 2);
    for (client, held) in [(group.publisher, 1), (slow, 0)] {
        group.world.clients[client].publish(&subject, b"+ACK");
        group.world.write(client);
        group.world.settle(&BTreeSet::new());
        assert_eq!(group.unfinished(), (held, 0), "only a member that had the message can acknowledge it");
    }
}
