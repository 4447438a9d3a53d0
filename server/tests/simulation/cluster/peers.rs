//! Peers that are misconfigured, unauthenticated, slow or broken.

use super::world::{SECOND, World, accounts, denying, hub, leaf, member, publish, routes, url};
use ringbolt_server::sim::cluster::{CLIENT_PORT, LEAF_PORT, ROUTE_PORT, Socket};
use ringbolt_shard::auth::{Credential, Permissions, Rule, Rules, Secret, User, Verdict};
use ringbolt_shard::cluster::{LinkSettings, Url};
use ringbolt_shard::metrics::Counter;

pub const ROUTE_LOGIN: &str =
    "CONNECT {}\r\nINFO {\"server_id\":\"F\",\"headers\":true,\"ringbolt\":\"1\"}\r\n";
pub const LEAF_LOGIN: &str =
    "CONNECT {\"name\":\"f\",\"headers\":true,\"user\":\"u\",\"pass\":\"p\",\"ringbolt\":\"1\"}\r\n";

pub fn fake_peer(world: &mut World, port: u16, text: &str) -> Socket {
    let socket = world.connect(0, port);
    world.say(socket, text);
    socket
}

fn assert_cluster_is_intact(world: &mut World) {
    let subscriber = world.client(1, "", "SUB intact 1\r\n");
    world.client(0, "", &publish("intact", "", "yes"));
    assert_eq!((world.bodies(subscriber), world.count(1, Counter::LinksLost)), (vec!["yes".to_owned()], 0));
}

#[test]
fn invalid_input_is_logged_and_closes_only_its_link() {
    let mut world = World::new(2);
    world.cluster(2);
    for (port, login, text, line) in [
        (ROUTE_PORT, "", "", "timed out waiting for CONNECT"),
        (ROUTE_PORT, "", "RS+ $G >\r\n", "was not CONNECT"),
        (LEAF_PORT, "", "INFO {}\r\n", "was not CONNECT"),
        (LEAF_PORT, "", "LMSG s 4000\r\n", "was not CONNECT"),
        (ROUTE_PORT, "", "\x16\x03\x01", "the peer uses TLS"),
        (ROUTE_PORT, "", "CONNECT {\"lang\":\"go\"}\r\n", "attempted to connect to route port"),
        (LEAF_PORT, "", "CONNECT {\"pass\":\r\n", "not valid JSON"),
        (LEAF_PORT, "", "CONNECT {\"cluster\":\"a\\r\\nb\"}\r\n", "cannot contain spaces"),
        (LEAF_PORT, "", "CONNECT {\"cluster\":\"c\"}\r\n", "same cluster name"),
        (
            ROUTE_PORT,
            "CONNECT {}\r\n",
            "INFO {\"server_id\":\"F\",\"server_name\":\"n0\"}\r\n",
            "duplicate name",
        ),
        (ROUTE_PORT, ROUTE_LOGIN, "RS+ $G s q\r\n", "invalid protocol operation arguments"),
        (ROUTE_PORT, ROUTE_LOGIN, "RMSG $G s 999999999\r\n", "maximum payload violation"),
        (ROUTE_PORT, ROUTE_LOGIN, "", "Stale Connection"),
        (LEAF_PORT, LEAF_LOGIN, LEAF_LOGIN, "CONNECT was repeated"),
        (LEAF_PORT, LEAF_LOGIN, &format!("LS+ {}", "s".repeat(70_000)), "maximum control line exceeded"),
    ] {
        world.log.clear();
        let peer = fake_peer(&mut world, port, &format!("{login}{text}"));
        world.run(if text.is_empty() { 16 * SECOND } else { 0 });
        assert!(world.is_closed(peer) && world.logged(line) == 1, "{line}");
    }
    assert_cluster_is_intact(&mut world);
}

