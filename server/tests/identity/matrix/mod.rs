//! The login matrix: every login on every listener, under every way to configure users. ringbolt must admit
//! exactly the logins that a setup lists, and nats-server must admit each of them into the same account.

mod deployments;
mod listeners;
mod logins;
mod setups;
mod transports;

use super::callout;
use super::mint::claims_of;
use crate::harness::cluster::Kind;
use crate::harness::cluster::Node;
use crate::harness::raw_nats::{RawNats, Received};
use crate::harness::server::{Server, nats_mode, program, scratch};
use listeners::{Attempt, LISTENERS, Listener, Outcome};
use logins::{Login, STRANGER, Secrets};
use nkeys::KeyPair;
use ringbolt_needs::on_both_servers;
use serde_json::{Value, json};
use setups::Setup;
use std::sync::Mutex;

/// The blocks with a listener, and the options that they always have.
const BLOCKS: [(&str, &str); 5] = [
    ("websocket", ""),
    ("mqtt", ""),
    ("leafnodes", "compression: off"),
    ("cluster", "name: test, compression: off"),
    ("gateway", "name: test"),
];
const ANY_PORT: (&str, i32) = ("127.0.0.1", -1);
const FLAGS: &str = "--native-unix socket --websocket-demo yes --trusted-addresses * --hello-timeout 30s \
                     --leaf-hello-timeout 30s --cluster-hello-timeout 30s --gateway-hello-timeout 30s";
/// Most setups leave routes and gateways without a login.
const OPEN: &str = "--open yes";
const CLOSED: &str = "--cluster-user a --cluster-password a --gateway-user a --gateway-password a";

#[on_both_servers]
fn users_of_the_top_level_log_in_on_all_listeners(kind: Kind) {
    check(kind, setups::SHARED_USERS);
}

#[on_both_servers]
fn operators_and_callouts_decide_on_all_listeners(kind: Kind) {
    check(kind, setups::DELEGATED);
}

#[on_both_servers]
fn no_auth_user_applies_to_its_connection_types(kind: Kind) {
    check(kind, setups::NO_AUTH_USERS);
}

#[test]
fn no_auth_user_admits_leaf_nodes_only_if_the_settings_say_so() {
    let secrets = &Secrets::new();
    for setup in setups::LEAVES_OF_A_CLOSED_SERVER {
        let server = start_with_own_settings(setup, setup.own.expect("settings"), secrets, CLOSED);
        let target = Target::of_ringbolt(&server, setup, secrets);
        let leaves = LISTENERS.iter().filter(|listener| listener.group.ends_with("leaf"));
        let faults = Vec::from_iter(leaves.flat_map(|listener| compare(&target, None, listener)));
        assert!(faults.is_empty(), "{:?}: {faults:?}", setup.blocks);
    }
}

#[on_both_servers]
fn users_of_one_listener_open_no_other(kind: Kind) {
    check(kind, setups::USERS_OF_ONE_LISTENER);
}

#[on_both_servers]
fn certificate_user_needs_its_certificate_on_all_listeners(kind: Kind) {
    check(kind, setups::CERTIFICATES);
}

/// A running server.
struct Target<'a> {
    setup: &'a Setup,
    secrets: &'a Secrets,
    ports: Value,
    is_nats_server: bool,
    mqtt_turn: Mutex<()>,
}

