//! Requests that have crossed a gateway. The peer stands for a supercluster that has yet to announce the
//! interest in their replies.

use super::peers::{LEAF_LOGIN, ROUTE_LOGIN, fake_peer};
use super::world::{SECOND, World, accounts, denying, hub, leaf, member, publish};
use ringbolt_server::sim::cluster::{LEAF_PORT, ROUTE_PORT, Socket};
use ringbolt_shard::auth::{
    AccountLink, Credential, LinkKind, Mapping, Permissions, Responses, Rules, Secret, User,
};
use ringbolt_shard::metrics::Counter;

const PREFIX: &str = "_GR_.jXch21.Y8ETV2.";

fn request(subject: &str, reply: &str) -> String {
    format!("LMSG {subject} {PREFIX}{reply} 0\r\n\r\n")
}

impl World {
    /// The subjects of the messages that a peer has received.
    fn sent_to(&mut self, peer: Socket) -> Vec<String> {
        self.settle();
        let subject = |line: &str| Some(line.strip_prefix("LMSG ")?.split(' ').next()?.to_owned());
        self.text(peer).lines().filter_map(subject).collect()
    }

    /// Answers the one request that a client has received, and returns its reply subject.
    fn respond(&mut self, client: Socket) -> String {
        let mut requests = self.messages(client);
        assert_eq!(requests.len(), 1);
        let reply = requests.remove(0).reply;
        self.say(client, &publish(&reply, "", "answer"));
        reply
    }
}

#[test]
fn the_reply_of_any_client_returns_with_the_prefix() {
    for mut world in World::each(4) {
        world.start(2, &leaf(hub(2), 1));
        world.cluster(2);
        let peer = fake_peer(&mut world, LEAF_PORT, LEAF_LOGIN);
        for host in 0..3 {
            let (subject, reply) = (format!("ask.{host}"), format!("inbox.{host}"));
            let responder = world.client(host, "", &format!("SUB {subject} q 1\r\n"));
            world.say(peer, &format!("LMSG {subject} + {PREFIX}{reply} q 0\r\n\r\n"));
            assert_eq!(world.respond(responder), reply);
            // The answer may also come from another connection, and in a run.
            world.client(host, "", &publish(&reply, "", "more").repeat(3));
            assert_eq!(world.sent_to(peer), vec![format!("{PREFIX}{reply}"); 4]);
        }
    }
}

#[test]
fn after_two_seconds_a_reply_follows_the_announced_interest() {
    for mut world in World::each(3) {
        world.cluster(2);
        let responder = world.client(1, "", "SUB ask 1\r\n");
        let peer = fake_peer(&mut world, LEAF_PORT, LEAF_LOGIN);
        world.say(peer, &format!("{}LS+ inbox\r\n", request("ask", "inbox")));
        world.respond(responder);
        assert_eq!(world.sent_to(peer), [format!("{PREFIX}inbox")]);
        world.run(3 * SECOND);
        world.say(responder, &publish("inbox", "", ""));
        assert_eq!(world.sent_to(peer), ["inbox"]);
        world.say(peer, "LS- inbox\r\n");
        let mut interest =
            [0, 1].into_iter().flat_map(|host| world.links(host)).flat_map(|link| link.interest);
        assert!(interest.all(|(_, pattern, _)| pattern != "inbox"));
    }
}

/// The requester's server publishes a prefixed reply again, so a subscriber here would receive it twice.
#[test]
fn a_reply_with_other_subscribers_needs_no_prefix_once_its_interest_is_known() {
    let mut world = World::new(1);
    world.cluster(1);
    let (responder, observer) =
        (world.client(0, "", "SUB ask 1\r\n"), world.client(0, "", "SUB inbox 1\r\n"));
    let peer = fake_peer(&mut world, LEAF_PORT, LEAF_LOGIN);
    world.say(peer, &format!("{}LS+ inbox\r\n", request("ask", "inbox")));
    world.respond(responder);
    assert_eq!(world.sent_to(peer), ["inbox"]);
    assert_eq!(world.bodies(observer), ["answer"]);
}

