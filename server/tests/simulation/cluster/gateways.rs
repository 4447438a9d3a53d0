//! Gateways: replies that overtake interest, queue groups, reloads, and peers that are wrong or slow.

use super::peers::fake_peer;
use super::world::{
    MILLISECOND, SECOND, World, accounts, gateways, hub, leaf, member, publish, url, with_gateways,
};
use ringbolt_server::sim::cluster::{CLIENT_PORT, GATEWAY_PORT, Host, LEAF_PORT, ROUTE_PORT, Socket};
use ringbolt_shard::auth::{AccountLink, Credential, LinkKind, Mapping, Secret, User};
use ringbolt_shard::cluster::{LinkSettings, Role};
use ringbolt_shard::metrics::Counter;

const INFO: &str = "INFO {\"server_id\":\"F\",\"server_name\":\"f\",\"gateway\":\"far\",\"headers\":true,\
                    \"gateway_nrp\":true,\"gateway_iom\":true}\r\n";
const CONNECT: &str = "CONNECT {\"gateway\":\"far\",\"name\":\"F\"}\r\n";

/// A cluster of one server.
fn site(host: Host, name: &str, remotes: &[(&str, Host)]) -> LinkSettings {
    with_gateways(hub(host), (host, name), remotes)
}

/// The clusters `east` on hosts 0 and 1 and `west` on 2 and 3, with a leaf node each on 4 and 5.
pub fn two_regions(world: &mut World, leaf_of: impl Fn(Host, Host) -> LinkSettings) {
    for (host, name, other) in [
        (0, "east", ("west", 2)),
        (1, "east", ("west", 3)),
        (2, "west", ("east", 1)),
        (3, "west", ("east", 0)),
    ] {
        world.start(host, &with_gateways(member(host, name, &[host & 2]), (host, name), &[other]));
    }
    world.start(4, &leaf_of(4, 1));
    world.start(5, &leaf_of(5, 2));
    world.run(3 * SECOND);
}

impl World {
    fn outbound(&self, host: Host) -> Vec<String> {
        self.status(host).gateways.into_iter().map(|(name, _)| name).collect()
    }

    /// The number of messages that each client has received.
    fn counts<const N: usize>(&mut self, clients: [Socket; N]) -> [usize; N] {
        clients.map(|client| self.messages(client).len())
    }
}

#[test]
fn a_reply_waits_for_an_inbox_whose_announcement_is_behind_a_mesh_backlog() {
    for mut world in World::each(4) {
        (world.shards_min, world.shards_max) = (3, 3);
        two_regions(&mut world, |host, of| leaf(hub(host), of));
        let responder = world.client(2, "", "SUB ask 1\r\n");
        if world.seed % 2 == 1 {
            world.client(1, "", "SUB inbox.> 1\r\n");
        }
        for (host, server) in [(0, 0), (1, 1), (4, 1)] {
            let requester = world.client(host, "", "");
            for (from, to) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
                let inbox = format!("inbox.{host}.{from}.{to}");
                let bodies = ["x".repeat(1 + 1000 * usize::from(from)), "last".to_owned()];
                let replies = bodies.each_ref().map(|body| publish(&inbox, "", body)).concat();
                world.delay_mesh(server, (from, to), 200 * MILLISECOND);
                world.say(requester, &format!("SUB {inbox} {from}{to}\r\nPUB ask {inbox} 0\r\n\r\n"));
                world.exactly(1, responder);
                world.say(responder, &replies);
                world.run(300 * MILLISECOND);
                let received = Vec::from_iter(world.messages(requester).into_iter().map(|reply| reply.body));
                assert!(received == bodies, "{} replies on {inbox}", received.len());
            }
        }
    }
}

#[test]
fn the_first_request_of_a_connection_is_answered_before_its_interest_arrives() {
    for mut world in World::each(4) {
        two_regions(&mut world, |host, of| leaf(hub(host), of));
        for (from, to) in [0, 1, 4].into_iter().flat_map(|from| [2, 3, 5].map(|to| (from, to))) {
            let (subject, inbox) = (format!("ask.{from}.{to}"), format!("inbox.{from}.{to}"));
            let responder = world.client(to, "", &format!("SUB {subject} q 1\r\n"));
            world.stall_interest(true);
            let request = publish(&format!("{subject} {inbox}.1"), "A: b", "");
            let requester = world.client(from, "", &format!("SUB {inbox}.* 1\r\n{request}"));
            let reply = world.exactly(1, responder).remove(0).reply;
            assert_eq!(reply, format!("{inbox}.1"), "clients see no prefix");
            world.say(responder, &publish(&reply, "C: d", "early"));
            assert_eq!(world.exactly(1, requester)[0].header("C"), Some("d"), "{from} to {to}");
            world.stall_interest(false);
            world.say(responder, &publish(&reply, "", "with both"));
            world.run(3 * SECOND);
            world.say(responder, &publish(&reply, "", "late"));
            assert_eq!(world.bodies(requester), ["with both", "late"]);
        }
    }
}

