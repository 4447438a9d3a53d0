//! The promise, whatever happens in between: every value is as before, or named as not restored.
//!
//! Made-up hosts live through random steps: apply, revert, a kill at any write, output that is cut, a disk
//! that is full, CPUs that go and come, values the kernel keeps. `RINGBOLT_SEED=n` repeats one of them,
//! `RINGBOLT_SEEDS=n` tries that many, from there on.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::fake::{Answer, FakeHost, READ_ONLY_NUMBER};
use crate::interrupts::multi_queue_host;
use crate::output::{unread, unwritten};

const SEEDS: u64 = 4;
const STEPS: u64 = 8;
const CPUS: usize = 4;
const ALL_CPUS: &str = "0-3";
const JOURNAL: &str = "var/lib/ringbolt-tune/journal";

const APPLIES: [&[&str]; 7] = [
    &["apply", "latency"],
    &["apply", "latency", "--cores", "2-3"],
    &["apply", "latency", "--with", "no_turbo", "--without", "vm.swappiness"],
    &["apply", "throughput"],
    &["apply", "development", "--with", "thp=never"],
    &["irq", "apply", "--nic", "eth2", "--cores", "0-3"],
    &["irq", "apply", "--nic", "eth2", "--cores", "1", "--busy-poll"],
];
const REVERTS: [&[&str]; 3] = [&["revert"], &["revert", "--all"], &["irq", "revert", "--nic", "eth2"]];

/// A host, what it was like before the first step, and what was done to it.
struct Life {
    host: FakeHost,
    before: BTreeMap<PathBuf, String>,
    random: u64,
    off: BTreeSet<usize>,
    /// Files the kernel does not let anyone write, with what they hold.
    kept: BTreeMap<PathBuf, String>,
    steps: Vec<String>,
}

impl Life {
    fn new(seed: u64) -> Life {
        let host = multi_queue_host(CPUS, 2).with_processor(CPUS);
        host.put("sys/devices/virtual/workqueue/cpumask", "f");
        let before = host.snapshot();
        let random = (seed + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        Life { host, before, random, off: BTreeSet::new(), kept: BTreeMap::new(), steps: Vec::new() }
    }

    /// Below `bound`: xorshift64*.
    fn draw(&mut self, bound: usize) -> usize {
        self.random ^= self.random >> 12;
        self.random ^= self.random << 25;
        self.random ^= self.random >> 27;
        (self.random.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 33) as usize % bound
    }

    fn choose<T: Clone>(&mut self, among: &[T]) -> T {
        among[self.draw(among.len())].clone()
    }

    fn step(&mut self) {
        match self.draw(10) {
            0..=3 => {
                let arguments = self.choose(&APPLIES);
                self.run(arguments);
            }
            4..=6 => {
                let arguments = self.choose(&REVERTS);
                self.run(arguments);
            }
            7 => self.switch_a_cpu(),
            8 => self.keep_or_free_a_value(),
            _ => self.change_a_value(),
        }
    }

    /// Runs it, in half of the cases to its end, and holds it to what it then says.
    fn run(&mut self, arguments: &[&str]) {
        let (trouble, count) = (self.draw(8), self.draw(40));
        self.steps.push(format!("{} (trouble {trouble}, {count})", arguments.join(" ")));
        let answer = match trouble {
            0 => self.host.run_and_crash(count + 1, arguments),
            1 => self.host.run_with_little_disk(200 * count as u64, arguments),
            2 => unread(&self.host, arguments),
            3 => unwritten(&self.host, arguments),
            _ => self.host.run(arguments),
        };
        let told = trouble > 3;
        match (arguments, answer.code) {
            (["revert", "--all"], Some(0)) => self.all_is_as_before(),
            (["revert", "--all"], Some(1)) if told => self.what_differs_is_named(&answer),
            (["revert"], Some(0)) => {
                let left = self.differing();
                assert!(left.iter().all(|path| is_of_a_card(path)), "not restored, nor named: {left:?}");
            }
            (["apply", profile, ..], Some(0)) => self.only_cards_differ(profile),
            // Killed, a full disk, a core that is off, a value that was refused.
            (_, None | Some(0..=2 | 78)) => {}
            _ => panic!("{:?}\n{}{}", answer.code, answer.text, answer.errors),
        }
    }

    /// `verify` also covers the card, which an earlier step may have left half done.
    fn only_cards_differ(&self, profile: &str) {
        let verified = self.host.run(&["verify", profile, "--json"]).json();
        for item in verified["items"].as_array().expect("items") {
            let path = Path::new(item["locator"].as_str().expect("a locator").trim_start_matches('/'));
            assert!(item["status"] != "differs" || is_of_a_card(path), "{item}");
        }
    }

    fn all_is_as_before(&self) {
        assert_eq!(self.differing(), Vec::<PathBuf>::new(), "everything is restored, it says");
        assert!(!self.host.exists(JOURNAL), "nothing is left to restore");
    }

    fn what_differs_is_named(&self, answer: &Answer) {
        assert!(answer.text.contains("  stuck "), "exit code 1 for no reason:\n{}", answer.text);
        for path in self.differing() {
            let name = name_of(&path);
            let mut lines = answer.text.lines().flat_map(unmerged);
            let named = lines.any(|line| line.contains("stuck") && line.contains(&name));
            assert!(named, "{name} is not restored, and not named:\n{}", answer.text);
        }
        assert!(self.host.exists(JOURNAL), "the way back is kept");
    }

    /// Files that do not hold what they did, those of CPUs that are off included.
    fn differing(&self) -> Vec<PathBuf> {
        let now = self.host.snapshot();
        let holds = |path: &Path| match self.host.value_while_off(path) {
            Some(value) => Some(value),
            None => now.get(path).cloned(),
        };
        let differs = |(path, value): &(&PathBuf, &String)| {
            !path.ends_with("cpu/online") && holds(path).as_ref() != Some(*value)
        };
        self.before.iter().filter(differs).map(|(path, _)| path.clone()).collect()
    }

    fn switch_a_cpu(&mut self) {
        // The first cannot be switched off.
        let cpu = 1 + self.draw(CPUS - 1);
        let was_off = self.off.remove(&cpu);
        if !was_off {
            self.off.insert(cpu);
        }
        let on = (0..CPUS).filter(|cpu| !self.off.contains(cpu)).map(|cpu| cpu.to_string());
        let online = if self.off.is_empty() { ALL_CPUS.to_owned() } else { on.collect::<Vec<_>>().join(",") };
        self.steps.push(format!("CPUs on: {online}"));
        if was_off { self.host.switch_on(cpu, &online) } else { self.host.switch_off(cpu, &online) }
    }

    /// A value that was changed can be written no longer, or all can again.
    fn keep_or_free_a_value(&mut self) {
        if !self.kept.is_empty() {
            self.free_values();
        } else if let Some(path) = self.a_changed_value() {
            self.steps.push(format!("{} is read-only", path.display()));
            let name = path.to_str().expect("UTF-8");
            self.kept.insert(path.clone(), self.host.value(name));
            self.host.link(name, READ_ONLY_NUMBER);
        }
    }

    fn free_values(&mut self) {
        self.steps.push("all is writable".to_owned());
        for (path, value) in std::mem::take(&mut self.kept) {
            self.host.put(path.to_str().expect("UTF-8"), &value);
        }
    }

    /// Someone else writes to what the program has changed.
    fn change_a_value(&mut self) {
        if let Some(path) = self.a_changed_value() {
            self.steps.push(format!("{} becomes 77", path.display()));
            self.host.put(path.to_str().expect("UTF-8"), "77");
        }
    }

    /// One of the sysctl values that are not as before, if there is any.
    fn a_changed_value(&mut self) -> Option<PathBuf> {
        let differing = self.differing();
        let plain = |path: &&PathBuf| path.starts_with("proc/sys") && !self.kept.contains_key(*path);
        let changed: Vec<PathBuf> = differing.iter().filter(plain).cloned().collect();
        (!changed.is_empty()).then(|| self.choose(&changed))
    }

    /// Whatever happened: what cannot go back now is named, and goes back later.
    fn end(&mut self) {
        let answer = self.host.run(&["revert", "--all"]);
        match answer.code {
            Some(0) => self.all_is_as_before(),
            Some(1) => self.what_differs_is_named(&answer),
            _ => panic!("{:?}\n{}{}", answer.code, answer.text, answer.errors),
        }
        self.free_values();
        while let Some(cpu) = self.off.pop_last() {
            self.host.switch_on(cpu, ALL_CPUS);
        }
        self.host.run(&["revert", "--all"]).expect(0);
        self.host.is_as(&self.before);
        self.all_is_as_before();
    }
}

impl Drop for Life {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("what happened:\n  {}", self.steps.join("\n  "));
        }
    }
}

