//! Link settings in nats.conf, in flags and in TOML. Files that name other hosts are checked, never run.

use super::support::{Certificates, RINGBOLT, assert_connected};
use crate::harness::cluster::{Kind, Node};
use crate::harness::server::{Server, nats_mode};
use crate::identity::wire::Place;
use ringbolt_needs::on_both_servers;
use serde_json::Value;

#[on_both_servers]
fn every_option_of_nats_server_is_accepted(kind: Kind) {
    let place = Place::with(
        r#"accounts { A {} }
        cluster {
          name: c, host: 127.0.0.1, port: 6222, advertise: "a.invalid", no_advertise: true
          routes: ["nats-route://u:p@a.invalid:6222"], connect_retries: 3, connect_backoff: true
          authorization { user: u, password: p, timeout: 0.5 }, pool_size: 5, accounts: [A]
          permissions { import: "a.>", export { allow: [b], deny: [c] } }
          compression { mode: s2_auto, rtt_thresholds: ["10ms"] }
          ping_interval: "2s", ping_max: 3, write_deadline: "5s", write_timeout: retry
        }
        gateway {
          name: c, host: 127.0.0.1, port: 7222, advertise: "a.invalid", reject_unknown_cluster: true
          authorization { user: u, password: p, timeout: 0.5 }, connect_retries: 3, connect_backoff: true
          write_deadline: "5s", write_timeout: retry
          gateways: [{ name: c, url: "nats://a.invalid:7222" }, { name: d, urls: ["nats://u:p@d.invalid"] }]
        }
        system_account: A
        leafnodes {
          port: 7422, advertise: "a.invalid:1", no_advertise: true, min_version: "2.10.0", isolate: true
          authorization { timeout: 1, users: [{ user: l, password: p, account: A }] }
          reconnect: "2s", dial_timeout: "3s", compression: off, write_deadline: "5s"
          remotes: [{
            urls: ["ws://a.invalid:80", "ws://b.invalid:80"], account: A, hub: true, no_randomize: true
            deny_imports: a, deny_exports: [b], ws_compression: true, ws_no_masking: true
            first_info_timeout: "3s", isolate: true, request_isolation: true, disabled: false
            ignore_discovered_servers: true, proxy { url: "http://p.invalid:3128", timeout: "9s" }
          }]
        }"#,
    );
    let command = kind.command();
    let output = place.within(command).args(["-t", "-c", "conf"]).output().expect("it runs");
    assert!(output.status.success(), "{output:?}");
}

#[on_both_servers]
fn a_route_without_a_host_is_reported_and_the_others_are_dialled(kind: Kind) {
    let seed = Node::member(kind, &[], "");
    let address = seed.route_address();
    let (_, port) = address.rsplit_once(':').expect("a port");
    let block =
        |routes: &str| format!("cluster {{ name: test, listen: \"127.0.0.1:-1\", routes: [{routes}] }}");
    let hostless = format!("\"nats-route://u:s3cret@:{port}\"");
    let node = Node::start(kind, &block(&hostless));
    node.await_log(if kind == RINGBOLT { "route 1 has no host" } else { "lookup for host \"\"" });
    assert!(!node.log().contains("s3cret"));
    assert_eq!(node.page("/routez")["num_routes"], 0, "an empty host is not this host");
    let other = Node::start(kind, &block(&format!("{hostless}, \"nats://{address}\"")));
    assert_connected(&other, &seed, "");
}

