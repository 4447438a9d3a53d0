//! Every kind of answer that a server sends for a client keeps to that client's permissions.

use super::site::{A, B, FAR, Hop, Site, add_import};
use crate::simulation::cluster::mqtt::device::{Device, v5};
use crate::simulation::cluster::world::{SECOND, World, publish};
use ringbolt_protocol::mqtt::properties::{self, RESPONSE_TOPIC};
use ringbolt_server::sim::mqtt_client;
use ringbolt_shard::auth::LinkKind;
use ringbolt_shard::auth::account_policy::{Destination, SubjectMapping};
use serde_json::json;

const DELETE: &str = "$JS.API.STREAM.DELETE.KEYS";

fn create_keys(site: &mut Site, user: &str) {
    site.create_stream(user, "KEYS", json!({ "subjects": ["key.*"], "allow_direct": true }));
}

#[test]
fn only_the_requester_gets_a_result_or_a_confirmation_on_a_denied_reply_subject() {
    let import = |world: &mut World| add_import(world, LinkKind::Service, (B, "in.*"), (A, "jobs.*"));
    for mut site in Site::each(&Hop::ALL, import) {
        let worker = site.client(FAR, "A", "SUB jobs.* w;ack 1\r\n");
        for (owner, user, subject) in [("A", "a", "jobs.1"), ("B", "b", "in.1")] {
            create_keys(&mut site, owner);
            for (reply, header) in
                [(DELETE, ""), ("key.secret", ""), ("key.secret", "Nats-Expected-Stream: ringbolt")]
            {
                site.log.push(format!("{user} {reply} {header}"));
                let subscription = format!("SUB {reply} 1\r\n");
                let others = [site.near, FAR].map(|host| site.client(host, owner, &subscription));
                let requester = site.near_client(user, &subscription);
                site.say(requester, &publish(&format!("{subject} {reply}"), header, ""));
                site.echo_jobs(worker, SECOND / 10);
                assert_eq!(site.state(owner, "KEYS", "messages"), 0);
                assert_eq!(others.map(|client| site.messages(client).len()), [0, 0]);
                site.exactly(1, requester);
            }
        }
    }
}

