//! Runs the examples of the README and the manual against the real server.
//!
//! The fenced blocks of a page run in order, in one shell and one empty directory:
//!
//! | block | treatment |
//! |---|---|
//! | first line `# NAME.EXT` or `// NAME.EXT` | saved as that file |
//! | `sh`, `python` | run, and must succeed; a final `&` starts a server or a subscriber, which is awaited |
//! | `python … &`, `node … &` in `sh` | awaited until it prints the last line of the next block |
//! | `text` | lines that the previous block must print, in this order; `…` matches any text |
//! | `toml` | must contain only known settings |
//! | `sh no-run`, other languages | not run: builds, installation and host changes |

mod container;
mod packages;
pub mod page;
mod readme;
mod recipes;

use page::{blocks, read, run};
use ringbolt_needs::needs;

macro_rules! pages {
    ($($test:ident: $path:literal $(needs $($more:ident)and+)?,)*) => {$(
        #[needs(curl, python $($(, $more)+)?)]
        #[test]
        fn $test() {
            let python = ringbolt_testkit::tool("python").into_os_string();
            run(&read($path), &python).unwrap_or_else(|error| panic!("{}: {error}", $path));
        }
    )*};
}

pages! {
    quick_start_keeps_a_task_through_a_crash: "docs/quick-start.md",
    command_line_guide_reads_streams_and_buckets: "docs/guides/command-line.md",
    shared_memory_guide_publishes_over_shared_memory: "docs/guides/shared-memory.md",
    messaging_guide_prioritises_expires_and_gathers: "docs/guides/messaging.md",
    work_queue_guide_replays_a_durable_dead_letter: "docs/reference/groups.md",
    tasks_guide_runs_scripts_as_workers: "docs/guides/tasks.md",
    streams_guide_stores_messages_and_dead_letters: "docs/guides/streams.md",
    registry_page_finds_and_calls_by_capability: "docs/reference/registry.md",
    migration_guide_starts_from_a_nats_conf: "docs/guides/migrating-from-nats.md",
    clustering_guide_runs_a_local_cluster: "docs/guides/clustering.md",
    mqtt_guide_keeps_a_session_and_calls_a_service: "docs/guides/mqtt.md"
        needs mosquitto_pub and mosquitto_sub,
    cluster_runbook_lists_nodes_and_streams: "docs/operating/cluster.md",
    browser_guide_downloads_the_client: "docs/guides/typescript.md",
    deploy_page_starts_from_a_settings_file: "docs/operating/deploy.md",
    security_page_enables_tls_and_users: "docs/operating/security.md",
    authentication_page_issues_credentials: "docs/operating/authentication.md",
    storage_page_restores_a_backup: "docs/operating/storage.md",
    monitoring_page_reloads_with_a_token: "docs/operating/monitoring.md",
    troubleshooting_page_replays_a_capture: "docs/operating/troubleshooting.md",
}

#[test]
fn first_pages_exempt_only_builds_and_installs() {
    let messaging = read("docs/guides/messaging.md");
    let (first_messages, _) = messaging.split_once("## Priorities").expect("the end of the introduction");
    let text = ["README.md", "docs/quick-start.md"].map(read).concat() + first_messages;
    let allowed =
        ["cargo install --locked --path", "cargo test", "cargo demo", "python3 -m venv", "pip install"];
    for block in blocks(&text).iter().filter(|block| !["sh", "python", "text"].contains(&block.language)) {
        for line in block.body.lines() {
            assert!(allowed.iter().any(|start| line.starts_with(start)), "no test runs `{line}`");
        }
    }
}

#[test]
fn wrong_examples_are_reported() {
    let check = |command: &str, output: &str| {
        run(&format!("```sh\n{command}\n```\n```text\n{output}\n```\n"), "unused".as_ref())
    };
    assert_eq!(check("echo a b c; echo d", "a … c\nd"), Ok(()));
    for (command, output) in [
        ("echo a", "b"),
        ("echo 10", "1"),
        ("echo a; echo b", "b\na"),
        ("false; echo a", "a"),
        ("echo a; false && true", "a"),
        ("echo a; ringbolt-server --no-such-flag &", "a"),
    ] {
        assert!(check(command, output).is_err(), "`{command}` passed");
    }
}
