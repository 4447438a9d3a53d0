//! The flags, settings, metrics, HTTP routes and library entry points of the last release still exist.

use crate::harness::http;
use crate::harness::server::{Server, await_some, program, scratch};
use ringbolt_server::config::{Config, ConfigError, Sources};
use ringbolt_server::io::{Reload, runtime};
use ringbolt_shard::auth::Access;
use ringbolt_shard::limits::Limits;
use ringbolt_shard::{Effects, Event, Nanos, ServerIdentity, Shard, ShardId};
use std::collections::BTreeSet;
use std::process::{Command, ExitCode};

const SETTINGS: &str = include_str!("../fixtures/0.6.0/settings.toml");
const TOKEN: &str = "a-token-for-the-admin-api-test";
const LINKS: &str = "--name n0 --cluster 127.0.0.1:0 --cluster-name test --cluster-expected-nodes 1 \
                     --tls-cluster off --leaf 127.0.0.1:0";

#[allow(unused_imports, reason = "the imports are the check")]
mod root_exports {
    use ringbolt_server::{audit, auth, capture, cli, config, io, io::Allocator, sim};
}

const _: fn() -> ExitCode = ringbolt_server::cli::main;
const _: fn() -> Sources = Sources::defaults;
const _: fn(&Sources) -> Result<Config, Vec<ConfigError>> = Config::from_sources;
const _: fn(&Config) -> Result<Limits, ConfigError> = Config::limits;
const _: fn(&Config, &Limits, &Reload<'_>) -> bool =
    |config, limits, reload| runtime::run(config, limits, reload).is_ok();
const _: fn(ShardId, &Limits, &Access, ServerIdentity, u64, u64) -> Shard = Shard::new;
const _: fn(&mut Shard, Nanos, Event<'_>, &mut Effects) = Shard::handle;

#[test]
fn released_flags_are_accepted() {
    ringbolt_testkit::released::assert_flags_accepted(program, include_str!("../fixtures/0.6.0/flags.txt"));
}

#[test]
fn released_settings_are_read_from_files_and_the_environment() {
    let directory = scratch();
    let file = directory.path().join("settings.toml");
    let print_config = |command: &mut Command| command.arg("print-config").output().expect("the server runs");
    std::fs::write(&file, SETTINGS).expect("a writable directory");
    let output = program().args(["check-config", "--config"]).arg(&file).output().expect("the server runs");
    assert!(output.status.success(), "{output:?}");

    let is_key = |key: &str| Sources::defaults().add_toml(&format!("{key} = \"1\""), &file).is_ok();
    let is_variable = |key: &str| {
        // The value is printed, masked or named in an error.
        let name = format!("RINGBOLT_{}", key.to_uppercase());
        let output = print_config(program().env(&name, "marker"));
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        text.contains("marker") || text.contains(&format!("{{ masked = true }}  # {name}\n"))
    };
    assert!(!is_key("no_such_setting") && !is_variable("no_such_setting"));
    let keys: BTreeSet<&str> =
        SETTINGS.lines().filter_map(|line| line.trim_start_matches("# ").split(' ').next()).collect();
    let missing: Vec<&str> = keys.into_iter().filter(|key| !is_key(key) || !is_variable(key)).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

/// A server with streams, TLS and the demo page, which all add metrics or routes.
fn start(more_flags: &str) -> Server {
    let directory = scratch();
    let certificates = program().arg("dev-certs").arg(directory.path()).output();
    assert!(certificates.expect("the server runs").status.success());
    std::fs::write(directory.path().join("token"), TOKEN).expect("a writable directory");
    let mut command = program();
    command.current_dir(&directory);
    let flags = "--shards 1 --log off --streams-directory store --admin-token-file token \
                 --tls-cert-file server.pem --tls-key-file server-key.pem \
                 --websocket 127.0.0.1:0 --tls-websocket off --websocket-demo yes";
    Server::start_in(
        directory,
        command,
        &flags.split(' ').chain(more_flags.split_whitespace()).collect::<Vec<_>>(),
    )
}

fn admin(server: &Server, request: &str) -> http::Response {
    http::request(&server.admin, request, &["Ringbolt-Admin: 1", &format!("Authorization: Bearer {TOKEN}")])
}

#[test]
fn released_metrics_keep_their_names_types_and_labels() {
    let server = start(&format!("{LINKS} --mqtt 127.0.0.1:0 --gateway 127.0.0.1:0 --tls-gateway off"));
    let has_queues = |page: &String| page.contains("ringbolt_queues ");
    let page = await_some("the first survey of queues", || {
        Some(admin(&server, "GET /metrics").body).filter(has_queues)
    });
    let series = page.lines().filter_map(|line| Some(line.rsplit_once(' ')?.0));
    let present: BTreeSet<&str> = series.chain(page.lines()).collect();
    let released = include_str!("../fixtures/0.6.0/metrics.txt");
    let missing: Vec<&str> = released.lines().filter(|line| !present.contains(line)).collect();
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
fn released_http_routes_respond() {
    let server = start("");
    let pages = "/ /healthz /readyz /metrics /varz /connz /subsz /subscriptionsz /accountz /accstatz \
                 /routez /gatewayz /leafz /jsz /dead-letters /live /shards /subjects /stalls /hints \
                 /overview";
    for path in pages.split(' ') {
        assert_eq!(admin(&server, &format!("GET {path}")).status, 200, "{path}");
    }
    let tables = "connections closed shards subjects drops stalls hints nodes agents streams consumers \
         dead-letters tasks tasks/board";
    for table in tables.split(' ') {
        assert_eq!(admin(&server, &format!("GET /overview/{table}")).status, 200, "{table}");
    }
    for path in ["/reload", "/dead-letters/replay?all=1", "/dead-letters/purge?all=1"] {
        assert_eq!(admin(&server, &format!("POST {path}")).status, 200, "{path}");
    }
    let answer = admin(&server, "POST /overview/tasks/answer?key=a&question=b&colour=red");
    assert!(answer.status == 400 && answer.body.contains(r#""colour=red""#), "{}", answer.body);
    assert!(admin(&server, "POST /kick?cid=999").body.contains("no such client"));
    for path in ["/demo", "/demo.css", "/demo.js", "/ringbolt.js"] {
        assert_eq!(http::get(&server.websocket, path).status, 200, "{path}");
    }
}

#[test]
fn released_cluster_and_backup_routes_respond() {
    let server = start(LINKS);
    let request = |line: &str| admin(&server, line);
    await_some("the cluster", || request("GET /cluster").json()["nodes"].get(0).map(drop));
    // A single node forms no cluster, so the list is an error of the JetStream API.
    assert_eq!(request("GET /cluster/streams").json()["error"]["err_code"], 10008);
    for operation in ["step-down", "remove", "balance", "recover"] {
        let response = request(&format!("POST /cluster/{operation}?colour=red"));
        assert_eq!(
            (response.status, response.body.trim()),
            (400, "unknown parameter 'colour'"),
            "{operation}"
        );
    }
    // These refuse a token. `streams::released_data` restores a backup.
    for path in ["/streams/backup", "/streams/restore"] {
        assert_eq!(request(&format!("GET {path}")).status, 403, "{path}");
    }
}
