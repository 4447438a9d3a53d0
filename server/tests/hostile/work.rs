//! Attacks by requests and by groups whose members acknowledge.

use super::nats::Nats;
use super::victim::{during, during_on};
use crate::harness::server::{Server, program};
use ringbolt_shard::internal::timestamp;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// A request that the server looks after for a long time.
fn watched(number: usize) -> String {
    let block = "NATS/1.0\r\nRingbolt-Deadline: 2500-01-01T00:00:00Z\r\n\r\n";
    format!("HPUB c6.ask c6.inbox.{number} {0} {0}\r\n{block}\r\n", block.len())
}

/// A message that nobody wants after that time.
pub fn publish_for(subject: &str, time: Duration) -> String {
    let until = SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock that was set") + time;
    let block =
        format!("NATS/1.0\r\nRingbolt-Deadline: {}\r\n\r\n", timestamp::text(until.as_nanos() as u64));
    format!("HPUB {subject} {0} {0}\r\n{block}\r\n", block.len())
}

#[test]
#[ignore = "long tier"]
fn requests_are_watched_until_the_year_2500() {
    during("C6 watched requests", &[], |server| {
        let mut responder = Nats::connect(&server.nats);
        responder.say("SUB c6.ask 1\r\nUNSUB 1 70000\r\n");
        responder.sync();
        let mut nats = Nats::connect(&server.nats);
        for from in (0..60_000).step_by(500) {
            nats.say(&(from..from + 500).map(watched).collect::<String>());
            nats.sync();
        }
        assert!(server.metric("ringbolt_requests_watched") > 20_000.0);
        drop(nats);
        server.await_metric("ringbolt_requests_watched", |watched| watched == 0.0);
        responder
    });
}

#[test]
#[ignore = "long tier"]
fn a_group_with_a_key_has_many_members() {
    during("B4 1000 members of a group with a key", &[], |server| {
        let mut nats = Nats::connect(&server.nats);
        let subscribe = |id: usize| format!("SUB b4 w;ack;key=K {id}\r\n");
        nats.say(&(0..1000).map(subscribe).collect::<String>());
        nats.sync();
        nats.say(&(0..1000).map(|id| format!("UNSUB {id}\r\n")).collect::<String>());
        nats.sync();
        nats
    });
}

#[test]
#[ignore = "long tier"]
fn what_is_acknowledged_is_nothing_and_long() {
    during("B18 a megabyte of JSON for no message", &[], |server| {
        let mut nats = Nats::connect(&server.nats);
        let words = format!("-NAK {{\"delay\": [{}0]}}", "0,".repeat(500_000));
        for number in 0..20 {
            nats.say(&format!("PUB $JS.ACK.ringbolt.w.1.{number}.1.0.0 {}\r\n{words}\r\n", words.len()));
        }
        nats.sync();
        nats
    });
}

#[test]
#[ignore = "long tier"]
fn nobody_who_is_free_in_a_large_group_wants_what_waits() {
    unwanted("4000 free members, and 300 messages that none of them wants", "w;ack;inflight=1");
}

#[test]
#[ignore = "long tier"]
fn nobody_who_is_free_in_a_large_group_with_a_key_wants_what_waits() {
    unwanted("4000 free members of a key, and 300 messages that none wants", "w;ack;inflight=1;key=K");
}

fn unwanted(name: &str, group: &str) {
    during(name, &[], |server| {
        let mut nats = Nats::connect(&server.nats);
        nats.say(&format!("SUB unwanted.a {group} 0\r\n"));
        let mut others = Nats::connect(&server.nats);
        others.say_all((1..=4000).map(|id| format!("SUB unwanted.b {group} {id}\r\n")));
        let lanes = ["critical", "high", "normal", "low", "background"];
        let line = |number: usize| {
            let lane = lanes[number % 5];
            let block = format!("NATS/1.0\r\nRingbolt-Priority: {lane}\r\nK: {number}\r\n\r\n");
            format!("HPUB unwanted.a {0} {0}\r\n{block}\r\n", block.len())
        };
        nats.say_all((0..300).map(line));
        (nats, others)
    });
}

#[test]
fn members_leave_what_was_kept_for_them() {
    during("B9 100 groups whose members left, of 1024 messages each", &[], |server| {
        let mut member = Nats::connect(&server.nats);
        member.say_all((0..100).map(|group| format!("SUB b9.{group} w{group};ack;inflight=1 {group}\r\n")));
        let mut nats = Nats::connect(&server.nats);
        let line = |number: usize| format!("PUB b9.{} 1\r\nx\r\n", number % 100);
        nats.say_all((0..100 * 1024).map(line));
        server.await_metric("ringbolt_work_messages", |kept| kept >= 100_000.0);
        drop(member);
        nats
    });
}

