//! Hosts with many CPUs: the work grows with their number and no faster, and the reports stay short.

use std::fs::{self, File};
use std::process::Command;

use crate::fake::{Answer, FakeHost};

/// The number of commands that bash runs for one round of `try`. Unlike a time, it is the same in every run.
fn commands_of_a_round(cpus: usize, online: &str) -> usize {
    let host = FakeHost::plain().with_processor(cpus);
    let first_offline = online.rsplit('-').next().and_then(|last| last.parse::<usize>().ok()).expect("a CPU");
    (first_offline + 1..cpus).for_each(|cpu| host.switch_off(cpu, online));
    host.put("orders", "on\noff");
    let (tune, trace) = (host.command(&["try", "latency"]), host.path().join("trace"));
    let mut traced = Command::new("bash");
    traced.arg("-x").arg(tune.get_program()).args(tune.get_args());
    traced.stdin(File::open(host.path().join("orders")).expect("the orders"));
    Answer::of(&traced.stderr(File::create(&trace).expect("a file")).output().expect("it starts")).expect(0);
    fs::read_to_string(trace).expect("the trace").lines().count()
}

#[test]
fn the_work_of_a_trial_is_linear_in_the_number_of_cpus() {
    for online in [["0-7", "0-15", "0-23"], ["0-3", "0-7", "0-11"]] {
        let [few, more, most] = [0, 1, 2].map(|size| commands_of_a_round(8 * (size + 1), online[size]));
        assert!(most - more <= (more - few) * 102 / 100, "{few}, {more} and {most} commands");
    }
}

#[test]
fn equal_rows_share_a_line() {
    let host = FakeHost::plain().with_processor(32);
    host.put("sys/devices/system/cpu/cpu5/power/pm_qos_resume_latency_us", "20");
    let lines_of_cpus =
        |answer: &Answer| answer.text.lines().filter(|line| line.contains(" cpu/cpu")).count();
    for (words, code, governors) in [
        ("plan latency", 0, "powersave → performance"),
        ("verify latency", 1, "powersave, wanted performance"),
        ("apply latency", 0, "powersave → performance"),
        ("show", 0, "performance (was powersave)"),
        ("plan development", 0, "back to powersave"),
        ("revert", 0, "performance → powersave"),
    ] {
        let answer = host.run(&Vec::from_iter(words.split(' '))).expect(code);
        assert!(answer.line("cpu/cpu[0-31]/cpufreq/scaling_governor").contains(governors), "{words}");
        answer.line("cpu/cpu[0-4,6-31]/power/pm_qos_resume_latency_us");
        assert!(answer.line("cpu/cpu5/power/pm_qos_resume_latency_us").contains("20"), "{words}");
        assert!(lines_of_cpus(&answer) <= 5, "{}", answer.text);
    }
    let json = host.run(&["plan", "latency", "--json"]).expect(0).json();
    let items = json["items"].as_array().expect("items");
    assert!(items.iter().any(|item| item["name"] == "cpu/cpu31/cpufreq/scaling_governor"));
}
