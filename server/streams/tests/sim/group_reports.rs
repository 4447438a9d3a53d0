//! What a shard reports about the durable groups that it leads.

use crate::world::{SECOND, World};
use ringbolt_streams::GroupReport;
use ringbolt_streams::group_protocol::{GroupRequest, MemberReport, Presence};
use serde_json::json;

fn report(world: &World) -> GroupReport {
    let (mut reports, more) = world.shards[0].group_reports(None, world.clock);
    assert_eq!((reports.len(), more), (1, None));
    reports.remove(0)
}

fn counts(world: &World) -> [u64; 5] {
    let GroupReport { waiting, in_flight, members, free_slots, open_breakers, .. } = report(world);
    [waiting, in_flight, members, free_slots, open_breakers]
}

/// Sends one page of the report of a member that holds no job.
fn send_page(world: &mut World, mark: u64, from: u64, until: Option<u64>) {
    let request = GroupRequest::Member(MemberReport {
        number: 1,
        connection: (0, 0),
        presence: Presence::Ready,
        tenure: world.bus.tenure.expect("it is set"),
        mark,
        from,
        until,
        held: Vec::new(),
        slots: None,
    });
    let payload = postcard::to_io(&request, Vec::new()).expect("bytes");
    world.send_from("member", "$MEMBERS.GROUP_w.members", "", &payload);
    world.settle();
}

/// The first report is answered with a roll call.
fn join(world: &mut World) {
    (0..2).for_each(|_| send_page(world, 0, 0, None));
}

fn with_three_jobs() -> World {
    let mut world = World::with(json!({}));
    world.bus.tenure = Some(0);
    world.create("GROUP_w", json!({ "retention": "workqueue" }));
    let metadata = json!({ "ringbolt.prefetch": "4", "ringbolt.breaker": "on" });
    let config = json!({
        "durable_name": "members", "deliver_subject": "$GROUP.w", "deliver_group": "w;ack;durable",
        "metadata": metadata,
    });
    world.consume("GROUP_w", config);
    world.fill("GROUP_w", 3, 1);
    world
}

#[test]
fn a_member_that_was_given_up_gets_jobs_only_after_all_pages_of_a_current_report() {
    let mut world = with_three_jobs();
    join(&mut world);
    world.pass(10 * SECOND);
    let mut in_flight_after = |pages: &[(u64, u64, Option<u64>)]| {
        pages.iter().for_each(|&(mark, from, until)| send_page(&mut world, mark, from, until));
        report(&world).in_flight
    };
    assert_eq!(in_flight_after(&[(3, 2, None)]), 0, "the first page is lost");
    assert_eq!(in_flight_after(&[(0, 0, Some(2)), (3, 2, None)]), 0, "the first page predates the jobs");
    assert_eq!(in_flight_after(&[(3, 0, Some(2)), (3, 3, None)]), 0, "the second page is lost");
    assert_eq!(in_flight_after(&[(3, 0, Some(2)), (3, 2, Some(3)), (3, 3, None)]), 3);
}

#[test]
fn a_report_counts_jobs_members_slots_and_breakers() {
    let mut world = with_three_jobs();
    world.pass(5 * SECOND);
    assert_eq!((counts(&world), &*report(&world).name), ([3, 0, 0, 0, 0], "w"));
    assert_eq!(report(&world).oldest_waiting_nanos / SECOND, 5);
    join(&mut world);
    assert_eq!((counts(&world), report(&world).oldest_waiting_nanos), ([0, 3, 1, 1, 0], 0));
    let jobs = world.take("member").into_iter().filter(|sent| !sent.reply.is_empty());
    jobs.for_each(|job| world.send_from("", &job.reply, "", b"-NAK"));
    world.settle();
    assert_eq!(counts(&world)[2..], [1, 0, 1]);
    world.check();
}
