//! The settings that ringbolt ships or its manual prints, against every credential on every listener and
//! admin route. They run in namespaces, so that they keep their own addresses and directories.

use super::listeners::{Attempt, LISTENERS};
use super::logins::{Login, client_config, login, signed};
use super::transports::{secure, tcp};
use crate::clustering::namespaces::{run_as_mapped_root, shell};
use crate::exposure::peers::Authority;
use crate::harness::http;
use crate::harness::raw_nats::read_until;
use crate::harness::server::{Running, await_some, program};
use crate::manual::page::{blocks, read};
use nkeys::KeyPair;
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose};
use ringbolt_needs::needs;
use serde_json::json;
use std::io::Write;

const ANYONE: &str = "*";

/// The admin routes, by who may use them.
const ROUTES: [(&str, &str); 6] = [
    ("probes", "/healthz /readyz /live"),
    ("summary", "/overview"),
    (
        "pages",
        "/ /metrics /varz /connz /subsz /subscriptionsz /accountz /accstatz /routez /gatewayz /leafz /jsz \
         /shards /subjects /stalls /hints /cluster /cluster/streams /overview/shards /overview/dead-letters",
    ),
    ("tasks", "/overview/tasks /overview/tasks/board /overview/tasks/show?id=a /overview/tasks/output?id=a"),
    (
        "changes",
        "/dead-letters POST/dead-letters/replay?all=1 POST/dead-letters/purge?all=1 POST/reload POST/kick \
         POST/overview/tasks/retry POST/overview/tasks/cancel POST/overview/tasks/answer POST/cluster/remove \
         POST/cluster/step-down?stream=S POST/cluster/recover?stream=S POST/cluster/balance \
         POST/cluster/forget",
    ),
    ("local", "/live/link POST/streams/backup POST/streams/restore"),
];

struct Deployment {
    name: &'static str,
    /// The flags of each node. The first is tried.
    nodes: Vec<String>,
    has_tls: bool,
    /// Listeners and groups of routes, and exactly the credentials that they admit.
    admits: &'static [(&'static str, &'static str)],
}

fn deployments() -> Vec<Deployment> {
    const ON_LOOPBACK: &[(&str, &str)] = &[
        ("NATS", ANYONE),
        ("native", ANYONE),
        ("probes", ANYONE),
        ("summary", ANYONE),
        ("pages", ANYONE),
        ("tasks", "link"),
        ("changes", "link"),
        ("local", ""),
    ];
    let alone =
        |name, flags: &str, admits| Deployment { name, nodes: vec![flags.into()], has_tls: false, admits };
    let node = |n| {
        format!(
            "--config production --name bus-{n} --tls-cert-file bus-{n} --tls-key-file bus-{n} \
             --nats 127.0.0.{n}:4222 --native 127.0.0.{n}:7700 --admin 127.0.0.{n}:9090 \
             --cluster 127.0.0.{n}:6222 --streams-directory data-{n} --admin-readers prometheus"
        )
    };
    vec![
        alone("the default server", "", ON_LOOPBACK),
        alone("the package", "--config package", ON_LOOPBACK),
        alone(
            "the container",
            "--config container --open yes",
            &[
                ("NATS", ANYONE),
                ("native", ANYONE),
                ("probes", ANYONE),
                ("summary", "link admin"),
                ("pages", "link admin"),
                ("tasks", "link admin"),
                ("changes", "link admin"),
                ("local", ""),
            ],
        ),
        Deployment {
            name: "the production page",
            nodes: [1, 2, 3].map(node).into(),
            has_tls: true,
            admits: &[
                ("NATS", "app"),
                ("native", "app"),
                ("route", "bus-2"),
                ("probes", ANYONE),
                ("summary", "link admin tasks metrics prometheus"),
                ("pages", "link admin metrics prometheus"),
                ("tasks", "link admin tasks"),
                ("changes", "link admin"),
                ("local", ""),
            ],
        },
    ]
}

