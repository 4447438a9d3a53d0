//! Generates `docs/reference/{settings,metrics,cli}.md` from the code and checks that they are current.
//! The load generator's tests generate its half of `cli.md`.
//!
//! `RINGBOLT_BLESS=1 cargo test reference_page` updates the pages.

use clap::Command;
use ringbolt_server::config::nats::flags;
use ringbolt_server::config::settings::{Rank, SETTINGS, Setting, TOPICS};
use ringbolt_server::config::{Config, Sources};
use ringbolt_server::io::admin::{Census, QueueMonitor, SecurityMetrics};
use ringbolt_server::io::metrics::ShardCollector;
use ringbolt_server::io::tls::{LoadedTls, TlsAcceptors};
use ringbolt_shard::metrics::{Counter, Kind};
use ringbolt_shard::monitoring::queues::{QueueAccount, QueueFigures, QueueReport};
use ringbolt_testkit::reference::{CommandPage, check_page};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const DOCS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs");
const PROGRAM: &str = "ringbolt-server";

fn row(cells: &[&str]) -> String {
    cells.iter().map(|cell| format!("| {} ", cell.replace('|', "\\|"))).collect::<String>() + "|\n"
}

fn table(columns: &[&str]) -> String {
    format!("\n{}{}|\n", row(columns), "|---".repeat(columns.len()))
}

fn section(title: &str, columns: &[&str]) -> String {
    format!("\n## {title}\n{}", table(columns))
}

fn code(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!("`{text}`") }
}

fn settings_table(title: &str, settings: &[Setting]) -> String {
    let mut text = section(title, &["Setting", "Value", "Default", "Reload", "Description"]);
    for setting in settings {
        let reload = if setting.is_reloadable() { "yes" } else { "" };
        let mark = if setting.rank == Rank::Internal { "*Internal.* " } else { "" };
        let help = format!("{mark}{}", setting.help);
        text += &row(&[&code(setting.key), setting.value, &code(setting.default), reload, &help]);
    }
    text
}

#[test]
fn settings_reference_page_is_current() {
    let common = SETTINGS.iter().filter(|setting| setting.rank == Rank::Common);
    let names: Vec<String> = common.map(|setting| code(setting.key)).collect();
    let mut text = format!("\nThe most common settings are {}.\n", names.join(", "));
    for topic in TOPICS {
        text += &settings_table(topic.title, topic.settings);
    }
    check_page("settings.md", PROGRAM, &text);
}

#[test]
fn limits_that_a_shard_reloads_are_marked_as_reloadable() {
    for key in ringbolt_shard::limits::RELOADABLE {
        assert!(Setting::find(key).is_some_and(Setting::is_reloadable), "{key}");
    }
}

#[test]
fn metrics_reference_page_is_current() {
    let mut text = String::new();
    for topic in Counter::ALL.chunk_by(|a, b| a.topic() == b.topic()) {
        text += &section(topic[0].topic(), &["Metric", "Description"]);
        let mut reasons = String::new();
        for family in topic.chunk_by(|a, b| a.description().name == b.description().name) {
            let metric = family[0].description();
            let kind = if metric.kind == Kind::Counter { "counter" } else { "gauge" };
            let name = code(&sample_name(metric.name, kind));
            text += &row(&[&name, metric.help]);
            if metric.reason.is_some() {
                reasons += &table(&[&format!("`reason` of {name}"), "Meaning"]);
            }
            for (reason, help) in
                family.iter().filter_map(|one| one.description().reason.zip(one.reason_help()))
            {
                reasons += &row(&[&code(reason), help]);
            }
        }
        text += &reasons;
    }
    check_page("metrics.md", PROGRAM, &(text + &other_metrics()));
}

fn sample_name(family: &str, kind: &str) -> String {
    format!("ringbolt_{family}{}", if kind == "counter" { "_total" } else { "" })
}

/// The metrics of a scrape that are not in the shard's table.
fn other_metrics() -> String {
    let mut text = section("Other metrics", &["Metric", "Labels", "Description"]);
    for family in scrape().split("# HELP ringbolt_").skip(1) {
        let lines: Vec<&str> = family.lines().collect();
        let (name, help) = lines[0].split_once(' ').expect("a description");
        if Counter::ALL.iter().all(|counter| counter.description().name != name) {
            let kind = lines[1].rsplit(' ').next().expect("a type");
            let labels = lines[2].split(['{', ',']).filter_map(|pair| Some(code(pair.split_once('=')?.0)));
            let labels = labels.collect::<Vec<_>>().join(", ");
            let mark = if kind == "histogram" { "*Histogram.* " } else { "" };
            text += &row(&[&code(&sample_name(name, kind)), &labels, &format!("{mark}{help}.")]);
        }
    }
    text
}