#[test]
#[ignore = "long tier"]
fn very_many_groups_that_acknowledge_are_idle() {
    during("B15 4 x 15 000 groups that acknowledge", &[], |server| {
        let mut all: Vec<Nats> = (0..4).map(|_| Nats::connect(&server.nats)).collect();
        for (place, nats) in all.iter_mut().enumerate() {
            nats.say_all((0..15_000).map(|id| format!("SUB b15.{place}.{id} w{place}-{id};ack {id}\r\n")));
        }
        let since = Instant::now();
        (0..200).for_each(|_| drop(Nats::connect(&server.nats)));
        println!("  a stranger comes and goes in {:?}", since.elapsed() / 200);
        all
    });
}

#[test]
#[ignore = "long tier"]
fn a_service_has_very_many_answers_open() {
    const USERS: &str = "no_auth_user: other
        authorization { users: [{user: other, password: other}, {user: service, password: service,
            permissions: {subscribe: \"b16\", allow_responses: {max: 9, expires: \"1h\"}}}] }";
    let folder = tempfile::tempdir().expect("a temporary directory");
    let file = folder.path().join("nats.conf");
    std::fs::write(&file, USERS).expect("a file");
    let command = program();
    let server = Server::start_as_nats(folder, command, &["-c", file.to_str().expect("text")]);
    during_on(server, "B16 a service with 4096 answers open", |server| {
        let mut service = Nats::connect_as(&server.nats, Some("service"));
        service.say("SUB b16 1\r\n");
        service.sync();
        let mut nats = Nats::connect(&server.nats);
        for from in (0..200_000).step_by(1000) {
            let ask = |number| format!("PUB b16 b16.inbox.{number} 0\r\n\r\n");
            nats.say_all((from..from + 1000).map(ask));
            service.sync();
        }
        service.say_all((0..200_000).map(|number| format!("PUB b16.inbox.{number} 0\r\n\r\n")));
        (service, nats)
    });
}

#[test]
#[ignore = "long tier"]
fn very_much_that_was_kept_is_past_at_once() {
    during("60 000 kept messages are past at once", &[], |server| {
        let mut nats = Nats::connect(&server.nats);
        nats.say("SUB past w;ack;inflight=1 1\r\n");
        nats.say_all((0..60_000).map(|_| publish_for("past", Duration::from_secs(4))));
        server.await_metric("ringbolt_work_messages", |kept| kept <= 1.0);
        nats
    });
}

#[test]
#[ignore = "long tier"]
fn what_there_is_no_room_for_is_offered_to_very_many_groups() {
    during("15 000 groups, and no room for what one gets", &["--work-bytes-max", "1MiB"], |server| {
        let mut nats = Nats::connect(&server.nats);
        nats.say_all((0..15_000).map(|id| format!("SUB room.{id} w{id};ack;inflight=1 {id}\r\n")));
        nats.say_all((0..50_000).map(|_| "PUB room.1 1\r\nx\r\n".to_owned()));
        nats
    });
}

#[test]
#[ignore = "long tier"]
fn who_comes_takes_very_much_and_settles_nothing_in_time() {
    during("60 000 messages are given to one, and taken back, at once", &[], |server| {
        let mut nats = Nats::connect(&server.nats);
        nats.say("SUB late w;ack;inflight=1 1\r\n");
        nats.say_all((0..60_000).map(|_| "PUB late 1\r\nx\r\n".to_owned()));
        nats.say("UNSUB 1\r\n");
        nats.sync();
        let mut member = Nats::connect(&server.nats);
        member.say("SUB late w;ack;inflight=100000;wait=1s;max=1 1\r\n");
        server.await_metric("ringbolt_work_messages", |kept| kept <= 1.0);
        (member, nats)
    });
}

#[test]
#[ignore = "long tier"]
fn many_groups_look_for_their_key_in_large_headers() {
    during("500 groups with a key, and 879 KiB of headers without it", &[], |server| {
        let mut nats = Nats::connect(&server.nats);
        nats.say_all((0..500).map(|id| format!("SUB keyed k{id};ack;key=K;wait=100ms;max=1 {id}\r\n")));
        let block = format!("NATS/1.0\r\n{}\r\n", "A: b\r\n".repeat(150_000));
        let publish = format!("HPUB keyed {0} {0}\r\n{block}\r\n", block.len());
        publish_thrice(server, &publish);
        nats
    });
}

#[test]
#[ignore = "long tier"]
fn a_large_request_is_written_anew_for_many_groups() {
    during("500 groups that acknowledge, and requests of 1 MB", &[], |server| {
        let mut nats = Nats::connect(&server.nats);
        nats.say_all((0..500).map(|id| format!("SUB asked a{id};ack;wait=100ms;max=1 {id}\r\n")));
        let publish = format!("PUB asked inbox 1000000\r\n{}\r\n", "x".repeat(1_000_000));
        publish_thrice(server, &publish);
        nats
    });
}

/// And gives those who get it time to fail it.
fn publish_thrice(server: &Server, publish: &str) {
    let mut publisher = Nats::connect(&server.nats);
    (0..3).for_each(|_| publisher.say(publish));
    publisher.sync();
    std::thread::sleep(Duration::from_millis(500));
}
