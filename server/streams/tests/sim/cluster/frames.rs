//! Damages real frames in flight. Peers are trusted, so a change that still decodes is not delivered.

use super::network::Event;
use super::random::cluster_for;
use super::workload::{WITHOUT_JOBS, Workload};
use super::world::{Cluster, each_seed};
use crate::world::MILLISECOND;
use ringbolt_streams::sim::{self, Dice};
use std::ops::Range;

/// A frame starts with a version and a cluster id, and each item with a group id and a length.
const FRAME_HEAD: usize = 9;
const ITEM_HEAD: usize = 12;

fn item_bodies(frame: &[u8]) -> Vec<Range<usize>> {
    let body_at = |head: usize| {
        let length = u32::from_le_bytes(*frame.get(head + 8..)?.first_chunk()?) as usize;
        Some(head + ITEM_HEAD..head + ITEM_HEAD + length)
    };
    std::iter::successors(body_at(FRAME_HEAD), |body| body_at(body.end)).collect()
}

fn scramble(bytes: &mut Vec<u8>, dice: &mut Dice) {
    let (at, byte) = (dice.below(bytes.len()), dice.below(256) as u8);
    match dice.below(4) {
        0 => bytes[at] ^= 1 << (byte % 8),
        1 => bytes.insert(at, byte),
        2 => drop(bytes.splice(at..=at, std::iter::repeat_n(0xff, usize::from(byte % 10)).chain([1]))),
        _ => bytes[at..].fill_with(|| dice.below(256) as u8),
    }
}

/// Returns the frame with exactly one defect.
fn damage(original: &[u8], dice: &mut Dice) -> Vec<u8> {
    let (mut frame, body) = (original.to_vec(), dice.pick(&item_bodies(original)));
    let (head, length) = (body.start - ITEM_HEAD, body.start - 4..body.start);
    let item =
        |bytes: &[u8]| [&original[head..length.start], &(bytes.len() as u32).to_le_bytes(), bytes].concat();
    let is_output = original[head..length.start] == [0; 8];
    let is_undecodable = |bytes: &[u8]| {
        sim::describe_frame(&[&original[..FRAME_HEAD], &item(bytes)].concat()).ends_with(" bytes\n")
    };
    match dice.below(12) {
        0 => frame[0] ^= 1 + dice.below(255) as u8,
        1 => frame.truncate(dice.below(FRAME_HEAD)),
        2 => frame.truncate(head + 1 + dice.below(body.end - head - 1)),
        3 => frame[length].copy_from_slice(&dice.pick(&[original.len() as u32, u32::MAX]).to_le_bytes()),
        4 => frame[length.start - 1] = 1 + dice.below(127) as u8,
        5..10 if !is_output => {
            let mut bytes = original[body.clone()].to_vec();
            while !is_undecodable(&bytes) {
                // Trailing bytes are not decoded, so a growing item is ever harder to damage.
                bytes.truncate(4 * body.len() + 256);
                scramble(&mut bytes, dice);
            }
            frame.splice(head..body.end, item(&bytes));
        }
        _ => {
            let mut bytes = &original[body.start..][..dice.below(body.len())];
            // A heartbeat without its advertisement is valid.
            if !is_undecodable(bytes) {
                bytes = &bytes[..bytes.len() - 1];
            }
            frame.splice(head..body.end, item(bytes));
        }
    }
    frame
}

/// Drops the next frame of some link, or damages and delivers it. Returns whether it delivered one.
fn spoil_frame(cluster: &mut Cluster, drops: bool) -> bool {
    let (queues, dice) = (&mut cluster.env.network.queues, &mut cluster.env.dice);
    let choice = dice.below(queues.len() + 1);
    let Some((&(node, channel), queue)) = queues.iter_mut().nth(choice) else { return false };
    let Event::Frame(_, frame) = &mut queue[0].1 else { return false };
    if drops {
        cluster.env.network.pop(node, channel);
        return false;
    }
    *frame = damage(frame, dice);
    cluster.deliver(node, channel);
    true
}

/// Returns the number of damaged frames.
fn run(seed: u64) -> u64 {
    let (mut cluster, mut damaged) = (cluster_for(seed), 0);
    cluster.form();
    let mut workload = Workload::new(&mut cluster, WITHOUT_JOBS, vec![1, 3, 3]);
    for round in 0..1500 {
        if round % 5 == 0 {
            workload.act(&mut cluster);
        }
        cluster.steps(10);
        // Damage stops a stream for a while, so the first rounds only lose frames.
        damaged += u64::from(spoil_frame(&mut cluster, round < 1100));
        workload.collect(&mut cluster);
    }
    cluster.pass(MILLISECOND);
    assert_eq!(cluster.gauge(|gauges| gauges.invalid_frames), damaged);
    cluster.form();
    workload.verify(&mut cluster);
    damaged
}

/// In this seed a voter campaigns while it is removed, and the stream is then raised to three replicas again.
#[test]
fn a_former_member_with_a_later_term_rejoins() {
    assert!(run(1370) > 0);
}

#[test]
fn damaged_frames_are_counted_and_do_no_harm() {
    let mut total = 0;
    each_seed(3, |seed| total += run(seed));
    println!("{total} damaged frames");
    assert!(total > 100);
}