#[test]
fn imports_apply_once_across_a_gateway() {
    for mut world in World::each(4) {
        world.access = accounts(&["A", "B"]);
        let import = |kind, (from, pattern): (u16, &str), to, mapping| AccountLink {
            kind,
            from,
            pattern: pattern.into(),
            to,
            mapping,
            allows_trace: false,
        };
        world.access.links = vec![
            import(LinkKind::Service, (2, "help"), 1, Mapping::Same),
            import(LinkKind::Stream, (1, "news"), 2, Mapping::Prefix("from".into())),
        ];
        two_regions(&mut world, |host, _| hub(host));
        let [far, near] = [(); 2].map(|()| world.pick(&[0, 1]));
        let responder = world.client(2 + far, "A", "SUB help 1\r\n");
        let readers = [0, 1, 2, 3].map(|host| world.client(host, "B", "SUB from.news 1\r\n"));
        world.stall_interest(true);
        let requester = world.client(near, "B", &format!("SUB inbox 1\r\n{}", publish("help inbox", "", "")));
        let reply = world.exactly(1, responder).remove(0).reply;
        world.say(responder, &(publish(&reply, "", "answer") + &publish("news", "", "")));
        assert_eq!(world.bodies(requester), ["answer"]);
        assert_eq!(world.counts(readers), [1; 4]);
    }
}

#[test]
fn a_queue_group_is_served_in_its_cluster_and_then_by_the_nearest() {
    for mut world in World::each(3) {
        // A measured round trip takes one to five delays here, because reads of a socket are merged.
        world.delays.insert(3, 40_000_000);
        world.delays.insert(4, 4_000_000);
        for host in [0, 1] {
            world.start(host, &with_gateways(member(host, "own", &[0]), (host, "own"), &[("far", 3)]));
        }
        world.start(2, &leaf(hub(2), 1));
        world.start(3, &site(3, "far", &[]));
        world.start(4, &site(4, "near", &[("far", 3)]));
        world.run(12 * SECOND);
        let members = [1, 2, 4, 3].map(|host| world.client(host, "", "SUB jobs q 1\r\n"));
        let (publisher, listener) = (world.client(0, "", ""), world.client(3, "", "SUB jobs 1\r\n"));
        let publish_ten = |world: &mut World| {
            world.say(publisher, &publish("jobs", "", "").repeat(10));
            assert_eq!(world.counts([listener]), [10]);
            world.counts(members)
        };
        for (index, &member) in members.iter().enumerate() {
            assert_eq!(
                publish_ten(&mut world),
                std::array::from_fn(|other| 10 * usize::from(other == index))
            );
            world.say(member, "UNSUB 1\r\n");
        }
        members.iter().for_each(|&member| world.say(member, "SUB jobs q 1\r\n"));
        assert_eq!(publish_ten(&mut world), [10, 0, 0, 0]);
    }
}

#[test]
fn a_group_keeps_its_interest_until_its_last_leaf_node_has_left() {
    for mut world in World::each(3) {
        two_regions(&mut world, |host, _| leaf(hub(host), 2));
        let members = [4, 5].map(|host| world.client(host, "", "SUB jobs q 1\r\n"));
        let publisher = world.client(0, "", &publish("jobs", "", "").repeat(20));
        assert_eq!(world.counts(members).iter().sum::<usize>(), 20);
        world.kill(4);
        world.run(SECOND);
        world.say(publisher, &publish("jobs", "", "").repeat(20));
        assert_eq!(world.counts([members[1]]), [20]);
    }
}

#[test]
fn a_leaf_cluster_that_dials_two_clusters_is_warned() {
    let mut world = World::new(1);
    two_regions(&mut world, |host, of| leaf(member(host, "edge", &[4]), of));
    assert!(world.logged("leaf nodes of two clusters") > 0);
    let mut world = World::new(1);
    two_regions(&mut world, |host, _| leaf(member(host, "edge", &[4]), host - 4));
    assert_eq!(world.logged("leaf nodes of two clusters"), 0);
}