#[test]
fn frames_with_random_arguments_harm_nobody() {
    const WORDS: [&str; 21] = [
        "_GR_.aaaaaa.bbbbbb.s",
        "_GR_.aaaaaa.bbbbbb.$JS.ACK.a.b.1.2.3.4.5@t",
        "s",
        "s",
        "s.*",
        ">",
        "a..b",
        "\u{1}",
        "w",
        "w",
        "0",
        "9.9",
        "_R_.x",
        "$SYS.REQ.SERVER.PING",
        "$RB.streams",
        "$RB.offer 0.1 65535",
        "$RB.taken 0.0",
        "$RB.refused",
        "$RB.unwanted 0.1",
        "$JS.ACK.a.b.1.2.3.4.5@t",
        "$JS.ACK.a.b.1.2.3.4.5@",
    ];
    for mut world in World::each(8) {
        world.cluster(2);
        let clients = [0, 0, 1].map(|host| world.client(host, "", "SUB s w;ack 1\r\nSUB > 2\r\n"));
        let (port, login, account) =
            world.pick(&[(ROUTE_PORT, ROUTE_LOGIN, "$G"), (LEAF_PORT, LEAF_LOGIN, "")]);
        let mut peer = fake_peer(&mut world, port, login);
        for _ in 0..300 {
            let [one, two, three, four] = [(); 4].map(|()| world.pick(&WORDS));
            let frames = [
                format!("RS+ {account} {one} {two} 999999999\r\n"),
                format!("RS+ {account} {one}\r\nRS- {account} {two} {three}\r\n"),
                format!("RMSG {account} {one} + {two} {three} {four} 1\r\nx\r\n"),
                format!("HMSG {account} s | {two} {three} 1 2\r\nxy\r\n"),
                format!("RMSG {account} {one} 0\r\n\r\n").repeat(3),
            ];
            let frame = &frames[world.below(frames.len())];
            world.say(peer, frame);
            world.write(clients[0], publish("s", "", "x").as_bytes());
            if world.is_closed(peer) {
                peer = fake_peer(&mut world, port, login);
            }
        }
        assert!(clients.iter().all(|&client| world.messages(client).len() >= 300));
        assert_cluster_is_intact(&mut world);
    }
}

#[test]
fn a_peer_that_does_not_read_is_disconnected_and_delays_no_route() {
    for mut world in World::each(3) {
        world.cluster(2);
        let peer = fake_peer(&mut world, LEAF_PORT, &format!("{LEAF_LOGIN}LS+ s\r\n"));
        let (subscriber, publisher) = (world.client(0, "", "SUB s 1\r\n"), world.client(1, "", ""));
        for _ in 0..20 {
            world.say(publisher, &publish("s", "", &"x".repeat(2000)).repeat(10));
            assert_eq!(world.messages(subscriber).len(), 10);
        }
        assert!(world.is_closed(peer) && world.logged("Slow Consumer Detected") == 1);
        assert_cluster_is_intact(&mut world);
    }
}

#[test]
fn a_misconfigured_server_is_refused_with_the_reason() {
    let dialling = |url: Url| {
        let mut settings = member(1, "c", &[]);
        routes(&mut settings).urls.push(url);
        settings
    };
    let with_login = dialling(Url { user: "u".into(), password: "p".into(), ..url(0, ROUTE_PORT) });
    let mut wrong_port = leaf(hub(1), 0);
    wrong_port.leaf_remotes[0].urls = vec![url(0, ROUTE_PORT)];
    for (settings, verdict, line) in [
        (member(1, "c", &[0]), Verdict::Proven, "no credentials"),
        (with_login.clone(), Verdict::Unproven, "the peer reports: Authorization Violation"),
        (LinkSettings { cluster_name: "d".into(), ..with_login.clone() }, Verdict::Proven, "does not match"),
        (dialling(url(0, CLIENT_PORT)), Verdict::Proven, "not a route port"),
        (dialling(url(0, LEAF_PORT)), Verdict::Proven, "not a route port"),
        (wrong_port, Verdict::Proven, "not a leaf node port"),
        (dialling(url(9, ROUTE_PORT)), Verdict::Proven, "Error trying to connect to route 192.0.2.9:6222"),
        (with_login, Verdict::Proven, "Route connection created"),
    ] {
        let (mut world, mut first) = (World::new(1), member(0, "c", &[]));
        routes(&mut first).access.add_user(User::new("u", Credential::Password(Secret::new("$2a$04$x")), 0));
        world.verdict = verdict;
        world.start(0, &first);
        world.start(1, &settings);
        world.run(4 * SECOND);
        assert!(world.logged(line) > 0 && world.count(1, Counter::LinkDials) <= 4, "{line}");
        assert_eq!(world.count(1, Counter::LinksEstablished), if line.ends_with("created") { 4 } else { 0 });
    }
}

#[test]
fn a_hub_enforces_the_permissions_of_a_leaf_node_and_their_withdrawal() {
    let (mut world, mut settings) = (World::new(0), hub(0));
    let permissions =
        Some(Permissions { publish: denying("in"), subscribe: denying("out"), responses: None });
    let user = User { permissions, ..User::new("u", Credential::Password(Secret::new("p")), 0) };
    settings.leaf_listener.as_mut().expect("a hub").access.add_user(user);
    world.start(0, &settings);
    let client = world.client(0, "", "SUB > 1\r\n");
    let frames = ["in", "$DLQ.x", "$JS.API.INFO", "s $EVENTS.x", "fine"]
        .map(|subject| format!("LMSG {subject} 0\r\n\r\n"));
    let peer = fake_peer(&mut world, LEAF_PORT, &format!("{LEAF_LOGIN}LS+ >\r\n{}", frames.concat()));
    assert_eq!(world.messages(client).iter().map(|message| &message.subject).collect::<Vec<_>>(), ["fine"]);
    world.read(peer);
    world.say(client, &(publish("out", "", "") + &publish("in", "", "")));
    assert_eq!((&*world.text(peer), world.logged("Publish Violation")), ("LMSG in 0\r\n\r\n", 4));
    for (settings, is_closed) in [(settings, false), (hub(0), true)] {
        world.reload(0, &Default::default(), &settings);
        world.settle();
        assert_eq!(world.is_closed(peer), is_closed);
    }
}