#[test]
fn mistakes_in_nats_conf_are_named() {
    for (text, expected) in [
        ("cluster { port: 6222, rotues: [] }", "conf:1: unknown field \"rotues\""),
        ("cluster { routes: [\"nats://a:1\"] }", "needs a route listener"),
        ("cluster { port: 4222 }", "is also the nats address"),
        ("cluster { port: 1, name: \"a b\" }", "must not contain spaces"),
        ("cluster { port: 1, authorization { token: t } }", "token is not allowed for routes"),
        ("cluster { port: 1, pool_size: -1, accounts: [A] }", "needs pooling"),
        ("cluster { port: 1, compression: zip }", "compression takes off"),
        ("cluster { port: 1, tls { cert_file: a, key_file: b } }", "routes use mutual TLS"),
        ("cluster { port: 1 }\njetstream: true", "need a unique server name"),
        ("server_name: a\ncluster { port: 1 }\njetstream: true", "need a cluster name"),
        ("cluster { port: 1, compression { mode: auto, rtts: [\"2s\", \"1s\"] } }", "rising times"),
        ("cluster { port: 1, advertise: \"$NODE:6222\" }", "quotes keep a variable as text"),
        ("cluster { port: 1, routes: [\"nats://$NODE:6222\"] }", "quotes keep a variable as text"),
        ("gateway { name: a, port: 1, advertise: \"a:$PORT\" }", "quotes keep a variable as text"),
        ("leafnodes { port: 1, advertise: \"${NODE}\" }", "quotes keep a variable as text"),
        ("gateway { port: 1 }", "is required with gateways"),
        ("gateway { name: a }", "has no port"),
        ("gateway { name: a, port: 1 }\ncluster { name: b, port: 2 }", "differs from that of the cluster"),
        ("gateway { name: a, port: 1, compression: on }", "unknown field \"compression\""),
        ("gateway { name: a, port: 1, authorization { token: t } }", "token is not allowed for gateways"),
        ("gateway { name: a, port: 1, gateways: [{ name: b }] }", "needs the URL of a server"),
        ("gateway { name: a, port: 1, gateways: [{ url: b }] }", "needs the name of its cluster"),
        ("gateway { name: a, port: 1, gateways: [{ name: b, url: b }, { name: b, url: c }] }", "twice"),
        ("gateway { name: a, port: 1, tls { cert_file: a, key_file: b } }", "gateways use mutual TLS"),
        ("leafnodes { port: 1, min_version: \"2.7\" }", "write 2.8.0 or a later version"),
        ("leafnodes { port: 1, authorization { password: p } }", "needs either a user"),
        ("leafnodes { remotes: [{}] }", "needs the URL of its hub"),
        ("leafnodes { remotes: [{ url: a, account: B }] }", "account 'B' is not defined"),
        ("leafnodes { remotes: [{ url: a, creds: gone }] }", "gone: No such file"),
        ("leafnodes { remotes: [{ url: a, creds: conf }] }", "conf has no valid user nkey seed"),
        ("leafnodes { remotes: [{ urls: [a, \"ws://b\"] }] }", "mixes WebSocket and other URLs"),
    ] {
        let (is_valid, output) = Place::with(text).run("nats -t -c conf");
        assert!(!is_valid && output.contains(expected), "{text}: {output}");
    }
}

#[test]
fn mistakes_in_own_settings_are_named() {
    for (text, expected) in [
        ("cluster = '0.0.0.0:6222'", "would be open to anyone who can reach it: set cluster_user"),
        ("leaf = '0.0.0.0:7422'", "would be open to anyone who can reach it: set leaf_user"),
        ("cluster = '127.0.0.1:6222'\ntls_cluster = 'required'", "needs a certificate"),
        ("gateway = '0.0.0.0:7222'\ncluster_name = 'a'", "who can reach it: set gateway_user"),
        ("[[gateway_remotes]]\nname = 'b'\nurls = 'b'", "is needed to connect to other clusters"),
        (
            "cluster = '127.0.0.1:6222'\ncluster_streams = 'local'\nstreams_directory = 'store'\n\
             mqtt = '127.0.0.1:1883'",
            "needs a lasting server name: set name",
        ),
        ("leaf_compression = 'zip'", "is not one of off, accept"),
        ("leaf_remote_account = 'A'", "needs the URL of its hub"),
        ("[[leaf_remotes]]\nulrs = 'a'", "leaf_remotes.ulrs: is not a setting"),
        (
            "cluster = '127.0.0.1:1'\ntls_verify = 'yes'\ntls_cert_file = 'a'\ntls_key_file = 'a'\n\
             tls_ca_file = 'a'",
            "any client certificate could open a route",
        ),
        ("leaf = '0.0.0.0:7422'\nleaf_user = 'a'", "would be open to anyone"),
        ("leaf_remote_urls = 'a:1,u:pass,word@a'", "entry 2: invalid URL"),
        ("leaf_users = 'a'", "takes a table"),
    ] {
        let (is_valid, output) = Place::with(text).run("check-config --config conf");
        assert!(!is_valid && output.contains(expected), "{text}: {output}");
    }
}