#[test]
fn a_reload_adds_and_removes_clusters_and_keeps_the_others() {
    for mut world in World::each(3) {
        let strict = |remotes: &[(&str, Host)]| {
            let mut settings = site(0, "own", remotes);
            gateways(&mut settings).rejects_unknown = true;
            settings
        };
        world.start(0, &strict(&[("a", 1)]));
        world.start(1, &site(1, "a", &[]));
        world.start(2, &site(2, "b", &[("a", 1)]));
        world.run(2 * SECOND);
        assert_eq!([0, 1, 2].map(|host| world.outbound(host).len()), [1, 2, 1]);
        assert!(world.logged("not in the list of gateways") > 0);
        let access = world.access.clone();
        world.reload(0, &access, &strict(&[("a", 1), ("b", 2)]));
        world.run(2 * SECOND);
        assert_eq!([0, 1, 2].map(|host| world.outbound(host).len()), [2; 3]);
        assert_eq!(world.count(0, Counter::LinksLost), 0);
        world.reload(0, &access, &strict(&[("b", 2)]));
        world.run(2 * SECOND);
        assert!(world.links(0).iter().all(|link| link.cluster == "b"));
        assert_eq!((world.links(0).len(), world.count(0, Counter::LinksLost)), (2, 2));
    }
}

#[test]
fn discovered_clusters_are_dialled_with_the_configured_login() {
    let mut world = World::new(1);
    for (host, name) in [(0, "a"), (1, "b"), (2, "c"), (3, "stranger")] {
        let mut settings = site(host, name, &[("a", 0)][..host.min(1).into()]);
        let own = gateways(&mut settings);
        own.access.add_user(User::new("g", Credential::Password(Secret::new("p")), 0));
        (own.login.user, own.login.password) = ("g".into(), if host < 3 { "p" } else { "wrong" }.into());
        world.start(host, &settings);
    }
    world.run(2 * SECOND);
    assert_eq!([0, 1, 2, 3].map(|host| world.outbound(host).len()), [2, 2, 2, 0]);
    assert!(world.logged("the peer reports: Authorization Violation") > 0);
}

#[test]
fn a_wrong_port_or_name_is_explained() {
    for (port, name, line) in [
        (CLIENT_PORT, "b", "not a gateway port"),
        (ROUTE_PORT, "b", "not a gateway port"),
        (LEAF_PORT, "b", "not a gateway port"),
        (GATEWAY_PORT, "c", "belongs to cluster \"b\", and not to \"c\""),
    ] {
        let (mut world, mut settings) = (World::new(1), site(0, "a", &[(name, 1)]));
        gateways(&mut settings).remotes[0].urls = vec![url(1, port)];
        world.start(1, &with_gateways(member(1, "b", &[]), (1, "b"), &[]));
        world.start(0, &settings);
        world.run(SECOND);
        assert!(world.logged(line) > 0 && world.outbound(0).is_empty(), "{port}");
    }
}

#[test]
fn invalid_input_closes_only_its_gateway() {
    let mut world = World::new(2);
    world.start(0, &site(0, "own", &[]));
    world.start(1, &site(1, "other", &[("own", 0)]));
    world.run(SECOND);
    let login = &format!("{CONNECT}{INFO}");
    for (text, line) in [
        (String::new(), "timed out waiting for CONNECT"),
        (INFO.to_owned(), "was not CONNECT"),
        ("PING\r\n".to_owned(), "was not CONNECT"),
        (CONNECT.to_owned(), "timed out waiting for INFO"),
        ("CONNECT {\"name\":\"route\"}\r\n".to_owned(), "attempted to connect to gateway port"),
        (CONNECT.replace("far", "own"), "has the name of this one"),
        (CONNECT.replace("far", "a b"), "is not valid"),
        (format!("{CONNECT}RMSG $G a 0\r\n\r\n"), "unexpected operation"),
        (login.replace("\"f\"", "\"n0\""), "duplicate name"),
        (login.replace("gateway_iom", "x"), "no interest-only mode"),
        (format!("{login}RS+ $G a\r\n"), "sent interest on the gateway that it had dialled"),
    ] {
        let before = world.logged(line);
        let peer = fake_peer(&mut world, GATEWAY_PORT, &text);
        world.run(3 * SECOND);
        assert!(world.is_closed(peer) && world.logged(line) > before, "{text}");
    }
    let subscriber = world.client(1, "", "SUB intact 1\r\n");
    world.client(0, "", &publish("intact", "", ""));
    assert_eq!((world.counts([subscriber]), world.count(1, Counter::LinksLost)), ([1], 0));
}

