//! Tests of queue groups in match sets.

use super::*;

fn seen_from(own: ShardId, members: &[(ShardId, u32)]) -> GroupMatch {
    let target = |number| Target { subscription: number, slot: number };
    let count = members.iter().find(|&&(shard, _)| shard == own).map_or(0, |&(_, count)| count);
    GroupMatch {
        name: "g".into(),
        local: (0..count).map(target).collect(),
        remote: members.iter().copied().filter(|&(shard, _)| shard != own).collect(),
    }
}

#[test]
fn each_of_many_groups_is_found_in_whatever_order_they_are_asked_for() {
    let (mut match_set, mut entries) = (MatchSet::default(), [Entry::default(), Entry::default()]);
    for number in 0..300 {
        let target = Target { subscription: number, slot: 0 };
        entries[number as usize % 2].add_local(Some(&format!("g{:03}", number % 199)), target);
    }
    entries.iter().for_each(|entry| match_set.merge(entry));
    match_set.settle(0);
    for stride in [1, 3, NEAR, NEAR + 1, 198] {
        for number in (0..400).map(|step| step * stride % 199) {
            let group = match_set.group(&format!("g{number:03}")).expect("the entry exists");
            assert!(group.local.iter().all(|target| target.subscription as usize % 199 == number));
            assert_eq!(group.members(), if number <= 100 { 2 } else { 1 });
            assert!(match_set.group(&format!("g{number:03}x")).is_none());
        }
    }
}

#[test]
fn a_hash_has_the_same_home_wherever_it_is_asked() {
    let state = FixedState::with_seed(1);
    let members = [(0, 2u32), (1, 3), (2, 1), (5, 4)];
    let mut counts = [0; 6];
    for hash in 0..10_000 {
        let homes = [0, 1, 2, 3, 5].map(|own| seen_from(own, &members).home(own, &state, hash));
        assert!(homes.windows(2).all(|pair| pair[0] == pair[1]), "{hash}: {homes:?}");
        counts[usize::from(homes[0])] += 1;
    }
    for (shard, count) in members {
        let share = f64::from(counts[usize::from(shard)]) / (1000.0 * f64::from(count));
        assert!((0.9..1.1).contains(&share), "shard {shard} with {count} of 10 members: {counts:?}");
    }
    assert_eq!(counts[3] + counts[4], 0, "no members there");
}

#[test]
fn only_hashes_of_the_shard_that_loses_a_member_move() {
    let state = FixedState::with_seed(1);
    let (before, after) = ([(0, 2u32), (1, 3), (2, 2)], [(0, 2u32), (1, 2), (2, 2)]);
    let home = |members: &[(ShardId, u32)], hash| seen_from(0, members).home(0, &state, hash);
    for hash in 0..10_000 {
        let (was, is) = (home(&before, hash), home(&after, hash));
        assert!(was == is || was == 1, "{hash} moved from {was} to {is}");
    }
}
