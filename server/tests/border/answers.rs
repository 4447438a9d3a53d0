//! Answers come in the order of what they answer.

use super::play::{CONNECT, Play};
use ringbolt_server::sim::small_limits;
use ringbolt_shard::auth::Access;
use ringbolt_shard::limits::Limits;

/// A PONG waits until another shard knows the subscription before it, and later answers wait with it.
#[test]
fn a_client_is_answered_in_the_order_it_asked_whatever_an_answer_waits_for() {
    for shards in [1, 2] {
        let mut play = Play::new(shards);
        let connect = CONNECT.replace("\"verbose\":false", "\"verbose\":true");
        let client = play.nats_as(0, &connect, "");
        play.hear(client);
        play.say(client, b"SUB a 1\r\nPING\r\nPUB b 0\r\n\r\nPING\r\nSUB c 2\r\n");
        assert_eq!(play.hear(client), "+OK\nPONG\n+OK\nPONG\n+OK\n", "{shards} shards");
    }
}

/// To look for messages among them takes a step for two: the shard itself holds that against what is charged.
#[test]
fn answers_that_nobody_read_are_forgotten_in_pieces() {
    let limits = Limits { outbox_bytes_max: 16 << 20, memory_bytes_max: 64 << 20, ..small_limits(1) };
    let mut play = Play::with(&Access::default(), limits);
    let clients: Vec<usize> = (0..3).map(|_| play.nats(0, "")).collect();
    for &client in &clients {
        play.deafen(client);
        (0..100).for_each(|_| play.say(client, "PING\r\n".repeat(2000).as_bytes()));
        assert_eq!(play.reason(client), None, "there is room for all of them");
    }
    clients.into_iter().for_each(|client| play.close(client));
}
