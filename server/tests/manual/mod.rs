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
    first_messages_guide_keeps_a_stream_through_a_crash: "docs/guides/first-messages.md",
    command_line_guide_reads_streams_and_buckets: "docs/guides/command-line.md",
    shared_memory_guide_publishes_over_shared_memory: "docs/guides/shared-memory.md",
    messaging_guide_prioritises_expires_and_gathers: "docs/guides/messaging.md",
    work_queue_guide_replays_a_durable_dead_letter: "docs/guides/work-queues.md",
    tasks_guide_runs_a_script_and_a_nats_worker: "docs/guides/tasks.md",
    long_tasks_guide_streams_suspends_and_limits: "docs/guides/long-tasks.md",
    streams_guide_stores_messages_keys_and_objects: "docs/guides/streams.md",
    mapping_guide_partitions_orders: "docs/guides/subject-mapping.md",
    tracing_page_traces_a_message: "docs/operating/tracing.md",
    registry_page_finds_and_calls_by_capability: "docs/reference/registry.md",
    migration_guide_starts_from_a_nats_conf: "docs/guides/migrating-from-nats.md",
    clustering_guide_runs_a_local_cluster: "docs/guides/clustering.md",
    mqtt_guide_keeps_a_session_and_calls_a_service: "docs/guides/mqtt.md"
        needs mosquitto_pub and mosquitto_sub,
    regions_guide_uses_a_remote_stream: "docs/guides/regions.md",
    replication_guide_survives_the_loss_of_a_leader: "docs/guides/replication.md",
    cluster_runbook_lists_nodes_and_streams: "docs/operating/cluster.md",
    browser_guide_downloads_the_client: "docs/guides/browser.md",
    deploy_page_starts_from_a_settings_file: "docs/operating/deploy.md",
    security_page_enables_tls_and_users: "docs/operating/security.md",
    authentication_page_issues_credentials: "docs/operating/authentication.md",
    audit_page_verifies_a_log: "docs/operating/audit.md",
    data_at_rest_page_rotates_a_key: "docs/operating/data-at-rest.md",
    storage_page_restores_a_backup: "docs/operating/storage.md",
    monitoring_page_scrapes_and_reloads: "docs/operating/monitoring.md",
    diagnostics_page_reports_a_stall: "docs/operating/diagnostics.md",
    live_views_page_prints_a_table: "docs/operating/live-views.md",
    troubleshooting_page_finds_a_slow_consumer: "docs/operating/troubleshooting.md",
}

#[test]
fn first_pages_exempt_only_builds_and_installs() {
    let text = ["README.md", "docs/quick-start.md", "docs/guides/first-messages.md"].map(read).concat();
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