/// What `irq` sets, and `revert` leaves.
fn is_of_a_card(path: &Path) -> bool {
    path.starts_with("sys/class/net")
        || path.starts_with("proc/irq")
        || path.ends_with("rps_sock_flow_entries")
}

/// The lines that a line with a list such as `cpu[1-3]` stands for.
fn unmerged(line: &str) -> Vec<String> {
    let Some((before, rest)) = line.split_once('[') else { return vec![line.to_owned()] };
    let (list, after) = rest.split_once(']').expect("the list ends");
    let number = |text: &str| text.parse::<usize>().expect("a number");
    let ranges = list.split(',').map(|range| range.split_once('-').unwrap_or((range, range)));
    let numbers = ranges.flat_map(|(first, last)| number(first)..=number(last));
    numbers.map(|number| format!("{before}{number}{after}")).collect()
}

/// A file as the program names it.
fn name_of(path: &Path) -> String {
    let path = path.to_str().expect("UTF-8");
    if let Some(key) = path.strip_prefix("proc/sys/") {
        return key.replace('/', ".");
    }
    if let Some(rest) = path.strip_prefix("proc/irq/") {
        return format!("interrupt {}", rest.split('/').next().expect("a number"));
    }
    let device = path.strip_prefix("sys/devices/system/").or(path.strip_prefix("sys/"));
    device.expect("a file of proc or sys").to_owned()
}

#[test]
fn every_value_is_as_before_or_named_whatever_happens() {
    let mut changed = 0;
    for seed in ringbolt_testkit::seeds::range(SEEDS) {
        println!("RINGBOLT_SEED={seed}");
        let mut life = Life::new(seed);
        for _ in 0..STEPS {
            life.step();
            changed += life.differing().len();
        }
        life.end();
    }
    assert!(changed > 0, "something was changed in between");
}
