//! Tests of the choice of a shard.

use super::*;
use ConnectionPlacement::{Balanced, Interrupt};

const CALM: Strained = Strained { busy: 0, stalled: 0 };
const NOW: Nanos = Nanos(1);
const LATER: Nanos = Nanos(2 * ROUND_NANOS);

/// Shard n runs on core n. The even CPUs are one NUMA node, and the odd ones another.
fn placer(policy: ConnectionPlacement, shards: usize) -> Placer {
    let location = |core| Location { core, node: (core % 2..64).step_by(2).collect() };
    Placer::new(policy, (0..shards).map(location).collect(), Capacity { connections: 2000, slots: 2001 }, 2)
}

fn open(placer: &mut Placer, now: Nanos, cpu: Option<usize>, strained: Strained) -> ShardId {
    let shard = placer.place(now, 0, cpu, strained);
    placer.arrive(shard);
    shard
}

/// Opens connections, and returns how many each shard has got.
fn spread(placer: &mut Placer, count: usize, now: Nanos, cpu: Option<usize>, strained: Strained) -> Vec<u32> {
    let mut counts = vec![0; placer.shards()];
    (0..count).for_each(|_| counts[usize::from(open(placer, now, cpu, strained))] += 1);
    counts
}

#[test]
fn as_many_connections_as_shards_get_one_shard_each_after_any_number_of_idle_ones() {
    for (shards, idle) in [4, 16].into_iter().flat_map(|shards| (495..=505).map(move |idle| (shards, idle))) {
        for now in [NOW, LATER] {
            let mut placer = placer(Balanced, shards);
            spread(&mut placer, idle, NOW, None, CALM);
            assert_eq!(spread(&mut placer, shards, now, Some(0), CALM), vec![1; shards], "{idle}");
        }
    }
}

#[test]
fn old_idle_connections_decide_who_goes_first_but_do_not_send_a_burst_to_one_shard() {
    let mut placer = placer(Balanced, 4);
    (0..100).for_each(|number| placer.attach(NOW, number % 3));
    assert_eq!(spread(&mut placer, 1, LATER, None, CALM), [0, 0, 0, 1]);
    assert_eq!(spread(&mut placer, 3, LATER, None, CALM), [1, 1, 1, 0]);
}

#[test]
fn a_health_check_between_clients_does_not_push_them_to_one_shard() {
    let (mut placer, mut counts) = (placer(Balanced, 2), [0; 2]);
    for _ in 0..20 {
        let probe = open(&mut placer, NOW, None, CALM);
        placer.close(probe, NOW);
        counts[usize::from(open(&mut placer, NOW, None, CALM))] += 1;
    }
    assert_eq!(counts, [10, 10]);
}

/// `ringbolt-loadgen streams --shard` gives up after 30 attempts per shard.
#[test]
fn reconnecting_reaches_a_shard_that_is_busy_crowded_and_far_from_the_packets() {
    for (policy, shards) in [(Balanced, 2), (Balanced, 16), (Interrupt, 2), (Interrupt, 16)] {
        let mut placer = placer(policy, shards);
        for _ in 0..50 {
            let reaches_it = |_: &usize| {
                let shard = open(&mut placer, NOW, Some(0), Strained { busy: 0b10, stalled: 0 });
                if shard != 1 {
                    placer.close(shard, NOW);
                }
                shard == 1
            };
            assert!((0..6 * shards).find(reaches_it).is_some(), "{policy:?}, {shards} shards");
        }
    }
}

#[test]
fn busy_stalled_and_full_shards_are_passed_over() {
    let mut placer = placer(Balanced, 4);
    placer.set_capacity(3, Capacity { connections: 2, slots: 9 });
    assert_eq!(spread(&mut placer, 50, NOW, None, Strained { busy: 0b001, stalled: 0b100 }), [0, 48, 0, 2]);
    let only_busy = Strained { busy: 0b001, stalled: 0b110 };
    assert_eq!(spread(&mut placer, 5, NOW, None, only_busy), [5, 0, 0, 0]);
}

#[test]
fn on_a_full_server_a_shard_keeps_what_it_accepts_until_it_has_no_slot() {
    let mut placer = placer(Balanced, 2);
    (0..2).for_each(|shard| placer.set_capacity(shard, Capacity { connections: 1, slots: 3 }));
    assert_eq!(spread(&mut placer, 4, NOW, None, CALM), [3, 1]);
    assert_eq!([0, 1].map(|own| placer.room(own, CALM)), [Room::Full, Room::Free]);
    placer.close(1, NOW);
    assert_eq!(placer.room(0, CALM), Room::Free);
}

#[test]
fn sockets_that_a_shard_has_not_taken_hold_up_accepting_unless_it_is_stalled() {
    let (mut placer, spares_first) = (placer(Balanced, 2), Strained { busy: 0b01, stalled: 0 });
    assert_eq!([(); 2].map(|()| placer.place(NOW, 0, None, spares_first)), [1, 1]);
    assert_eq!(placer.room(0, CALM), Room::Congested);
    assert_eq!(placer.room(0, Strained { busy: 0, stalled: 0b10 }), Room::Free);
    placer.arrive(1);
    assert_eq!(placer.room(0, CALM), Room::Free);
}

#[test]
fn packets_attract_a_connection_to_their_core_or_else_to_their_node() {
    let mut placer = placer(Interrupt, 4);
    for cpu in [2, 2, 0, 3, 1, 1] {
        assert_eq!(usize::from(open(&mut placer, NOW, Some(cpu), CALM)), cpu);
    }
    assert_eq!(spread(&mut placer, 3, NOW, Some(9), CALM), [0, 1, 0, 2]);
    assert_eq!(spread(&mut placer, 1, NOW, None, CALM), [1, 0, 0, 0]);
}

#[test]
fn with_all_packets_on_one_cpu_the_other_shards_still_get_connections() {
    for idle in [0, 4000] {
        let mut placer = placer(Interrupt, 4);
        spread(&mut placer, idle, NOW, None, CALM);
        let counts = spread(&mut placer, 100, LATER, Some(1), CALM);
        assert!((26..=34).contains(&counts[1]) && counts.iter().all(|&count| count >= 15), "{counts:?}");
    }
}