#[test]
fn the_handshake_and_its_first_message_may_be_split_at_every_byte() {
    let mut world = World::new(3);
    world.start(0, &site(0, "own", &[]));
    let subscriber = world.client(0, "", "SUB a q 1\r\nSUB a q 2\r\n");
    let text = format!("{CONNECT}PING\r\n{INFO}A- B\r\nRMSG $G a + _GR_.jXch21.Y8ETV2.r q 2\r\nhi\r\n");
    for at in 1..text.len() {
        let peer = fake_peer(&mut world, GATEWAY_PORT, &text[..at]);
        world.say(peer, &text[at..]);
        assert_eq!(
            world.messages(subscriber).into_iter().map(|own| own.reply + &own.body).collect::<Vec<_>>(),
            ["rhi"]
        );
        let heard = world.text(peer);
        let switch = heard.find("\"gateway_cmd\":3,\"gateway_cmd_payload\":\"JEc=\"");
        assert!(switch.is_some() && switch < heard.find("RS+ $G a q 1\r\n"), "{heard}");
        world.close(peer);
    }
}

#[test]
fn a_slow_cluster_slows_no_publisher() {
    for mut world in World::each(3) {
        world.start(0, &site(0, "own", &[("slow", 1)]));
        world.start(1, &site(1, "slow", &[]));
        world.run(SECOND);
        let (_remote, local) = (world.client(1, "", "SUB a 1\r\n"), world.client(0, "", "SUB a 1\r\n"));
        let publisher = world.client(0, "", "");
        // The peer still reads, so it does not count as stalled.
        world.delays.insert(1, 50_000_000);
        let (started, mut received) = (world.now, 0);
        for _ in 0..100 {
            world.write(publisher, publish("a", "", &"x".repeat(1000)).repeat(10).as_bytes());
            world.run(10_000_000);
            received += world.text(local).matches("MSG a").count();
        }
        assert!(received > 950, "{received} in {} ns", world.now.since(started));
        assert!(world.logged("Slow Consumer") > 0 && world.count(0, Counter::LinksLost) > 0);
        world.delays.clear();
        // The first subscriber never reads, and may be disconnected.
        world.client(1, "", "SUB b 1\r\n");
        world.run(3 * SECOND);
        assert!(world.links(0).iter().any(|link| link.role == Role::Outbound && !link.interest.is_empty()));
    }
}

/// The time in which a burst reaches a local subscriber, after a leaf link has been congested for `nanos`.
fn time_of_burst(near: Host, nanos: u64) -> u64 {
    let mut world = World::new(0);
    world.start(0, &hub(0));
    world.start(1, &leaf(hub(1), 0));
    world.run(SECOND);
    world.client(1 - near, "", "SUB a 1\r\n");
    let local = world.client(near, "", "SUB a 1\r\n");
    let publisher = world.client(near, "", "");
    let send = |world: &mut World, kilobytes: usize| {
        let started = world.now;
        for _ in 0..kilobytes / 5 {
            world.write(publisher, publish("a", "", &"x".repeat(1000)).repeat(5).as_bytes());
            let mut received = 0;
            while received < 5 {
                assert!(world.now.since(started) < SECOND);
                world.run(MILLISECOND / 10);
                received += world.arrived(local).len();
            }
        }
        world.now.since(started)
    };
    world.delays.insert(1 - near, 50 * MILLISECOND);
    send(&mut world, 120);
    world.run(nanos);
    send(&mut world, 100)
}

#[test]
fn a_leaf_link_throttles_no_publisher_once_it_has_proved_slow() {
    for near in [0, 1] {
        let at_first = time_of_burst(near, 0);
        let later = time_of_burst(near, 85 * MILLISECOND);
        assert!(2 * later < at_first, "{later} ns after {at_first} ns");
    }
}

#[test]
fn a_second_prefix_hides_no_reply_subject_of_a_leaf_node() {
    let mut world = World::new(1);
    world.start(0, &site(0, "own", &[("other", 1)]));
    world.start(1, &site(1, "other", &[]));
    world.run(SECOND);
    let subscriber = world.client(1, "", "SUB a 1\r\n");
    let (peer, prefix) = (fake_peer(&mut world, LEAF_PORT, super::peers::LEAF_LOGIN), "_GR_.aaaaaa.bbbbbb.");
    for reply in ["$JS.ACK.S.C.1.1.1.1.0@$EVENTS.x", "$SYS.REQ.x"] {
        world.say(peer, &format!("LMSG a {prefix}{prefix}{reply} 0\r\n\r\n"));
    }
    world.say(peer, &format!("LMSG a {prefix}inbox 0\r\n\r\n"));
    assert_eq!(world.exactly(1, subscriber)[0].reply, "inbox");
}