#[test]
fn only_the_requester_gets_stored_messages_on_a_denied_reply_subject() {
    for mut site in Site::each(&Hop::ALL, |_| ()) {
        create_keys(&mut site, "A");
        site.call((FAR, "A"), "key.open", "value");
        let config = json!({ "durable_name": "C", "ack_policy": "explicit" });
        let consumer = json!({ "stream_name": "KEYS", "config": config });
        site.call((FAR, "A"), "$JS.API.CONSUMER.CREATE.KEYS.C", &consumer.to_string());
        let others = [site.near, FAR].map(|host| site.client(host, "A", "SUB key.secret 1\r\n"));
        let requester = site.near_client("a", "SUB key.secret 1\r\n");
        let mut ask = |subject: &str| {
            site.say(requester, &publish(&format!("{subject} key.secret"), "", ""));
            site.exactly(1, requester).remove(0)
        };
        assert_eq!(ask("$JS.API.DIRECT.GET.KEYS.key.open").body, "value");
        let pulled = ask("$JS.API.CONSUMER.MSG.NEXT.KEYS.C");
        assert_eq!([pulled.subject, pulled.body], ["key.open", "value"]);
        ask(&pulled.reply);
        assert!(ask("$JS.API.CONSUMER.INFO.KEYS.C").body.contains(r#""num_ack_pending":0"#));
        assert_eq!(others.map(|client| site.messages(client).len()), [0, 0]);
        assert_eq!(site.state("A", "KEYS", "messages"), 1);
    }
}

#[test]
fn a_private_answer_crosses_a_gateway_before_the_interest_in_it() {
    for mut site in Site::each(&[Hop::Gateway, Hop::LeafAndGateway], |_| ()) {
        create_keys(&mut site, "A");
        let worker = site.client(FAR, "A", "SUB jobs w;ack 1\r\n");
        site.stall_interest(true);
        let requester = site.near_client("a", "SUB inbox.* 1\r\n");
        site.say(requester, &(publish("key.open inbox.1", "", "") + &publish("jobs inbox.2", "", "")));
        site.echo_jobs(worker, SECOND / 10);
        site.exactly(2, requester);
    }
}

#[test]
fn an_answer_stays_behind_a_leaf_link_whose_user_is_denied_the_reply_subject() {
    for mut site in Site::each(&[Hop::Leaf, Hop::LeafAndGateway], |_| ()) {
        create_keys(&mut site, "A");
        let worker = site.client(FAR, "A", "SUB jobs w;ack 1\r\n");
        let subscription = "SUB inbox.site.1 1\r\n";
        let others = [site.near, FAR].map(|host| site.client(host, "A", subscription));
        for (user, seen_on_leaf) in [("a", 0), ("A", 2)] {
            let requester = site.near_client(user, subscription);
            let requests =
                ["key.open", "jobs"].map(|subject| publish(&format!("{subject} inbox.site.1"), "", ""));
            site.say(requester, &requests.concat());
            site.echo_jobs(worker, SECOND / 10);
            site.exactly(2, requester);
            assert_eq!(others.map(|client| site.messages(client).len()), [seen_on_leaf, 0]);
        }
    }
}

#[test]
fn a_result_stays_private_when_its_job_moves_to_another_server() {
    for mut site in Site::each(&[Hop::Route, Hop::Leaf], |_| ()) {
        let first = site.near_client("A", "SUB jobs w;ack 1\r\n");
        let [requester, other] = ["a", "A"].map(|user| site.near_client(user, "SUB inbox.1 1\r\n"));
        site.say(requester, &publish("jobs inbox.1", "", ""));
        site.exactly(1, first);
        let second = site.client(FAR, "A", "SUB jobs w;ack 1\r\n");
        site.close(first);
        site.echo_jobs(second, SECOND);
        assert_eq!([requester, other].map(|client| site.messages(client).len()), [1, 0]);
    }
}

#[test]
fn an_exporter_cannot_choose_a_reply_subject_in_the_importing_account() {
    let import = |world: &mut World| add_import(world, LinkKind::Stream, (A, "news.*"), (B, "news.*"));
    for mut site in Site::each(&Hop::ALL, import) {
        create_keys(&mut site, "B");
        site.create_stream("B", "NEWS", json!({ "subjects": ["news.*"] }));
        let worker = site.client(FAR, "B", "SUB news.* w;ack 1\r\n");
        site.near_client("A", &publish("news.1 key.secret", "", ""));
        let job = site.exactly(1, worker).remove(0);
        site.say(worker, &publish(&job.reply, "", "result"));
        assert_eq!(["NEWS", "KEYS"].map(|stream| site.state("B", stream, "messages")), [1, 0]);
    }
}

#[test]
fn only_the_caller_gets_the_answers_of_a_hubs_registry_and_its_agents() {
    for mut site in Site::each(&[Hop::Leaf], |_| ()) {
        let agent = site.client(FAR, "A", "SUB $REG.agent.agent.> w;ack 1\r\n");
        let card = json!({ "name": "echo", "caps": ["echo"], "inbox": "agent" });
        site.say(agent, &publish("$REG.register", "", &card.to_string()));
        let other = site.client(FAR, "A", "SUB inbox.1 1\r\n");
        let caller = site.near_client("a", "SUB inbox.1 1\r\n");
        site.say(caller, &publish("$REG.find inbox.1", "", "{}"));
        assert!(site.exactly(1, caller)[0].body.contains("echo"));
        let near = site.near;
        let mut device = Device::connect_to(&mut site, near, v5("").as_user("a", "p"));
        device.listen(&mut site, "inbox/1", 0);
        device.publish(
            mqtt_client::Message::new("$REG/find", "{}", 0)
                .with(RESPONSE_TOPIC, properties::Value::Text("inbox/1")),
        );
        assert!(device.exactly(&mut site, 1)[0].payload.contains("echo"));
        site.say(caller, &publish("$REG.call.echo inbox.1", "", "question"));
        site.echo_jobs(agent, SECOND / 10);
        // A call that still counted as running would fail now.
        site.close(agent);
        site.run(SECOND);
        assert_eq!(site.bodies(caller), ["question"]);
        assert!(site.messages(other).is_empty());
    }
}

/// The server of such a job may be one that does not check reply subjects.
#[test]
fn a_result_is_never_a_request_to_the_streams() {
    for mut site in Site::each(&Hop::ALL, |_| ()) {
        create_keys(&mut site, "A");
        for host in [site.near, FAR] {
            let worker = site.client(host, "A", "SUB jobs w;ack 1\r\n");
            site.near_client("A", &publish(&format!("jobs {DELETE}"), "", ""));
            site.echo_jobs(worker, SECOND / 10);
            assert_eq!(site.state("A", "KEYS", "messages"), 0);
            site.close(worker);
        }
    }
}

#[test]
fn a_source_in_another_account_cannot_name_a_result_subject() {
    let imports = |world: &mut World| {
        add_import(world, LinkKind::Service, (B, "other.API.>"), (A, "$JS.API.>"));
        add_import(world, LinkKind::Stream, (A, "copies.>"), (B, "copies.>"));
    };
    for mut site in Site::each(&[Hop::Shard, Hop::Route], imports) {
        create_keys(&mut site, "B");
        site.create_stream("A", "JOBS", json!({ "subjects": ["jobs"] }));
        let worker = site.client(FAR, "B", "SUB jobs w;ack;durable 1\r\n");
        site.run(SECOND);
        let mut config = site.info((FAR, "B"), "GROUP_w")["config"].take();
        config["sources"] =
            json!([{ "name": "JOBS", "external": { "api": "other.API", "deliver": "copies" } }]);
        site.call((FAR, "B"), "$JS.API.STREAM.UPDATE.GROUP_w", &config.to_string());
        site.near_client("A", &publish("jobs", "Ringbolt-Result: key.secret\r\nKind: text", "job"));
        let job = site.exactly(1, worker).remove(0);
        site.say(worker, &publish(&job.reply, "", "result"));
        site.run(SECOND);
        assert_eq!(site.state("B", "KEYS", "messages"), 0);
        assert_eq!(job.header("Kind"), Some("text"));
    }
}

#[test]
fn a_result_subject_is_mapped_before_it_is_checked() {
    let mapping = |world: &mut World| {
        for (source, subject) in [("old", "key.new"), ("alias", "key.secret")] {
            let destination = Destination { subject: subject.into(), weight: 100, ..Destination::default() };
            let mapping = SubjectMapping::new(source, vec![destination]).expect("a valid mapping");
            world.access.policy_mut(A).expect("the account").mappings.push(mapping);
        }
    };
    for mut site in Site::each(&[Hop::Shard, Hop::Leaf], mapping) {
        let worker = site.client(FAR, "A", "SUB jobs w;ack 1\r\n");
        let reader = site.client(FAR, "A", "SUB key.* 1\r\nSUB old 2\r\nSUB alias 3\r\n");
        let jobs =
            ["old", "alias"].map(|subject| publish("jobs", &format!("Ringbolt-Result: {subject}"), ""));
        let sender = site.near_client("a", &jobs.concat());
        site.echo_jobs(worker, SECOND / 10);
        assert_eq!(site.exactly(1, reader)[0].subject, "key.new");
        assert!(site.text(sender).contains(r#"Permissions Violation for Publish to "key.secret""#));
    }
}