/// Writes the files of all deployments, and returns the credentials.
fn prepare(files: &Authority) -> Vec<Login> {
    let page = read("docs/production.md");
    let block =
        |name| blocks(&page).into_iter().find(|block| block.file_name() == Some(name)).expect(name).body;
    files.write("production", &block("ringbolt.toml").replace("\"bus\"", "\"test\""));
    files.write("access.conf", block("access.conf"));
    files.write("package", &read("deploy/ringbolt.toml"));
    files.write("container", &read("deploy/container/ringbolt.toml"));
    files.write("ca.pem", &files.read("ca"));
    let keys = ["app", "worker", "oncall", "admin", "chat", "contexts", "swarm"]
        .map(|role| (role, KeyPair::new_user()));
    let lines = keys.iter().map(|(role, key)| format!("{role}: {}\n", key.public_key()));
    files.write("keys.conf", &lines.collect::<String>());
    let mut logins = vec![login("none", json!({}))];
    logins.push(signed("app", json!({ "nkey": keys[0].1.public_key() }), &keys[0].1));
    for role in ["admin", "tasks", "metrics"] {
        let token = format!("{role}-0123456789abcdefghijklm");
        files.write(&format!("{role}.token"), &token);
        logins.push(login(role, json!({ "auth_token": token })));
    }
    shell(&format!("install -D {} /var/lib/ringbolt/admin.token", files.path("admin.token")));
    let certify = |file: &str, names: &[&str], usages: &[ExtendedKeyUsagePurpose]| {
        let mut params =
            CertificateParams::new(Vec::from_iter(names.iter().map(|&name| name.into()))).unwrap();
        params.extended_key_usages = usages.to_vec();
        files.sign(file, &params, &rcgen::KeyPair::generate().expect("a key"));
    };
    let both = &[ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    for n in 1..=3 {
        certify(&format!("bus-{n}"), &[&format!("127.0.0.{n}"), "localhost"], both);
    }
    certify("prometheus", &["prometheus"], both);
    certify("laptop", &["laptop"], &both[1..]);
    logins
        .extend(["bus-2", "prometheus", "laptop"].map(|name| login(name, json!({})).with_certificate(name)));
    logins
}

/// Whether an admin route serves a caller. It may still lack a parameter, or find nothing.
fn serves(to: &Attempt<'_>, route: &str) -> bool {
    let (method, path) = route.strip_prefix("POST").map_or(("GET", route), |path| ("POST", path));
    let token = to.login.options(b"")["auth_token"]
        .as_str()
        .map(|token| format!("Authorization: Bearer {token}\r\n"));
    let mut stream = secure(tcp(to.address), to.tls);
    let headers = format!("Host: localhost\r\nRingbolt-Admin: 1\r\n{}", token.unwrap_or_default());
    let request = format!("{method} {path} HTTP/1.0\r\n{headers}\r\n");
    stream.write_all(request.as_bytes()).expect("the request is sent");
    !["401", "403"].contains(&&read_until(&mut stream, "\r\n")[9..12])
}

fn listening_sockets() -> usize {
    shell("cat /proc/net/tcp*").matches(":0000 0A ").count()
}

/// Describes what is admitted or refused against the table.
fn faults(deployment: &Deployment, files: &Authority, logins: &[Login]) -> Vec<String> {
    let start = |flags: &String| {
        let mut command = program();
        command.current_dir(files.path("")).args(flags.split_whitespace());
        Running(command.args("--shards 1 --wait efficient --log off".split(' ')).spawn().expect("it runs"))
    };
    let _nodes = Vec::from_iter(deployment.nodes.iter().map(start));
    let admin = if deployment.nodes[0].contains("container") { "0.0.0.0:9090" } else { "127.0.0.1:9090" };
    await_some("the server", || shell("cat /proc/net/unix").find(&format!("ringbolt-admin-{admin}")));
    await_some("its health", || (http::as_owner(admin, "GET /healthz", "").status == 200).then_some(()));
    let link = http::as_owner(admin, "GET /live/link", "").body;
    let token = link.split_once("/live#token=").map_or("", |(_, rest)| rest.trim_end_matches(['"', '}']));
    let mut faults = Vec::new();
    for login in logins.iter().chain([&login("link", json!({ "auth_token": token }))]) {
        let tls = deployment.has_tls.then(|| client_config(files, login.certificate));
        let to = |address| Attempt { address, tls: tls.as_ref(), login, is_nats_server: false };
        for &(group, admitted) in deployment.admits {
            let outcomes = match LISTENERS.iter().find(|listener| listener.name == group) {
                Some(listener) => {
                    let address = match listener.port {
                        "nats" => "127.0.0.1:4222",
                        "native" => "127.0.0.1:7700",
                        _ => "127.0.0.1:6222",
                    };
                    vec![(group, (listener.log_in)(&to(address)).is_some())]
                }
                None => {
                    let (_, routes) = ROUTES.iter().find(|(name, _)| *name == group).expect(group);
                    routes.split(' ').map(|route| (route, serves(&to("127.0.0.1:9090"), route))).collect()
                }
            };
            let is_right = admitted.split(' ').any(|name| name == ANYONE || name == login.name);
            for (way, _) in outcomes.into_iter().filter(|(_, is_admitted)| *is_admitted != is_right) {
                let verdict = if is_right { "refuses" } else { "admits" };
                faults.push(format!("{}: {way} {verdict} {}", deployment.name, login.name));
            }
        }
    }
    let listening = listening_sockets();
    let tried = LISTENERS.iter().filter(|one| deployment.admits.iter().any(|(group, _)| *group == one.name));
    assert_eq!(listening, (tried.count() + 1) * deployment.nodes.len(), "the table has every listener");
    faults
}

#[needs(ip, namespaces)]
#[test]
fn each_credential_gets_exactly_its_role_in_every_shipped_deployment() {
    run_as_mapped_root("each_credential_gets_exactly_its_role_in_every_shipped_deployment", || {
        shell("ip link set lo up; mount -t tmpfs none /var/lib");
        let (files, mut all) = (Authority::new(), Vec::new());
        let logins = prepare(&files);
        for deployment in deployments() {
            all.extend(faults(&deployment, &files, &logins));
            // io_uring closes the sockets of a dead process asynchronously.
            await_some("the ports", || (listening_sockets() == 0).then_some(()));
        }
        assert!(all.is_empty(), "{}", all.join("\n"));
    });
}
