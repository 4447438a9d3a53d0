//! What a shard reports about the durable groups that it leads.

use crate::world::{SECOND, World};
use ringbolt_streams::GroupReport;
use ringbolt_streams::group_protocol::{GroupRequest, MemberReport, Presence};
use serde_json::json;

fn report(world: &World) -> GroupReport {
    let (mut reports, more) = world.shards[0].group_reports(None, world.clock.unix);
    assert_eq!((reports.len(), more), (1, None));
    reports.remove(0)
}

fn counts(world: &World) -> [u64; 5] {
    let GroupReport { waiting, in_flight, members, free_slots, open_breakers, .. } = report(world);
    [waiting, in_flight, members, free_slots, open_breakers]
}

#[test]
fn a_report_counts_jobs_members_slots_and_breakers() {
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
    world.pass(5 * SECOND);
    assert_eq!((counts(&world), &*report(&world).name), ([3, 0, 0, 0, 0], "w"));
    assert_eq!(report(&world).oldest_waiting_nanos / SECOND, 5);
    // The first report is answered with a roll call.
    for _ in 0..2 {
        let request = GroupRequest::Member(MemberReport {
            number: 1,
            connection: (0, 0),
            presence: Presence::Ready,
            tenure: world.bus.tenure.expect("it is set"),
            mark: 0,
            from: 0,
            until: None,
            held: Vec::new(),
            slots: None,
        });
        let payload = postcard::to_io(&request, Vec::new()).expect("bytes");
        world.send_from("member", "$MEMBERS.GROUP_w.members", "", &payload);
        world.settle();
    }
    assert_eq!((counts(&world), report(&world).oldest_waiting_nanos), ([0, 3, 1, 1, 0], 0));
    let jobs = world.take("member").into_iter().filter(|sent| !sent.reply.is_empty());
    jobs.for_each(|job| world.send_from("", &job.reply, "", b"-NAK"));
    world.settle();
    assert_eq!(counts(&world)[2..], [1, 0, 1]);
    world.check();
}