#[test]
fn flags_of_nats_server_form_a_cluster_and_hide_the_password() {
    let start = |flags: &[&str]| {
        let mut command = nats_mode(1);
        command
            .args(["--cluster", "nats://r:s3cret@127.0.0.1:-1", "--no_advertise", "--connect_retries=2"])
            .args(flags);
        Node::start_with(command, ("127.0.0.1", -1), "cluster { compression: s2_fast }")
    };
    let first = start(&["--cluster_name", "flags"]);
    let second = start(&["--routes", &format!("nats://r:s3cret@{}", first.route_address())]);
    assert_connected(&first, &second, "");
    let varz = second.page("/varz");
    assert!(varz["cluster"]["name"] == "flags" && varz["connect_urls"].is_null(), "{varz}");
    let line = std::fs::read_to_string(format!("/proc/{}/cmdline", second.pid())).expect("it runs");
    assert!(!(line + &varz.to_string()).contains("s3cret"));
    assert_eq!(second.page("/routez")["routes"][0]["compression"], "s2_fast");
    let ignored = start(&["--ignore", "cluster"]);
    assert!(!ignored.log().contains("route connections"));
}

#[test]
fn printed_toml_configures_routes_and_leaves_with_tls() {
    let certificates = Certificates::new();
    let [own, key, ca] = ["server", "server-key", "ca"].map(|name| certificates.path(name));
    let tls = format!("cert_file = '{own}'\nkey_file = '{key}'\nca_file = '{ca}'");
    let start = |name: &str, text: String, secret: &str| {
        let place = Place::with(&format!("name = '{name}'\n{text}"));
        let printed = place.must("print-config --config conf");
        place.write("printed", &printed.replace("{ masked = true }", &format!("'{secret}'")));
        Server::start(&["--config", &place.0.path().join("printed").to_string_lossy()])
    };
    let (routes, user) =
        (format!("cluster = '127.0.0.1:0'\n[cluster_tls]\n{tls}"), "user = 'l'\npassword = 'p'");
    let hub = start(
        "hub",
        format!("leaf = '127.0.0.1:0'\n{routes}\n[leaf_tls]\n{tls}\n[[leaf_users]]\n{user}"),
        "p",
    );
    let ports: Value =
        serde_json::from_slice(&std::fs::read(hub.folder.path().join("ports")).expect("a file"))
            .expect("JSON");
    let member = start("member", format!("cluster_routes = [{}]\n{routes}", ports["cluster"]), "");
    let url = format!("l:p@{}", ports["leaf"].as_str().expect("an address"));
    assert_connected(&member, &start("leaf", format!("[[leaf_remotes]]\nurls = '{url}'\n{tls}"), &url), "");
    assert_connected(
        &member,
        &Server::start(&["--leaf-remote-urls", &url, "--leaf-remote-ca-file", &ca]),
        "",
    );
}

#[test]
fn printed_toml_configures_gateways_with_tls_of_their_own() {
    let [east, west] = [(); 2].map(|()| Certificates::new());
    let tls = |certificates: &Certificates| {
        let [own, key, ca] = ["server", "server-key", "ca"].map(|name| certificates.path(name));
        format!("cert_file = '{own}'\nkey_file = '{key}'\nca_file = '{ca}'")
    };
    let hosts = [141, 142].map(super::support::private_host);
    // Each cluster has its own CA, and is dialled with a certificate of that CA.
    let [one, other] = [(0, &east, &west), (1, &west, &east)].map(|(index, own, remote)| {
        let place = Place::with(&format!(
            "name = 'n{index}'\ncluster_name = 'c{index}'\ngateway = '{}:17222'\n[gateway_tls]\n{}\n\
             [[gateway_remotes]]\nname = 'c{}'\nurls = 'tls://{}:17222'\ntls_insecure = true\ntls_{}",
            hosts[index],
            tls(own),
            1 - index,
            hosts[1 - index],
            tls(remote).replace('\n', "\ntls_"),
        ));
        place.write("printed", &place.must("print-config --config conf"));
        Server::start(&["--config", &place.0.path().join("printed").to_string_lossy()])
    });
    assert_connected(&one, &other, "");
}