impl<'a> Target<'a> {
    fn new(servers: &[&Server], ports: Value, setup: &'a Setup, secrets: &'a Secrets) -> Target<'a> {
        if setup.block("users") == "<callout>" {
            servers.iter().for_each(|server| serve_callout(server, secrets.callout_issuer.clone()));
        }
        Target { setup, secrets, ports, is_nats_server: false, mqtt_turn: Mutex::default() }
    }

    fn of_ringbolt(server: &Server, setup: &'a Setup, secrets: &'a Secrets) -> Target<'a> {
        let file = std::fs::read(server.folder.path().join("ports")).expect("a ports file");
        let mut ports: Value = serde_json::from_slice(&file).expect("JSON");
        ports["socket"] = json!(server.folder.path().join("socket"));
        ports["mqtt-websocket"] = ports["websocket"].clone();
        Target::new(&[server], ports, setup, secrets)
    }

    fn of_nats_server(
        [node, with_gateway, with_mqtt]: &[Node; 3],
        setup: &'a Setup,
        secrets: &'a Secrets,
    ) -> Target<'a> {
        let ports = json!({
            "nats": node.nats, "websocket": node.websocket,
            "leaf": node.leaf_address(), "cluster": node.route_address(),
            "gateway": with_gateway.gateway_address(),
            "mqtt": with_mqtt.mqtt_address(), "mqtt-websocket": with_mqtt.websocket,
        });
        Target { is_nats_server: true, ..Target::new(&[node, with_mqtt], ports, setup, secrets) }
    }

    fn log_in(&self, listener: &Listener, login: &Login) -> Outcome {
        let address = self.ports[listener.port].as_str().expect("an address");
        let tls = has_tls(self.setup.block(listener.block)).then(|| &self.secrets.tls[login.certificate]);
        // nats-server creates an account's MQTT streams at the first login, so those logins take turns.
        let _turn = (self.is_nats_server && listener.port.starts_with("mqtt")).then(|| self.mqtt_turn.lock());
        (listener.log_in)(&Attempt { address, tls, login, is_nats_server: self.is_nats_server })
    }
}

