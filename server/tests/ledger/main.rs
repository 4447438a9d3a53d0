//! What the ledger says that is kept for clients, beside what was allocated for them: state by state, of one
//! shard without a socket.

#[path = "../hostile/hoarding.rs"]
mod hoarding;
mod nats;
mod server;
mod states;

use peak_alloc::PeakAlloc;
use server::Server;
use states::{Counted, KINDS};
use std::collections::BTreeSet;

#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;

/// Of a hundred bytes that are allocated, so many are counted.
const EXACT: std::ops::RangeInclusive<usize> = 90..=110;
const ROUGH: std::ops::RangeInclusive<usize> = 85..=125;

/// One test: what is allocated is counted for the whole process.
#[test]
fn the_ledger_counts_what_is_allocated() {
    in_each_state();
    at_the_height_of_each_attack();
}

fn at_the_height_of_each_attack() {
    for &(name, attack) in hoarding::ATTACKS {
        let server = Server::start(hoarding::BYTES_MAX);
        attack(&server);
        let server::Height { allocated, counted } = server.nats.borrow().height;
        let percent = counted * 100 / allocated;
        println!("attack by {name:30} {allocated:>10} allocated, {percent:>4} % counted");
        let much = 1 << 20..hoarding::BYTES_MAX as usize;
        let (bytes, percents) = match name {
            // It errs to the safe side.
            "answers between lanes" => (much, 100..=140),
            // Outboxes are counted by length, and their first buffers may have room to spare.
            "little in large buffers" => (much, 75..=110),
            // Without another shard next to nothing is kept for it.
            "restless groups" => (0..64 << 10, 50..=110),
            _ => (much, EXACT),
        };
        assert!(bytes.contains(&allocated) && percents.contains(&percent), "{name}");
    }
}

fn in_each_state() {
    let (mut wrong, mut exact) = (Vec::new(), 0);
    // A kind that is counted with half of all that was allocated is counted with half of its own.
    let mut under_half: BTreeSet<&str> = KINDS.iter().map(|&(kind, _)| kind).collect();
    for &(name, counts, build) in states::ALL {
        let mut bed = states::Bed::new();
        let (counted_before, before) = (bed.counted(), ALLOCATOR.current_usage());
        build(&mut bed);
        bed.tick();
        let allocated = ALLOCATOR.current_usage() - before;
        let grown = bed.counted().into_iter().zip(counted_before).map(|(after, before)| after - before);
        let kinds: Vec<(&str, usize)> =
            KINDS.iter().map(|&(kind, _)| kind).zip(grown).filter(|&(_, bytes)| bytes > 0).collect();
        let percent = kinds.iter().map(|(_, bytes)| bytes).sum::<usize>() * 100 / allocated;
        println!("{name:40} {allocated:>10} allocated, {percent:>4} % counted: {kinds:?}");
        if percent <= *EXACT.end() {
            under_half.retain(|most| kinds.iter().all(|(kind, bytes)| kind != most || bytes * 2 < allocated));
        }
        exact += usize::from(EXACT.contains(&percent));
        let right = match counts {
            Counted::Once => ROUGH.contains(&percent),
            Counted::ForEach => percent >= *ROUGH.start(),
            Counted::ByLength => (50..=*EXACT.end()).contains(&percent),
        };
        if !right {
            wrong.push((name, percent));
        }
    }
    assert!(wrong.is_empty(), "{wrong:?}");
    assert!(under_half.is_empty(), "no state shows that these are counted: {under_half:?}");
    assert!(exact * 4 >= states::ALL.len() * 3, "{exact} of {} states", states::ALL.len());
}
