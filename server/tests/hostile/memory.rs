//! Attacks by what the server is made to keep. However it is asked, what it takes stays within
//! `memory_bytes_max`, and is given back.

use super::hoarding::{self, BYTES_MAX, deaf};
use super::nats::Nats;
use super::victim::{Taken, during_within};
use crate::harness::server::Server;
use ringbolt_protocol::command::{Flags, SubjectRef};
use ringbolt_protocol::native::batch::BatchWriter;

pub const FLAGS: &[&str] = &["--send-stall-time-max", "20s"];

/// Watches the victims likewise, of a server that may take little memory.
pub fn within_memory<T>(name: &str, attack: impl Fn(&Server) -> T + Sync) {
    let taken = keeping_within_memory(name, attack);
    assert!(taken.after < BYTES_MAX / 2, "{name}: keeps {} MiB", taken.after >> 20);
}

/// Likewise, where what was accepted is kept, whoever left.
fn keeping_within_memory<T>(name: &str, attack: impl Fn(&Server) -> T + Sync) -> Taken {
    during_within(name, BYTES_MAX, FLAGS, attack)
}

#[test]
#[ignore = "long tier"]
fn every_subject_has_a_long_route() {
    within_memory("C1 2000 wildcards for 10 000 subjects", hoarding::long_routes);
}

#[test]
#[ignore = "long tier"]
fn subscriptions_have_very_many_tokens() {
    within_memory("C2 patterns of 2000 tokens", hoarding::long_patterns);
}

#[test]
#[ignore = "long tier"]
fn subscriptions_are_many_and_long() {
    within_memory("C9 subscriptions of eight connections", hoarding::many_patterns);
}

#[test]
#[ignore = "long tier"]
fn subjects_are_many_and_long() {
    within_memory("100 000 subjects of 4000 bytes", hoarding::long_subjects);
}

#[test]
#[ignore = "long tier"]
fn subjects_are_many_and_come_to_many_accounts() {
    let importer =
        |number| format!("B{number} {{imports: [{{stream: {{account: A, subject: \"e.>\"}}}}]}}\n");
    let own = "A {users: [{user: a, password: a}], exports: [{stream: \"e.>\"}]}";
    let importers: String = (0..200).map(importer).collect();
    let folder = tempfile::tempdir().expect("a temporary directory");
    let file = folder.path().join("accounts.conf");
    std::fs::write(&file, format!("no_auth_user: a\naccounts {{\n{own}\n{importers}}}")).expect("a file");
    let flags = [FLAGS, &["--access-file", file.to_str().expect("text")]].concat();
    let taken =
        during_within("1700 subjects for 200 accounts that import them", BYTES_MAX, &flags, |server| {
            let mut nats = Nats::connect(&server.nats);
            nats.say_all((0..1700).map(|number| format!("PUB e.{number:0240} 0\r\n\r\n")));
            nats
        });
    assert!(taken.most < BYTES_MAX, "took {} MiB", taken.most >> 20);
}

#[test]
#[ignore = "long tier"]
fn messages_are_begun_and_not_ended() {
    within_memory("C3 600 unfinished messages", hoarding::unfinished_messages);
}

#[test]
#[ignore = "long tier"]
fn kept_messages_name_long_reply_subjects() {
    keeping_within_memory("C5 reply subjects of kept messages", hoarding::kept_messages);
}

#[test]
#[ignore = "long tier"]
fn dead_letters_name_long_reply_subjects() {
    keeping_within_memory("C5 reply subjects of dead letters", hoarding::dead_letters);
}

#[test]
#[ignore = "long tier"]
fn watched_requests_name_long_reply_subjects() {
    within_memory("C6 reply subjects of watched requests", hoarding::watched_requests);
}

#[test]
#[ignore = "long tier"]
fn messages_with_deadlines_are_not_read() {
    within_memory("C7 messages with deadlines", hoarding::deadlines);
}

#[test]
#[ignore = "long tier"]
fn answers_stand_between_messages_of_lanes() {
    within_memory("C7 answers between messages of a lane", hoarding::answers_between_lanes);
}

#[test]
#[ignore = "long tier"]
fn answers_are_not_read() {
    within_memory("C8 unread PONGs of twelve connections", hoarding::unread_answers);
}

#[test]
fn what_is_sent_is_not_read() {
    within_memory("sends in flight to 100 that do not read", hoarding::unread_sends);
}

#[test]
#[ignore = "long tier"]
fn a_group_comes_and_goes_for_the_other_shard() {
    within_memory("C4 a group comes and goes", hoarding::restless_groups);
}

#[test]
#[ignore = "long tier"]
fn little_waits_in_buffers_that_were_large() {
    within_memory("short runs between 1 MB that fills the pool", hoarding::little_in_large_buffers);
}

#[test]
#[ignore = "long tier"]
fn receivers_of_a_run_have_long_ids() {
    within_memory("3000 empty messages for 400 ids of 3900 bytes", hoarding::long_ids);
}

#[test]
#[ignore = "long tier"]
fn many_batches_are_for_many_receivers() {
    within_memory("500 batches of 1024 empty messages for 300 receivers", |server| {
        let (subject, mut batch) = ("s".repeat(250), Vec::new());
        let receivers: Vec<Nats> = (0..300).map(|_| deaf(server, &subject)).collect();
        let writer =
            BatchWriter::publish(&mut batch, Flags(0), 0, 0, SubjectRef::Literal(subject.as_bytes()));
        (0..1024).for_each(|_| writer.message_head(0, &mut batch));
        writer.finish(&mut batch);
        let mut publishers: Vec<_> = (0..500).map(|_| server.connect()).collect();
        publishers.iter_mut().for_each(|publisher| publisher.write(&batch));
        publishers.iter_mut().for_each(|publisher| publisher.barrier());
        receivers
    });
}
