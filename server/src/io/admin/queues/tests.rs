//! Checks the verdicts, the hint and the metrics against made-up reports.

use super::survey::{Cause, FEATURED_MAX};
use super::{Census, QueueMonitor};
use crate::io::admin::history::{History, hints};
use prometheus_client::collector::Collector;
use prometheus_client::registry::Registry;
use ringbolt_shard::monitoring::queues::{QueueAccount, QueueFigures, QueueReport};
use ringbolt_streams::{LagReport, TaskReport};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

const SECOND: u64 = 1_000_000_000;

/// Jobs wait, and `wait` is ten minutes.
fn backlog(members: u64, in_flight: u64, open_breakers: u64) -> QueueFigures {
    let wait_nanos = 600 * SECOND;
    QueueFigures { waiting: 500, members, in_flight, open_breakers, wait_nanos, ..QueueFigures::default() }
}

/// Surveys at each of these times, in seconds.
fn watch(
    times: impl IntoIterator<Item = u64>,
    reports: impl Fn(u64) -> Vec<(String, QueueFigures)>,
) -> QueueMonitor {
    let (monitor, start) = (QueueMonitor::default(), Instant::now());
    for now in times {
        let mut census = Census::default();
        for (name, figures) in reports(now) {
            let account = QueueAccount::Number(1);
            census.add(QueueReport { account, name, is_durable: false, figures }, |_| "A".to_owned());
        }
        monitor.record(census, start + Duration::from_secs(now));
    }
    monitor
}

fn verdict(seconds: u64, figures: impl Fn(u64) -> QueueFigures) -> Option<Cause> {
    watch(0..=seconds, |now| vec![("w".into(), figures(now))]).latest().unwrap().queues[0].stuck()
}

fn scrape(monitor: impl Collector) -> String {
    let (mut registry, mut text) = (Registry::default(), String::new());
    registry.register_collector(Box::new(monitor));
    prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
    text
}

#[test]
fn each_cause_is_reported_after_its_time() {
    for (figures, seconds, cause) in [
        (backlog(0, 0, 0), 10, Cause::NoMembers),
        (backlog(0, 1, 0), 610, Cause::NoMembers),
        (backlog(2, 0, 2), 10, Cause::BreakersOpen),
        (backlog(2, 1, 2), 610, Cause::BreakersOpen),
        (backlog(2, 1, 1), 610, Cause::AllBusy),
        (backlog(2, 0, 0), 10, Cause::NoEligibleMember),
    ] {
        assert_eq!((verdict(seconds - 1, |_| figures), verdict(seconds, |_| figures)), (None, Some(cause)));
    }
}

#[test]
fn a_paused_queue_is_not_stuck_and_its_time_starts_when_it_resumes() {
    let figures = |now| QueueFigures { is_paused: now < 100, ..backlog(2, 0, 0) };
    assert_eq!([99, 109, 110].map(|now| verdict(now, figures)), [None, None, Some(Cause::NoEligibleMember)]);
}

#[test]
fn a_queue_that_its_limits_hold_is_not_stuck() {
    assert_eq!(verdict(100, |_| QueueFigures { is_limited: true, ..backlog(2, 0, 0) }), None);
}

#[test]
fn long_jobs_that_make_progress_are_not_stuck() {
    for seconds in [599, 1199, 3599] {
        let busy = |now| QueueFigures { progress: now / 600, oldest_nanos: now * SECOND, ..backlog(2, 2, 0) };
        assert_eq!(verdict(seconds, busy), None);
    }
}

#[test]
fn the_time_starts_when_a_job_waits_or_the_first_member_joins() {
    let waits_late = |now| QueueFigures { waiting: u64::from(now >= 1000), ..backlog(1, 1, 0) };
    let joins_late = |now| if now < 1000 { backlog(0, 0, 0) } else { backlog(1, 1, 0) };
    assert_eq!((verdict(1609, waits_late), verdict(1610, waits_late)), (None, Some(Cause::AllBusy)));
    assert_eq!((verdict(1609, joins_late), verdict(1610, joins_late)), (None, Some(Cause::AllBusy)));
}