#[test]
fn a_service_of_another_account_answers_with_response_permissions() {
    for mut world in World::each(3) {
        world.access = accounts(&["A"]);
        let permissions = Permissions {
            publish: denying(">"),
            subscribe: Rules::default(),
            responses: Some(Responses::DEFAULT),
        };
        for (name, account) in [("near", 0), ("far", 1)] {
            let user = User::new(name, Credential::Password(Secret::new("p")), account);
            world.access.add_user(User { permissions: Some(permissions.clone()), ..user });
        }
        world.access.links = vec![AccountLink {
            kind: LinkKind::Service,
            from: 0,
            pattern: "far".into(),
            to: 1,
            mapping: Mapping::Same,
            allows_trace: false,
        }];
        world.start(0, &hub(0));
        let peer = fake_peer(&mut world, LEAF_PORT, LEAF_LOGIN);
        for name in ["near", "far"] {
            let responder = world.client(0, name, &format!("SUB {name} 1\r\n"));
            world.say(peer, &request(name, &format!("inbox.{name}")));
            world.respond(responder);
            assert_eq!(world.sent_to(peer), [format!("{PREFIX}inbox.{name}")]);
        }
    }
}

#[test]
fn a_stream_delivery_shows_its_stored_subject_and_is_acknowledged() {
    const ACK: &str = "$JS.ACK.S.C.1.2.3.4.5";
    let mut world = World::new(1);
    world.start(0, &hub(0));
    let client = world.client(0, "", "SUB push 1\r\n");
    let peer = fake_peer(&mut world, LEAF_PORT, LEAF_LOGIN);
    world.say(peer, &request("push", &format!("{ACK}@stored")));
    let delivery = world.messages(client).remove(0);
    assert_eq!((&*delivery.subject, &*delivery.reply), ("stored", ACK));
    world.say(client, &publish(ACK, "", ""));
    assert_eq!(world.sent_to(peer), [format!("{PREFIX}{ACK}")]);
}

#[test]
fn the_prefix_gives_a_leaf_node_no_further_rights() {
    let (mut world, mut settings) = (World::new(1), hub(0));
    let permissions =
        Some(Permissions { publish: denying("no"), subscribe: denying("secret"), responses: None });
    let user = User { permissions, ..User::new("u", Credential::Password(Secret::new("p")), 0) };
    settings.leaf_listener.as_mut().expect("a hub").access.add_user(user);
    world.start(0, &settings);
    let client = world.client(0, "", "SUB ask 1\r\n");
    let peer = fake_peer(&mut world, LEAF_PORT, LEAF_LOGIN);
    for reply in ["$SYS.REQ.SERVER.x.LDM", "$DLQ.x", "$JS.ACK.a.b.1.1.1.1.1@no"] {
        world.say(peer, &request("ask", reply));
        assert!(world.messages(client).is_empty(), "{reply}");
    }
    let observer = world.client(0, "", "SUB > 1\r\n");
    for prefix in [PREFIX, &PREFIX.repeat(2), "$GR.abcd."] {
        world.say(peer, &format!("LMSG {prefix}no 0\r\n\r\nLMSG {prefix}yes 0\r\n\r\n"));
        let subjects: Vec<String> =
            world.messages(observer).into_iter().map(|message| message.subject).collect();
        assert_eq!(subjects, [format!("{prefix}yes")]);
    }
    let requests = ["secret", ">", "$LDS.x"].map(|reply| request("ask", reply));
    world.say(peer, &(requests.concat() + &request("no", "other")));
    world.say(client, &["secret", "other", "$LDS.x"].map(|subject| publish(subject, "", "")).concat());
    assert_eq!(world.sent_to(peer), [""; 0]);
}

#[test]
fn expected_replies_are_bounded_and_end_with_their_link() {
    let mut world = World::new(1);
    world.events_per_check = 256;
    world.start(0, &hub(0));
    let peer = fake_peer(&mut world, LEAF_PORT, LEAF_LOGIN);
    world.say(peer, &(0..4200).map(|number| request("ask", &format!("inbox.{number}"))).collect::<String>());
    world.client(0, "", &publish("inbox.4199", "", ""));
    assert_eq!(world.sent_to(peer), [format!("{PREFIX}inbox.4199")]);
    assert!(world.count(0, Counter::LinkInterest) <= 4096);
    world.close(peer);
    world.run(SECOND);
    assert_eq!(world.count(0, Counter::LinkInterest), 0);
}

#[test]
fn a_route_to_a_server_with_gateways_is_logged() {
    let mut world = World::new(1);
    world.start(0, &member(0, "c", &[]));
    let responder = world.client(0, "", "SUB ask 1\r\n");
    let login = ROUTE_LOGIN.replace(r#""ringbolt":"1""#, r#""gateway_url":"192.0.2.9:7222""#);
    fake_peer(&mut world, ROUTE_PORT, &format!("{login}RMSG $G ask {PREFIX}inbox 0\r\n\r\n"));
    assert_eq!(world.respond(responder), "inbox");
    assert_eq!((world.messages(responder).len(), world.logged("The peer has gateways")), (0, 1));
}
