//! The results of jobs in in-memory ack groups, and the permissions that apply to them.

use super::layouts::Layout;
use super::world::{Message, SECOND, World, accounts, hub, publish};
use ringbolt_server::sim::cluster::{LEAF_PORT, Socket};
use ringbolt_shard::auth::{
    AccountLink, Credential, LinkKind, Mapping, Permissions, Responses, Rule, Rules, Secret, User,
};

const WORKER: &str = "SUB jobs w;ack;prefetch=1;wait=1s;max=2;backoff=1ms..1ms 1\r\n";

fn one(world: &mut World, client: Socket) -> Message {
    let mut messages = world.messages(client);
    assert_eq!(messages.len(), 1, "{messages:?}");
    messages.remove(0)
}

fn add_user(world: &mut World, name: &str, publishes: Option<&[&str]>, responses: Option<Responses>) {
    let permissions = publishes.map(|subjects| Permissions {
        publish: Rules {
            allow: Some(subjects.iter().filter_map(|text| Rule::parse(text)).collect()),
            deny: vec![],
        },
        subscribe: Rules::default(),
        responses,
    });
    world.access.add_user(User { permissions, ..User::new(name, Credential::Password(Secret::new("p")), 0) });
}

/// Worlds in which `caller` may publish only jobs and results, and `responder` may only respond.
fn with_users(quick: u64) -> impl Iterator<Item = (World, Layout)> {
    Layout::each(quick).filter(|&(_, layout)| layout != Layout::HubAndLeaf).map(|(mut world, layout)| {
        add_user(&mut world, "admin", None, None);
        add_user(&mut world, "caller", Some(&["jobs", "results.>"]), None);
        add_user(&mut world, "responder", Some(&["nothing"]), Some(Responses::DEFAULT));
        add_user(&mut world, "mute", Some(&["nothing"]), None);
        layout.start(&mut world);
        (world, layout)
    })
}

#[test]
fn a_response_reaches_the_publisher_with_its_headers_and_acknowledges_the_job() {
    for (mut world, layout) in Layout::each(8) {
        layout.start(&mut world);
        let worker = layout.client(&mut world, "", &format!("{WORKER}SUB done 2\r\n"));
        let caller = layout.client(&mut world, "", "SUB inbox 1\r\n");
        for (header, result) in
            [("Kind: text", "42"), ("Ringbolt-Ack: result", "+TERM"), ("Ringbolt-Ack: result", "")]
        {
            world.say(caller, &publish("jobs inbox", "", "question"));
            let job = one(&mut world, worker);
            world.say(worker, &publish(&format!("{} done", job.reply), header, result));
            let answer = one(&mut world, caller);
            assert_eq!(answer.body, result);
            assert_eq!(answer.headers.contains(header), header == "Kind: text");
            assert_eq!(one(&mut world, worker).subject, "done");
            world.say(worker, &publish(&job.reply, "", "again"));
        }
        world.say(caller, &publish("jobs inbox", "", "question"));
        let job = one(&mut world, worker);
        world.say(worker, &publish(&job.reply, "", ""));
        world.run(3 * SECOND);
        assert_eq!([worker, caller].map(|client| world.messages(client).len()), [0, 0]);
    }
}

#[test]
fn the_first_response_wins_after_a_job_has_moved_to_another_shard() {
    for mut world in World::each(4) {
        Layout::SixteenShards.start(&mut world);
        let slow = world.client(0, "", WORKER);
        let caller =
            world.client(0, "", &format!("SUB inbox 1\r\n{}", publish("jobs inbox", "", "question")));
        let (job, other) = (one(&mut world, slow), world.client(0, "", WORKER));
        world.run(SECOND + SECOND / 2);
        let retry = one(&mut world, other);
        let mut answers = [(slow, job.reply, "slow"), (other, retry.reply, "other")];
        answers.rotate_left(world.seed as usize % 2);
        answers.iter().for_each(|(client, reply, body)| world.say(*client, &publish(reply, "", body)));
        assert_eq!(world.bodies(caller), [answers[0].2]);
    }
}

#[test]
fn a_publisher_cannot_direct_a_result_to_a_subject_that_it_may_not_write() {
    for (mut world, layout) in with_users(12) {
        let worker = layout.client(&mut world, "admin", WORKER);
        let victim = layout.client(&mut world, "admin", "SUB commands 1\r\nSUB results.x 2\r\n");
        let caller = layout.client(&mut world, "caller", "SUB inbox 1\r\n");
        // The jobs wait behind each other, and a second worker makes some of them move.
        let forged = "Ringbolt-Publisher: x/0/0/0";
        let requests =
            ["commands", "inbox", "results.x"].map(|reply| publish(&format!("jobs {reply}"), forged, reply));
        world.say(caller, &requests.concat());
        let other = layout.client(&mut world, "admin", WORKER);
        for client in [other, other, worker] {
            let job = one(&mut world, client);
            assert!(!job.headers.contains("Ringbolt-Publisher"), "{job:?}");
            world.say(client, &publish(&job.reply, "", &job.body));
        }
        assert_eq!([victim, caller].map(|client| world.bodies(client)), [["results.x"], ["inbox"]]);
        for named in ["commands", "results.*", "$JS.API.INFO", "results.x\r\nRingbolt-Result: commands"] {
            world.say(caller, &publish("jobs", &format!("Ringbolt-Result: {named}"), ""));
            assert!(world.text(caller).contains("Permissions Violation for Publish to"), "{named}");
        }
        assert_eq!([worker, other].map(|client| world.messages(client).len()), [0, 0]);
    }
}