#[test]
fn progress_on_one_shard_counts_for_the_group() {
    let parts = |progress| [backlog(0, 0, 0), QueueFigures { progress, ..backlog(1, 1, 0) }];
    let survey = watch(0..1000, |now| parts(now).map(|part| ("w".to_owned(), part)).into()).latest().unwrap();
    assert_eq!((survey.queues.len(), survey.queues[0].figures.waiting, survey.stuck_count), (1, 1000, 0));
}

#[test]
fn the_hint_names_the_queue_that_is_stuck_longest() {
    let monitor = watch(0..=30, |now| {
        let since = [("a", 15), ("b", 0), ("c", 25)].into_iter().filter(|(_, start)| now >= *start);
        since.map(|(name, _)| (name.to_owned(), backlog(0, 0, 0))).collect()
    });
    let [hint] = &hints(&History::new(1), &monitor.surveys(), 0)[..] else { panic!("one hint") };
    let summary = "Queue \"b\" is stuck: no members. It has 500 waiting and no progress for 30 s (memory, \
                   account A). Stuck queues in total: 2.";
    assert_eq!((hint.rule.id, &*hint.summary), ("stuck_queue", summary));
}

#[test]
fn metrics_are_bounded_and_include_the_stuck_the_deepest_and_the_oldest() {
    let text = scrape(watch([0, 20], |now| {
        let figures = |number: u64| match number {
            2500 => QueueFigures { waiting: 1, ..QueueFigures::default() },
            _ => QueueFigures {
                waiting: 2 + number,
                oldest_nanos: 5000 - number,
                progress: now,
                ..QueueFigures::default()
            },
        };
        (0..5000).map(|number| (number.to_string(), figures(number))).collect()
    }));
    assert!(text.contains("\nqueues 5000\n") && text.contains("\nqueues_stuck 1\n"), "{text}");
    assert_eq!(text.matches("\nqueue_members{").count(), FEATURED_MAX);
    for number in (0..33).chain([2500]).chain(4967..5000) {
        assert!(text.contains(&format!("queue=\"{number}\"")), "{number}");
    }
    let stuck = r#"queue_stuck_seconds{account="A",queue="2500",storage="memory",cause="no_members"} 20"#;
    assert!(text.contains(stuck), "{text}");
}