#[test]
fn a_reconnecting_peer_replaces_its_half_open_link() {
    for (port, login) in [(ROUTE_PORT, ROUTE_LOGIN), (LEAF_PORT, LEAF_LOGIN)] {
        let mut world = World::new(4);
        world.cluster(1);
        let links = [(); 2].map(|()| fake_peer(&mut world, port, login));
        assert_eq!(links.map(|link| world.is_closed(link)), [true, false]);
    }
}

#[test]
fn a_loop_of_leaf_nodes_is_broken_in_any_start_order() {
    for mut world in World::each(12) {
        let size = world.pick(&[2, 3, 4]);
        let mut hosts: Vec<u8> = (0..size).collect();
        hosts.sort_by_cached_key(|_| world.below(100));
        for &host in &hosts {
            world.start(host, &leaf(hub(host), (host + 1) % size));
            let nanos = world.pick(&[0, SECOND]);
            world.run(nanos);
        }
        world.run(5 * SECOND);
        assert!(world.logged("Loop detected") > 0);
        let clients: Vec<Socket> = hosts.iter().map(|&host| world.client(host, "", "SUB s 1\r\n")).collect();
        world.say(clients[0], &publish("s", "", "once"));
        assert!(clients.iter().all(|&client| world.messages(client).len() <= 1));
    }
}

#[test]
fn an_echoed_loop_subject_disconnects_nobody_else() {
    for mut world in World::each(6) {
        world.cluster(2);
        let settings = leaf(hub(2), world.pick(&[0, 1]));
        world.start(2, &settings);
        world.run(SECOND);
        let peer = fake_peer(&mut world, LEAF_PORT, LEAF_LOGIN);
        let mut links = [0, 1].into_iter().flat_map(|host| world.links(host)).flat_map(|link| link.interest);
        let subject = links.find(|(_, pattern, _)| pattern.starts_with("$LDS.")).expect("a loop subject").1;
        drop(links);
        assert!(world.text(peer).contains(&subject));
        world.say(peer, &format!("LS+ {subject}\r\n"));
        assert!(world.is_closed(peer) && world.count(2, Counter::LinksLost) == 0);
        // Nor does it help to announce the subject while its owner is away.
        let access = world.access.clone();
        world.reload(2, &access, &hub(2));
        world.run(SECOND);
        fake_peer(&mut world, LEAF_PORT, &format!("{LEAF_LOGIN}LS+ {subject}\r\n"));
        world.reload(2, &access, &settings);
        world.run(SECOND);
        assert_eq!([Counter::Leaves, Counter::LinksLost].map(|counter| world.count(2, counter)), [1, 1]);
    }
}

#[test]
fn isolated_leaf_nodes_reach_only_the_hub() {
    let mut world = World::new(0);
    world.start(0, &LinkSettings { isolates_leaves: true, ..hub(0) });
    [1, 2].into_iter().for_each(|host| world.start(host, &leaf(hub(host), 0)));
    world.run(SECOND);
    let clients = [world.client(0, "", "SUB up 1\r\n"), world.client(1, "", "SUB across 1\r\n")];
    world.client(2, "", &(publish("up", "", "") + &publish("across", "", "")));
    assert_eq!(clients.map(|client| world.messages(client).len()), [1, 0]);
}

#[test]
fn a_leaf_node_is_paused_at_the_rate_limit_of_a_client() {
    for mut world in World::each(3) {
        (world.rates.messages.connection, world.rates.burst_nanos) = (100, SECOND / 10);
        world.start(0, &hub(0));
        let client = world.client(0, "", "SUB s 1\r\n");
        fake_peer(
            &mut world,
            LEAF_PORT,
            &format!("{LEAF_LOGIN}{}", format!("LMSG s 300\r\n{:300}\r\n", "").repeat(200)),
        );
        let counts = [(); 3].map(|()| {
            world.run(SECOND);
            world.messages(client).len()
        });
        assert!(counts[0] < 150 && counts.iter().sum::<usize>() == 200, "{counts:?}");
    }
}

