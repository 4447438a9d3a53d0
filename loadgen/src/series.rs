//! A series of runs: its variants, their order and their rounds.
//!
//! `ab`, `scaling`, `peers`, `demo`, `sweep`, `validate` and `phases` differ in what a variant is and in what
//! they conclude. What happens between their runs is decided here: which is next, what is announced, and
//! what an error or a signal leaves of the results.

use crate::compare::Side;
use crate::interrupts;
use crate::progress::Reporter;
use crate::result::RunResult;
use crate::trial::Trial;

/// Owns the results of its variants, so that they outlast the error or the signal that ends it. `R` is what
/// one turn of a variant gives.
pub struct Series<R> {
    variants: Vec<Variant<R>>,
    /// Without rounds, each variant has one turn.
    rounds: Option<u32>,
    keeps_cut_runs: bool,
}

pub struct Variant<R> {
    pub label: String,
    pub runs: Vec<R>,
    /// Why turns gave no run.
    pub failures: Vec<String>,
    is_withdrawn: bool,
}

/// What became of one turn that does not end the series.
pub enum Turn<R> {
    Ran(R),
    Failed(String),
    /// The variant takes no further turns.
    Withdrawn,
}

impl<R> Series<R> {
    /// Each variant runs once, in this order.
    pub fn new(labels: impl IntoIterator<Item = String>) -> Series<R> {
        let variant = |label| Variant { label, runs: Vec::new(), failures: Vec::new(), is_withdrawn: false };
        let variants = labels.into_iter().map(variant).collect();
        Series { variants, rounds: None, keeps_cut_runs: false }
    }

    /// Each trial is a variant, whose label is the name of its workload.
    pub fn of(trials: &[Trial]) -> Series<R> {
        Series::new(trials.iter().map(|trial| trial.workload.name.clone()))
    }

    /// Every second round goes backwards (ABBA), so that a slow drift of the host falls on all alike.
    pub fn in_rounds(self, rounds: u32) -> Series<R> {
        Series { rounds: Some(rounds), ..self }
    }

    /// A run that a signal has cut short counts. Otherwise it has no place beside whole ones.
    pub fn keeping_cut_runs(self) -> Series<R> {
        Series { keeps_cut_runs: true, ..self }
    }

    /// Calls `take` with the place of each variant in its turn. An error or a signal ends the series.
    pub fn run(
        &mut self,
        reporter: &mut Reporter,
        take: impl FnMut(usize, &mut Reporter) -> Result<Turn<R>, String>,
    ) -> Result<(), String> {
        self.run_until(reporter, |_| false, take)
    }

    /// The same, but it ends early and without an error once `is_over` holds.
    pub fn run_until(
        &mut self,
        reporter: &mut Reporter,
        is_over: impl Fn(&[Variant<R>]) -> bool,
        mut take: impl FnMut(usize, &mut Reporter) -> Result<Turn<R>, String>,
    ) -> Result<(), String> {
        for (round, place) in order(self.variants.len(), self.rounds.unwrap_or(1)) {
            let variant = &mut self.variants[place];
            if variant.is_withdrawn {
                continue;
            }
            let of_round = self.rounds.map(|rounds| format!("round {} of {rounds}: ", round + 1));
            reporter.say(&format!("{}{}", of_round.unwrap_or_default(), variant.label));
            let turn = take(place, reporter)?;
            if !self.keeps_cut_runs {
                interrupts::check()?;
            }
            match turn {
                Turn::Ran(run) => variant.runs.push(run),
                Turn::Failed(reason) => variant.failures.push(reason),
                Turn::Withdrawn => variant.is_withdrawn = true,
            }
            interrupts::check()?;
            if is_over(&self.variants) {
                break;
            }
        }
        Ok(())
    }

    pub fn variants(&self) -> &[Variant<R>] {
        &self.variants
    }

    /// The runs of one variant after those of the other.
    pub fn into_runs(self) -> Vec<R> {
        self.variants.into_iter().flat_map(|variant| variant.runs).collect()
    }
}

impl Series<RunResult> {
    /// The variants that have run, for a comparison. After a signal it compares the runs that there are.
    pub fn into_sides(self, ended: Result<(), String>) -> Result<Vec<Side>, String> {
        let has_baseline = self.variants.first().is_some_and(|first| !first.runs.is_empty());
        if !(interrupts::caught() && has_baseline) {
            ended?;
        }
        let variants = self.variants.into_iter().filter(|variant| !variant.runs.is_empty());
        Ok(variants.map(|variant| Side::of(&variant.label, variant.runs)).collect())
    }
}

/// The round and the variant of each turn.
fn order(variants: usize, rounds: u32) -> impl Iterator<Item = (u32, usize)> {
    (0..rounds).flat_map(move |round| {
        (0..variants).map(move |turn| (round, if round % 2 == 0 { turn } else { variants - 1 - turn }))
    })
}

/// The rows that `--rows` names, in that order, or else all.
pub fn chosen<'r, T>(names: &[String], rows: &'r [T], name: fn(&T) -> &str) -> Result<Vec<&'r T>, String> {
    if names.is_empty() {
        return Ok(rows.iter().collect());
    }
    let find = |wanted: &String| {
        let known = || Vec::from_iter(rows.iter().map(name)).join(", ");
        let row = rows.iter().find(|row| name(row) == wanted);
        row.ok_or_else(|| format!("unknown row '{wanted}': choose from {}", known()))
    };
    names.iter().map(find).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn series(rounds: u32) -> Series<()> {
        Series::new(["a", "b", "c"].map(str::to_owned)).in_rounds(rounds)
    }

    #[test]
    fn rounds_alternate_and_pass_over_a_withdrawn_variant() {
        let (mut series, mut turns) = (series(3), Vec::new());
        let ended = series.run(&mut Reporter::new(true), |place, _| {
            turns.push(place);
            Ok(match (place, turns.len()) {
                (1, 5) => Turn::Withdrawn,
                (2, _) => Turn::Failed("no".to_owned()),
                _ => Turn::Ran(()),
            })
        });
        assert_eq!((ended, turns), (Ok(()), vec![0, 1, 2, 2, 1, 0, 0, 2]));
        let counts = series.variants().iter().map(|variant| (variant.runs.len(), variant.failures.len()));
        assert_eq!(Vec::from_iter(counts), [(3, 0), (1, 0), (0, 3)]);
    }

    #[test]
    fn an_error_ends_the_series_and_leaves_its_runs() {
        let mut series = series(2);
        let take = |place, _: &mut Reporter| if place < 2 { Ok(Turn::Ran(())) } else { Err("no".to_owned()) };
        assert_eq!(series.run(&mut Reporter::new(true), take), Err("no".to_owned()));
        assert_eq!(series.into_runs().len(), 2);
    }

    #[test]
    fn rows_are_chosen_by_name() {
        let rows = ["one", "two"];
        let choose = |names: &[&str]| {
            chosen(&Vec::from_iter(names.iter().map(|&name| name.to_owned())), &rows, |row| row)
        };
        assert_eq!(choose(&[]), Ok(vec![&"one", &"two"]));
        assert_eq!(choose(&["two"]), Ok(vec![&"two"]));
        assert_eq!(choose(&["two", "none"]), Err("unknown row 'none': choose from one, two".to_owned()));
    }
}