#[test]
fn odd_names_give_distinct_short_and_escaped_labels() {
    let long = "é".repeat(2000);
    let names = ["a\"b", "\u{1b}\u{202e}", "\\u{1b}\\u{202e}", &format!("{long}1"), &format!("{long}2")];
    let text = scrape(watch([0], |_| names.map(|name| (name.to_owned(), backlog(0, 0, 0))).into()));
    let series: BTreeSet<&str> = text.lines().filter(|line| line.starts_with("queue_members{")).collect();
    assert_eq!(series.len(), names.len(), "{text}");
    assert!(series.iter().all(|line| line.len() < 300) && !text.contains(['\u{1b}', '\u{202e}']), "{text}");
    assert!(text.contains(r#"queue="a\"b""#), "{text}");
}

/// Surveys once per day. Each day has a range of capabilities, and the failures that each reports.
fn scrape_tasks(days: &[(std::ops::Range<u32>, u64)]) -> String {
    let (monitor, start) = (QueueMonitor::default(), Instant::now());
    for ((capabilities, failed), day) in days.iter().cloned().zip(0..) {
        let mut census = Census::default();
        for capability in capabilities.map(|number| number.to_string()) {
            let mut report =
                TaskReport { account: "A".into(), capability, unfinished: 2, ..TaskReport::default() };
            report.counts.failed = failed;
            census.tasks.push(report);
        }
        monitor.record(census, start + Duration::from_secs(day * 86_400));
    }
    scrape(monitor)
}

#[test]
fn task_counters_keep_rising_when_the_leadership_comes_and_goes() {
    let text = scrape_tasks(&[(0..1, 5), (0..1, 7), (0..1, 1), (0..0, 0), (0..1, 3), (0..0, 0)]);
    assert!(text.contains("tasks_failed_total{account=\"A\",capability=\"0\"} 11\n"), "{text}");
    assert!(text.contains("tasks_unfinished{account=\"A\",capability=\"0\"} 0"), "{text}");
}

#[test]
fn capabilities_beyond_the_limit_share_a_series_until_others_are_idle() {
    let text = scrape_tasks(&[(0..1200, 1), (0..1200, 3)]);
    assert_eq!(text.matches("\ntasks_failed_total{").count(), 201);
    assert!(text.contains("tasks_failed_total{account=\"*\",capability=\"*\"} 3000\n"), "{text}");
    let text = scrape_tasks(&[(0..1200, 1), (999..1000, 1), (999..1000, 1), (999..1000, 5)]);
    assert!(text.contains("tasks_failed_total{account=\"A\",capability=\"999\"} 4\n"), "{text}");
}

#[test]
fn the_report_of_stopped_schedules_leaves_the_counters_alone_and_gives_a_hint() {
    let monitor = QueueMonitor::default();
    for _ in 0..3 {
        let mut census = Census::default();
        census
            .tasks
            .resize(2, TaskReport { account: "A".into(), capability: "c".into(), ..Default::default() });
        census.tasks[0].counts.failed = 5;
        census.tasks[1].counts.stopped_schedules = 63;
        monitor.record(census, Instant::now());
    }
    let [hint] = &hints(&History::new(1), &monitor.surveys(), 0)[..] else { panic!("one hint") };
    assert_eq!(hint.summary, "Schedules of tasks: 63 stopped.");
    let text = scrape(monitor);
    assert!(text.contains("tasks_failed_total{account=\"A\",capability=\"c\"} 5\n"), "{text}");
    assert!(text.contains("task_schedules_stopped{account=\"A\",capability=\"c\"} 63"), "{text}");
}

/// The numbers of the consumers that have series after each survey. `lag` gets the survey and the number.
fn chosen_consumers(surveys: u64, lag: impl Fn(u64, u64) -> u64) -> Vec<BTreeSet<u64>> {
    let (monitor, start) = (Arc::new(QueueMonitor::default()), Instant::now());
    let survey = |now| {
        let mut census = Census::default();
        for number in 0..1000 {
            let mut report = LagReport::default();
            (report.names[2], report.lag.undelivered) = (number.to_string().into(), lag(now, number));
            census.consumers.push(report);
        }
        monitor.record(census, start + Duration::from_secs(now));
        let text = scrape(Arc::clone(&monitor));
        let lines = text.lines().filter(|line| line.starts_with("consumer_pending_messages{"));
        lines.map(|line| line.rsplit('"').nth(1).unwrap().parse().unwrap()).collect()
    };
    (0..surveys).map(survey).collect()
}

#[test]
fn a_lagging_consumer_takes_the_series_of_the_one_that_is_idle_longest() {
    let busy = |now, number| match now {
        0 => number < 200,
        1 => number < 200 && number != 7,
        _ => number == 999,
    };
    let chosen = chosen_consumers(3, |now, number| busy(now, number).into());
    assert_eq!(chosen[2], (0..200).filter(|&number| number != 7).chain([999]).collect());
}

#[test]
fn busy_consumers_keep_their_series_except_for_the_places_of_those_furthest_behind() {
    let chosen = chosen_consumers(2, |now, number| if now == 0 { 1000 - number } else { 1 + number });
    assert_eq!(chosen, [(0..200).collect(), (33..200).chain(967..1000).collect()]);
}

#[test]
fn the_series_of_streams_and_consumers_end_when_a_survey_fails() {
    let monitor = Arc::new(QueueMonitor::default());
    let mut census = Census::default();
    census.consumers.push(LagReport::default());
    census.streams.push(Default::default());
    monitor.record(census, Instant::now());
    let has_series = || {
        let text = scrape(Arc::clone(&monitor));
        ["\nconsumer_pending_messages{", "\nstream_stored_bytes{"].map(|name| text.contains(name))
    };
    assert_eq!(has_series(), [true; 2]);
    monitor.forget();
    assert_eq!(has_series(), [false; 2]);
}
