//! Seeded random input for the parsers of transforms and of `traceparent`.

use super::support::PARENT;
use crate::harness::dice::Dice;
use ringbolt_protocol::subject::Subject;
use ringbolt_protocol::transform::Transform;
use ringbolt_shard::monitoring::traces::TraceParent;
use ringbolt_testkit::seeds;

const NAMES: &str = "wildcard partition random split left right splitFromLeft splitFromRight sliceFromLeft \
                     sliceFromRight";
const PIECES: &[&str] = &[
    "1",
    "1",
    "1",
    "2",
    "0",
    "-1",
    "-",
    "é",
    "語",
    "",
    " ",
    ",",
    ".",
    "$",
    "*",
    ">",
    ")",
    "}}",
    "4294967296",
    "\n",
];

fn damaged(text: &str, dice: &mut Dice) -> String {
    let mut text = text.to_owned();
    while dice.chance(40) {
        let start = text.floor_char_boundary(dice.below(text.len() as u64 + 1) as usize);
        text.replace_range(start..text.ceil_char_boundary(start + dice.below(3) as usize), dice.pick(PIECES));
    }
    text
}

#[test]
fn an_accepted_transform_yields_a_valid_subject() {
    let names: Vec<&str> = NAMES.split(' ').collect();
    for seed in seeds::range(10) {
        let (dice, mut accepted) = (&mut Dice::new(seed), 0);
        for _ in 0..2000 {
            let arguments: Vec<_> = (0..=dice.below(3)).map(|_| dice.pick(PIECES)).collect();
            let destination =
                damaged(&format!("$2.{{{{{}({})}}}}.>", dice.pick(&names), arguments.join(",")), dice);
            let Ok(transform) = Transform::new("*.*.>", &destination) else { continue };
            let token: String = (0..=dice.below(6)).map(|_| dice.pick(&["1", "-", "é", "語"])).collect();
            let mapped = transform.apply(&format!("{token}.b.c")).expect("it matches");
            let is_valid = Subject::relaxed(mapped.as_bytes()).is_ok() && !mapped.contains([' ', '\n']);
            assert!(is_valid, "seed {seed}: {destination} made {mapped:?} of {token}");
            accepted += 1;
        }
        assert!(accepted > 0, "seed {seed}");
    }
}

#[test]
fn an_accepted_trace_parent_has_the_ids_of_its_text() {
    for seed in seeds::range(10) {
        let dice = &mut Dice::new(seed);
        for _ in 0..2000 {
            let line = damaged(PARENT, dice);
            match TraceParent::find(format!("NATS/1.0\r\n{line}\r\n\r\n").as_bytes()) {
                Some(TraceParent { trace_id, span_id }) => {
                    assert!(
                        line.contains(&format!("-{trace_id:032x}-{span_id:016x}-")),
                        "seed {seed}: {line}"
                    );
                }
                None => assert_ne!(line, PARENT),
            }
        }
    }
}
