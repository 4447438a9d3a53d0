//! Subject mappings on links. Permissions apply to the subject on the wire.

use super::peers::{LEAF_LOGIN, fake_peer};
use super::world::{SECOND, World, denying, hub, leaf, member, publish, routes};
use ringbolt_server::sim::cluster::{LEAF_PORT, Socket};
use ringbolt_shard::auth::account_policy::{Destination, SubjectMapping};
use ringbolt_shard::auth::{Credential, Permissions, Rule, Rules, Secret, User};
use ringbolt_shard::cluster::LinkSettings;

impl World {
    /// Adds a mapping to the servers that start from now on.
    pub fn map(&mut self, source: &str, subject: &str) {
        let destination = Destination { subject: subject.into(), weight: 100, ..Destination::default() };
        let mapping = SubjectMapping::new(source, vec![destination]).expect("a valid mapping");
        self.access.policy_mut(0).expect("the global account").mappings.push(mapping);
    }

    fn subjects(&mut self, client: Socket) -> Vec<String> {
        self.messages(client).into_iter().map(|message| message.subject).collect()
    }
}

/// A hub whose leaf user may publish what these rules allow.
fn hub_with(publish: Rules) -> LinkSettings {
    let mut settings = hub(0);
    let permissions = Some(Permissions { publish, subscribe: Rules::default(), responses: None });
    let user = User { permissions, ..User::new("u", Credential::Password(Secret::new("p")), 0) };
    settings.leaf_listener.as_mut().expect("a hub").access.add_user(user);
    settings
}

#[test]
fn a_hub_checks_the_subject_that_a_leaf_node_sends() {
    let allowing = Rules { allow: Rule::parse("old.>").map(|rule| vec![rule]), deny: Vec::new() };
    for (rules, subject, expected) in [
        (denying("old.>"), "old.x", None),
        (denying("new.>"), "old.x", Some("new.x")),
        (allowing.clone(), "old.x", Some("new.x")),
        // Permissions do not apply to service replies, which must not become other subjects.
        (allowing, "_R_.any.x", None),
        (Rules::default(), "to.$DLQ.x.y", None),
    ] {
        let mut world = World::new(1);
        world.map("old.*", "new.$1");
        world.map("*.any.*", "new.$2");
        world.map("to.*.*.*", "$1.$2.$3");
        world.start(0, &hub_with(rules));
        let client = world.client(0, "", "SUB > 1\r\n");
        fake_peer(&mut world, LEAF_PORT, &format!("{LEAF_LOGIN}LMSG {subject} 0\r\n\r\n"));
        assert_eq!(world.subjects(client), expected.as_slice(), "{subject}");
        assert_eq!(world.logged("Publish Violation"), usize::from(expected.is_none()), "{subject}");
    }
}

#[test]
fn a_spoke_checks_the_subject_that_its_hub_sends() {
    for mut world in World::each(3) {
        world.start(0, &hub(0));
        world.map("old.*", "new.$1");
        let mut settings = leaf(hub(1), 0);
        settings.leaf_remotes[0].deny_imports = vec!["new.>".into(), "old.secret".into()];
        world.start(1, &settings);
        world.run(SECOND);
        let client = world.client(1, "", "SUB > 1\r\n");
        world.client(0, "", &["old.x", "old.secret", "new.y"].map(|to| publish(to, "", "")).concat());
        assert_eq!(world.subjects(client), ["new.x"]);
    }
}

#[test]
fn a_mapped_message_of_a_leaf_node_reaches_one_member_of_each_group() {
    for mut world in World::each(4) {
        world.start(2, &leaf(hub(2), 0));
        world.map("old.*", "new.$1");
        world.cluster(2);
        let members = [0, 1, 1].map(|host| world.client(host, "", "SUB new.* q 1\r\n"));
        let remote = world.client(1, "", "SUB new.* r 1\r\n");
        world.client(2, "", &publish("old.x", "", "").repeat(5));
        assert_eq!(members.map(|member| world.messages(member).len()).iter().sum::<usize>(), 5);
        assert_eq!(world.messages(remote).len(), 5);
    }
}

#[test]
fn route_permissions_apply_to_the_subject_that_the_first_node_has_mapped() {
    for (denied, expected) in [("old.>", Some("new.x")), ("new.>", None)] {
        let mut world = World::new(1);
        world.map("old.*", "new.$1");
        world.map("new.*", "newer.$1");
        for host in [0, 1] {
            let mut settings = member(host, "c", &[0]);
            routes(&mut settings).import = denying(denied);
            world.start(host, &settings);
        }
        world.run(2 * SECOND);
        let client = world.client(1, "", "SUB > 1\r\n");
        world.client(0, "", &publish("old.x", "", ""));
        assert_eq!(world.subjects(client), expected.as_slice());
    }
}

#[test]
fn a_job_that_a_leaf_node_replays_enters_the_group_of_a_hub_that_maps_it_once() {
    for mut world in World::each(2) {
        world.start(1, &leaf(hub(1), 0));
        world.client(1, "", &publish("jobs.old", "Ringbolt-Unroutable: dead-letter", ""));
        world.map("jobs.old", "jobs.new");
        world.start(0, &hub(0));
        world.run(5 * SECOND);
        let clients = ["g;ack", ""].map(|group| world.client(0, "", &format!("SUB jobs.* {group} 1\r\n")));
        world.run(SECOND);
        world.replay_dead_letters(1);
        world.run(SECOND);
        assert_eq!(clients.map(|client| world.subjects(client)), [["jobs.new"]; 2]);
    }
}