#[test]
fn response_permissions_cover_the_result_and_the_reply_header() {
    for (mut world, layout) in with_users(8) {
        let caller = layout.client(&mut world, "caller", "SUB inbox 1\r\n");
        let mute = layout.client(&mut world, "mute", WORKER);
        world.say(caller, &publish("jobs inbox", "", "question"));
        let job = one(&mut world, mute);
        world.say(mute, &publish(&job.reply, "", "forbidden"));
        assert!(world.text(mute).contains("Permissions Violation for Publish to \"inbox\""));
        let responder = layout.client(&mut world, "responder", WORKER);
        world.close(mute);
        let job = one(&mut world, responder);
        world.say(responder, &publish(&job.reply, "", "result"));
        world.say(caller, &publish("jobs inbox", "", "question"));
        let job = one(&mut world, responder);
        assert!(job.headers.contains("Ringbolt-Reply: inbox"));
        world.say(responder, &(publish("inbox", "", "direct") + &publish(&job.reply, "", "")));
        assert_eq!(world.bodies(caller), ["result", "direct"]);
    }
}

#[test]
fn a_named_result_subject_gets_one_outcome_of_each_job() {
    for (mut world, layout) in with_users(8) {
        let worker = layout.client(&mut world, "mute", WORKER);
        let reader = layout.client(&mut world, "admin", "SUB results.x 1\r\n");
        let caller = layout.client(&mut world, "caller", "");
        for (verbs, body, header) in [
            (&["42"][..], "42", ""),
            (&["+WPI", "+ACK"], "", ""),
            (&["+TERM bad input"], "", "Ringbolt-Error: bad input"),
        ] {
            world.say(caller, &publish("jobs", "Ringbolt-Result: results.x", "question"));
            let job = one(&mut world, worker);
            // nats-py copies the headers of the job into its response.
            verbs
                .iter()
                .for_each(|verb| world.say(worker, &publish(&job.reply, "Ringbolt-Result: results.x", verb)));
            let outcome = one(&mut world, reader);
            assert!(outcome.body == body && outcome.headers.contains(header), "{outcome:?}");
            assert!(!outcome.headers.contains("Ringbolt-Result"), "{outcome:?}");
        }
        world.say(caller, &publish("jobs", "Ringbolt-Result: results.x", "question"));
        world.run(4 * SECOND);
        assert!(one(&mut world, reader).headers.contains("Ringbolt-Reason: exhausted"));
    }
}

#[test]
fn a_member_cannot_command_the_stream_of_a_named_result_subject() {
    let mut world = World::new(0);
    Layout::OneShard.start(&mut world);
    let [worker, caller] = [WORKER, "SUB results 1\r\n"].map(|text| world.client(0, "", text));
    world.say(caller, &publish("jobs", "Ringbolt-Result: results\r\nX-Ringbolt-Result: *", "question"));
    let job = one(&mut world, worker);
    world.say(worker, &publish(&job.reply, "Nats-Rollup: all\r\nKind: text", "42"));
    assert_eq!(one(&mut world, caller).headers, "NATS/1.0\r\nKind: text");
}

#[test]
fn a_forged_private_result_does_not_leave_its_account() {
    let mut world = World::new(0);
    (world.access, world.shards_max) = (accounts(&["A", "B"]), 1);
    let mut settings = hub(0);
    settings.leaf_listener.as_mut().expect("a hub").access = world.access.clone();
    world.start(0, &settings);
    let [forger, victim] = ["A", "B"].map(|user| {
        let leaf = world.connect(0, LEAF_PORT);
        let fields =
            format!(r#""user":"{user}","pass":"p","name":"{user}","ringbolt":"9.0.0","headers":true"#);
        world.say(leaf, &format!("CONNECT {{{fields}}}\r\n"));
        leaf
    });
    let info = world.text(forger);
    let server_id =
        info.split("\"server_id\":\"").nth(1).and_then(|rest| rest.split('"').next()).expect("an id");
    let frames = [0, 1]
        .map(|slot| format!("LMSG commands | $RB.result {server_id}/0/{slot}/1/private 6\r\nforged\r\n"));
    for (sender, other) in [(forger, victim), (victim, forger)] {
        world.say(sender, &frames.concat());
        assert!(world.text(sender).contains("forged"), "the frames name both links");
        assert!(!world.text(other).contains("forged"));
    }
}

#[test]
fn another_account_gets_its_reply_but_cannot_name_a_result_subject() {
    for (mut world, layout) in Layout::each(8).filter(|&(_, layout)| layout != Layout::HubAndLeaf) {
        world.access = accounts(&["A", "B"]);
        world.access.links.push(AccountLink {
            kind: LinkKind::Service,
            from: 2,
            pattern: "jobs".into(),
            to: 1,
            mapping: Mapping::Same,
            allows_trace: false,
        });
        layout.start(&mut world);
        let worker = layout.client(&mut world, "A", WORKER);
        let victim = layout.client(&mut world, "A", "SUB commands 1\r\n");
        let caller = layout.client(&mut world, "B", "SUB inbox 1\r\n");
        world.say(caller, &publish("jobs inbox", "Ringbolt-Result: commands", "question"));
        let job = one(&mut world, worker);
        world.say(worker, &publish(&job.reply, "", "42"));
        assert_eq!((world.bodies(caller), world.bodies(victim)), (vec!["42".to_owned()], vec![]));
    }
}