#[test]
fn jetstream_requests_reach_the_system_account_of_a_nats_server() {
    let mut world = World::new(2);
    world.access = accounts(&["A", "$SYS"]);
    world.cluster(1);
    let peer = fake_peer(
        &mut world,
        ROUTE_PORT,
        &(ROUTE_LOGIN.replace("ringbolt", "go") + "RS+ $SYS $JS.API.>\r\n"),
    );
    let client = world.client(0, "A", &format!("SUB inbox 1\r\n{}", publish("$JS.API.INFO inbox", "", "")));
    let text = world.text(peer);
    assert!(
        text.contains("RS+ $SYS _R_.") && text.contains(r#"{"acc":"A","cluster":"c","server":"n0"}"#),
        "{text}"
    );
    let reply = text.split_once("HMSG $SYS $JS.API.INFO ").and_then(|(_, rest)| rest.split(' ').next());
    world.say(peer, &format!("RMSG $SYS {} 2\r\nok\r\n", reply.expect("a request")));
    assert_eq!(world.bodies(client), ["ok"]);
}

#[test]
fn a_default_domain_stands_for_the_local_api() {
    for (domain, subjects) in
        [("hub", ["$JS.hub.API.INFO", "$JS.hub.API.$KV.b.k"]), ("", ["$JS.API.INFO", "$KV.b.k"])]
    {
        let mut world = World::new(2);
        world.start(0, &LinkSettings { default_domains: vec![("$G".into(), domain.into())], ..hub(0) });
        let peer = fake_peer(&mut world, LEAF_PORT, &format!("{LEAF_LOGIN}LS+ >\r\n"));
        world.read(peer);
        world.client(0, "", &(publish("$JS.API.INFO", "", "") + &publish("$KV.b.k", "", "")));
        assert_eq!(world.text(peer), subjects.map(|subject| format!("LMSG {subject} 0\r\n\r\n")).concat());
    }
}

#[test]
fn a_leaf_node_cannot_get_around_its_permissions() {
    let (mut world, mut settings) = (World::new(2), hub(0));
    let rules =
        Rules { allow: ["ok.>", "jobs w"].into_iter().map(Rule::parse).collect(), ..denying("ok.q v") };
    let permissions = Some(Permissions { publish: rules.clone(), subscribe: rules, responses: None });
    for name in ["u", "other"] {
        let user = User {
            permissions: permissions.clone(),
            ..User::new(name, Credential::Password(Secret::new("p")), 0)
        };
        settings.leaf_listener.as_mut().expect("a hub").access.add_user(user);
    }
    world.start(0, &settings);
    let (client, peer) = (world.client(0, "", "SUB > 1\r\n"), fake_peer(&mut world, LEAF_PORT, LEAF_LOGIN));
    fake_peer(&mut world, LEAF_PORT, &LEAF_LOGIN.replace("\"u\"", "\"other\""));
    for (subjects, body, arrives) in [
        ("$JS.ACK.S.C.1.0.0.0.0 ok.in", "+ACK", 1),
        ("$JS.ACK.S.C.1.0.0.0.0 ok.in", "+NXT", 0),
        ("ok.x $JS.ACK.a.b.1.1.1.1.1@ok.y", "", 1),
        ("ok.x $JS.ACK.a.b.1.1.1.1.1@admin", "", 0),
        ("ok.x $SYS.REQ.SERVER.x.LDM", "", 0),
        (&format!("ok.x {}", "r".repeat(600)), "", 0),
        ("ok.x", &"x".repeat(4097), 0),
    ] {
        world.say(peer, &format!("LMSG {subjects} {}\r\n{body}\r\n", body.len()));
        assert_eq!(world.messages(client).len(), arrives, "{subjects}");
    }
    world.say(peer, "LS+ >\r\nLS+ ok.* v 1\r\n");
    world.read(peer);
    world.say(client, &["_R_.x", "jobs", "ok.q"].map(|subject| publish(subject, "", "")).concat());
    assert_eq!(world.text(peer), "LMSG ok.q 0\r\n\r\n");
}

#[test]
fn under_memory_pressure_a_reader_gets_all_messages_of_a_route_or_is_disconnected() {
    for (pause, keeps_up) in [(SECOND / 200, true), (SECOND / 5, false)] {
        let mut world = World::new(2);
        (world.shards_max, world.memory_bytes_max) = (1, 256 << 10);
        world.cluster(1);
        let reader = world.client(0, "", "SUB s 1\r\n");
        let route = fake_peer(&mut world, ROUTE_PORT, ROUTE_LOGIN);
        world.write(route, format!("RMSG $G s 2000\r\n{:2000}\r\n", "!").repeat(500).as_bytes());
        let received = (0..1000).map(|_| {
            world.run(pause);
            world.text(reader).matches('!').count()
        });
        assert_eq!((received.sum::<usize>() == 500, world.is_closed(reader)), (keeps_up, !keeps_up));
    }
}