fn check(kind: Kind, setups: &[Setup]) {
    let (secrets, mut faults) = (&Secrets::new(), Vec::new());
    for setup in setups {
        let file = secrets.expand(&nats_conf(setup, &[]));
        let peer = (kind == Kind::Nats).then(|| start_nats_servers(setup, secrets));
        let reference = peer.as_ref().map(|nodes| Target::of_nats_server(nodes, setup, secrets));
        let mut command = nats_mode(2);
        command.args(FLAGS.split(' ')).args(["--native", "127.0.0.1:0", "--ports-file", "ports"]);
        command.args(["--admin-token-file", &secrets.files.path("token")]);
        let node = Node::start_with(command, ANY_PORT, &file);
        let own = setup.own.map(|settings| start_with_own_settings(setup, settings, secrets, OPEN));
        for (mode, server) in [("nats.conf", Some(&*node)), ("own settings", own.as_ref())] {
            let Some(server) = server else { continue };
            let target = Target::of_ringbolt(server, setup, secrets);
            let found = compare_all(&target, reference.as_ref());
            if !found.is_empty() {
                faults.push(format!("{mode}: {:?}\n    {}", setup.blocks, found.join("\n    ")));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// nats-server has leaf nodes beside gateways only with a system account. MQTT needs JetStream, which a
/// cluster of one cannot start.
fn start_nats_servers(setup: &Setup, secrets: &Secrets) -> [Node; 3] {
    let without = |omitted: &[&str]| secrets.expand(&nats_conf(setup, omitted));
    let start = |file: &str| Node::start_with(ringbolt_testkit::nats_server(), ANY_PORT, file);
    let mut with_mqtt = without(&["leafnodes", "cluster", "gateway"]) + "jetstream { store_dir: store }";
    for account in [" A {", " B {", " APP {"] {
        with_mqtt = with_mqtt.replace(account, &format!("{account} jetstream: enabled\n"));
    }
    [start(&without(&["gateway", "mqtt"])), start(&without(&["leafnodes", "mqtt"])), start(&with_mqtt)]
}

fn compare_all(target: &Target<'_>, reference: Option<&Target<'_>>) -> Vec<String> {
    std::thread::scope(|scope| {
        let spawn = |listener| scope.spawn(move || compare(target, reference, listener));
        let threads: Vec<_> = LISTENERS.iter().map(spawn).collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("the listener answers")).collect()
    })
}

/// Tries all logins on one listener, and describes the wrong outcomes.
fn compare(target: &Target<'_>, reference: Option<&Target<'_>>, listener: &Listener) -> Vec<String> {
    let Target { setup, secrets, .. } = target;
    let listed = |group| setup.admits.iter().find(|(groups, _)| groups.split(' ').any(|own| own == group));
    let admitted =
        listed(listener.group).or(listed(listener.like)).map_or(listener.by_default, |(_, logins)| logins);
    let verifies = verifies(setup.block(listener.block));
    let reference = reference.zip(LISTENERS.iter().find(|other| other.name == listener.reference));
    let differs = setup.differs_on.split(' ').any(|group| group == listener.group);
    let mut faults = Vec::new();
    let applies = |login: &&Login| {
        (verifies || login.certificate.is_empty()) && !(listener.lacks_keys && login.has_key())
    };
    for login in secrets.logins.iter().filter(applies) {
        let is_right = admitted.split(' ').any(|name| {
            name == login.name || name == "*" || name == "certified" && !login.certificate.is_empty()
        });
        let outcome = target.log_in(listener, login);
        if outcome.is_some() != is_right {
            let verdict = if is_right { "refuses" } else { "admits" };
            faults.push(format!("{} {verdict} {}", listener.name, login.name));
        }
        let Some((reference, other)) = reference.filter(|_| outcome.is_some() && !differs) else {
            continue;
        };
        // A local socket has no TLS, and its file mode takes the place of a client certificate.
        let certificate = if listener.block.is_empty() { STRANGER } else { login.certificate };
        let expected = reference.log_in(other, &login.with_certificate(certificate));
        if outcome != expected {
            faults
                .push(format!("{} and {}: {outcome:?}, nats-server {expected:?}", listener.name, login.name));
        }
    }
    faults
}

fn verifies(block: &str) -> bool {
    block.contains("<verify>") || block.contains("<map>")
}

fn has_tls(block: &str) -> bool {
    verifies(block) || block.contains("<tls>")
}

fn nats_conf(setup: &Setup, omitted: &[&str]) -> String {
    let blocks = BLOCKS.into_iter().filter(|(name, _)| !omitted.contains(name)).map(|(name, always)| {
        let options = setup.block(name);
        let no_tls = if name == "websocket" && !has_tls(options) { "no_tls: true" } else { "" };
        format!("{name} {{ listen: \"127.0.0.1:-1\"\n{always}\n{no_tls}\n{options}\n}}\n")
    });
    format!("{}\n{}\n{}", setup.block("users"), setup.block("tls"), blocks.collect::<String>())
}

fn start_with_own_settings(setup: &Setup, settings: &str, secrets: &Secrets, links: &str) -> Server {
    let (folder, mut command) = (scratch(), program());
    command.current_dir(&folder).args(FLAGS.split(' '));
    for (flag, name, text) in
        [("--config", "settings.toml", settings), ("--access-file", "users", setup.block("users"))]
    {
        if !text.is_empty() {
            std::fs::write(folder.path().join(name), secrets.expand(text)).expect("a writable directory");
            command.args([flag, name]);
        }
    }
    for flag in ["--websocket", "--mqtt", "--leaf", "--cluster", "--gateway"] {
        command.args([flag, "127.0.0.1:0"]);
    }
    command.args(["--admin-token-file", &secrets.files.path("token")]);
    command.args(links.split(' '));
    Server::start_in(folder, command, &["--cluster-name", "test", "--log", "off"])
}

/// Admits `pam` into the account `APP` until the server stops.
fn serve_callout(server: &Server, issuer: KeyPair) {
    let mut service = RawNats::connect(&server.nats, r#"{"verbose":false,"user":"auth","pass":"auth"}"#);
    service.say("SUB $SYS.REQ.USER.AUTH 1\r\n");
    service.settle();
    std::thread::spawn(move || {
        loop {
            let request = match service.receive() {
                Received::Message(request) => request,
                Received::Line(_) => continue,
                Received::Closed => return,
            };
            let question = claims_of(&String::from_utf8_lossy(&request.payload));
            let options = &question["nats"]["connect_opts"];
            let is_right = options["user"] == "pam" && options["pass"] == "secret";
            let verdict = if is_right { json!({}) } else { json!({ "error": "unknown user", "jwt": "" }) };
            let answer = callout::answer(&question, [&issuer; 2], &json!({ "aud": "APP" }), &verdict);
            service.try_send(format!("PUB {} {}\r\n{answer}\r\n", request.reply, answer.len()));
        }
    });
}