#[test]
fn cli_reference_page_is_current() {
    let mut command = ringbolt_server::cli::command().term_width(100).disable_help_subcommand(true);
    command.build();
    let mut page = CommandPage::new(&["-h, --help"]);
    add_help(&mut page, &mut command);
    check_page("cli.md", PROGRAM, &page.markdown());
}

fn add_help(page: &mut CommandPage, command: &mut Command) {
    let help = match command.get_name() {
        // Its last paragraph repeats the names of all settings.
        "nats" => flags::help().rsplit_once("\n\n").expect("several paragraphs").0.to_owned(),
        _ => command.render_help().to_string(),
    };
    page.add(command.get_bin_name().unwrap_or(command.get_name()), &help);
    for subcommand in command.get_subcommands_mut() {
        add_help(page, subcommand);
    }
}

#[test]
fn example_on_the_settings_reference_page_is_valid() {
    let page = fs::read_to_string(format!("{DOCS}/reference/settings.md")).expect("the page exists");
    let example = page.split("```toml\n").nth(1).expect("an example").split("```").next().expect("its end");
    let mut sources = Sources::defaults();
    sources.add_toml(example, Path::new("the example")).expect("known settings");
    Config::from_sources(&sources).expect("valid settings").limits().expect("consistent settings");
}

#[test]
fn every_metric_named_in_the_manual_exists() {
    const CRATES: &[&str] =
        &["client", "messages", "shm", "protocol", "ring", "shard", "streams", "server", "loadgen"];
    let scrape = scrape();
    let known: Vec<&str> = metric_names(&scrape).collect();
    let mut checked = 0;
    // The functions of the C library have the same prefix as metrics.
    let is_about_c = |path: &PathBuf| path.ends_with("c.md");
    for path in pages(Path::new(DOCS)).into_iter().filter(|path| !is_about_c(path)) {
        for name in metric_names(&fs::read_to_string(&path).expect("a text file")) {
            let is_prefix = name.is_empty() || name.ends_with('_');
            let exists = known.iter().any(|metric| *metric == name || is_prefix && metric.starts_with(name));
            assert!(exists || CRATES.contains(&name), "{}: no metric ringbolt_{name}", path.display());
            checked += 1;
        }
    }
    assert!(checked > 100, "only {checked} metric names were found");
}

fn metric_names(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|character: char| !character.is_ascii_lowercase() && character != '_');
    words.filter_map(|word| word.strip_prefix("ringbolt_"))
}

fn pages(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| pages(&entry.expect("an entry").path())).collect(),
        Err(_) if path.extension().is_some_and(|extension| extension == "md") => vec![path.to_owned()],
        Err(_) => Vec::new(),
    }
}

fn scrape() -> String {
    let mut registry = prometheus_client::registry::Registry::with_prefix("ringbolt");
    registry.register_collector(Box::new(ShardCollector::new(vec![Default::default()])));
    registry.register_collector(Box::new(SecurityMetrics {
        acceptors: acceptors(),
        ..SecurityMetrics::default()
    }));
    registry.register_collector(Box::new(stuck_queue()));
    let mut scrape = String::new();
    prometheus_client::encoding::text::encode(&mut scrape, &registry).expect("encodes");
    scrape
}

/// Some metrics exist only while a queue is stuck or nearly full, or there are tasks or streams.
fn stuck_queue() -> QueueMonitor {
    let monitor = QueueMonitor::default();
    for seconds in [0, 60] {
        let (mut census, figures) = (Census::default(), QueueFigures { waiting: 1, ..Default::default() });
        let account = QueueAccount::Number(0);
        census.add(QueueReport { account, name: "w".into(), is_durable: false, figures }, |_| "$G".into());
        census.tasks.push(ringbolt_streams::TaskReport::default());
        census.mqtt_queues.push((ringbolt_streams::MqttQueueOwner::default(), 600));
        let (messages_max, bytes_max) = (Some(1), Some(1));
        census.streams.push(ringbolt_streams::SizeReport { messages_max, bytes_max, ..Default::default() });
        census.consumers.push(ringbolt_streams::LagReport::default());
        census.stored_bytes_max = [Some(1); 2];
        monitor.record(census, Instant::now() + Duration::from_secs(seconds));
    }
    monitor
}

/// Some metrics exist only when TLS is configured.
fn acceptors() -> TlsAcceptors {
    let made = rcgen::generate_simple_self_signed([]).expect("a certificate");
    let (file, mut sources) = (tempfile::NamedTempFile::new().expect("a file"), Sources::defaults());
    std::fs::write(&file, made.cert.pem() + &made.signing_key.serialize_pem()).expect("writes");
    sources
        .add_toml(&format!("tls_cert_file = {0:?}\ntls_key_file = {0:?}", file.path()), file.path())
        .expect("TOML");
    TlsAcceptors::new(LoadedTls::load(&Config::from_sources(&sources).expect("settings").tls).expect("terms"))
}
