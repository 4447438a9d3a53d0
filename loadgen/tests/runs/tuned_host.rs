//! However `ab` and the demo end, the host has the settings and the journal that it had before.

use crate::fake_host::FakeHost;
use crate::support::{command, server_program};
use std::process::{Command, Output};

const AB: &str = "ab --profile latency --rounds 2 -r 1k -d 100ms --warm-up 100ms";
const DEMO: &str = "demo --rounds 1 -d 100ms";
/// Holds in a shell while the profile `latency` is in force.
const IS_TUNED: &str = r#"[ "$(cat proc/sys/vm/swappiness)" = 1 ]"#;

fn host_with_its_own_profile() -> FakeHost {
    let host = FakeHost::new();
    host.tune(&["apply", "throughput"]);
    host
}

/// The generator on `host`. The shell command `hook` runs before each server starts. It and the scripts that
/// the tuner runs find the generator's process id in `GENERATOR`.
fn generator(host: &FakeHost, arguments: &str, hook: &str) -> Command {
    let server = host.script("server", &format!("{hook}\nexec '{}' \"$@\"", server_program().display()));
    let mut shell = Command::new("sh");
    shell.args(["-c", r#"export GENERATOR=$$; exec "$@""#, "sh"]).arg(command().get_program());
    shell.args(arguments.split(' ')).current_dir(host.path());
    shell.env("RINGBOLT_SERVER", server).env("RINGBOLT_TUNE", host.tuner());
    shell
}

#[track_caller]
fn run_and_expect_no_trace(host: &FakeHost, generator: &mut Command) -> Output {
    let before = host.state();
    let output = generator.output().expect("it runs");
    assert_eq!(host.state(), before, "{output:?}");
    output
}

/// The lines that a hook has appended to the file `seen`, without repetitions.
fn seen(host: &FakeHost) -> Vec<String> {
    let text = std::fs::read_to_string(host.path().join("seen")).expect("the hook has run");
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    lines.dedup();
    lines
}

#[test]
fn ab_keeps_the_profile_of_the_host_and_measures_every_baseline_with_it() {
    let host = host_with_its_own_profile();
    run_and_expect_no_trace(&host, &mut generator(&host, AB, "cat proc/sys/vm/swappiness >>seen"));
    assert_eq!(seen(&host)[..3], ["10", "1", "10"]);
}

#[test]
fn nobody_else_can_change_the_host_in_any_round() {
    let host = host_with_its_own_profile();
    let hook = "RINGBOLT_TUNE_LOCK_SECONDS=0 ./tuner revert; echo $? >>seen";
    run_and_expect_no_trace(&host, &mut generator(&host, AB, hook));
    assert_eq!(seen(&host), ["75"]);
}

#[test]
fn the_demo_keeps_the_profile_of_the_host() {
    let host = host_with_its_own_profile();
    run_and_expect_no_trace(&host, &mut generator(&host, DEMO, "cat proc/sys/vm/swappiness >>seen"));
    assert_eq!(seen(&host), ["10", "1"]);
}

#[test]
fn an_interrupted_demo_keeps_the_profile_of_the_host() {
    let host = host_with_its_own_profile();
    let hook = format!("{IS_TUNED} && kill -INT $GENERATOR");
    let output = run_and_expect_no_trace(&host, &mut generator(&host, DEMO, &hook));
    assert_eq!(output.status.code(), Some(130), "{output:?}");
}

#[test]
fn a_signal_in_a_tuned_run_leaves_the_host_as_it_was() {
    let host = host_with_its_own_profile();
    for signal in ["INT", "TERM", "HUP"] {
        let hook = format!("{IS_TUNED} && kill -{signal} $GENERATOR");
        let output = run_and_expect_no_trace(&host, &mut generator(&host, AB, &hook));
        assert_eq!(output.status.code(), Some(130), "{output:?}");
    }
}

#[test]
fn repeated_signals_in_the_middle_of_an_apply_leave_the_host_as_it_was() {
    let host = host_with_its_own_profile();
    // The tuner syncs its journal twice before it writes. Signals that are closer would count as one.
    host.script("bin/sync", "kill -INT $GENERATOR; sleep 0.3");
    let output = run_and_expect_no_trace(&host, &mut generator(&host, AB, ""));
    assert_eq!(output.status.code(), Some(130), "{output:?}");
}

#[test]
fn the_host_is_restored_when_the_generator_is_killed() {
    let host = host_with_its_own_profile();
    let before = host.state();
    let hook = format!("{IS_TUNED} && kill -KILL $GENERATOR && exit");
    assert_eq!(generator(&host, AB, &hook).output().expect("it runs").status.code(), None);
    // The tuner holds its lock until it has finished.
    let lock = std::fs::File::open(host.path().join("var/lib/ringbolt-tune/lock")).expect("the lock");
    lock.lock().expect("it is released");
    assert_eq!(host.state(), before);
}

#[test]
fn the_host_is_restored_when_the_tuner_is_killed() {
    let host = host_with_its_own_profile();
    // The tuner kills itself when it syncs its journal for the second time, after it has changed a value.
    host.script(
        "bin/sync",
        "[ -d \"$1\" ] && mkdir once && echo 1 >proc/sys/vm/swappiness && kill -9 $PPID\ntrue",
    );
    let output = run_and_expect_no_trace(&host, &mut generator(&host, AB, ""));
    assert_eq!(output.status.code(), Some(2), "{output:?}");
}

#[test]
fn a_tuner_that_refuses_is_quoted_and_changes_nothing() {
    let host = host_with_its_own_profile();
    let refusal = "echo 'ringbolt-tune: unknown command try: see ringbolt-tune --help' >&2; exit 2";
    let older = host.script("older", &format!("[ $1 = try ] || exec ./tuner \"$@\"\n{refusal}"));
    let output = run_and_expect_no_trace(&host, generator(&host, AB, "").env("RINGBOLT_TUNE", older));
    assert!(String::from_utf8_lossy(&output.stderr).contains("failed: unknown command try"), "{output:?}");
}

#[test]
fn the_tuner_plans_for_the_cores_of_the_server() {
    let host = host_with_its_own_profile();
    let tuner = host.script("spy", "echo \"$*\" >>seen\nexec ./tuner \"$@\"");
    let mut generator = generator(&host, &format!("{AB} --server-cores 0"), "");
    run_and_expect_no_trace(&host, generator.env("RINGBOLT_TUNE", tuner));
    assert_eq!(seen(&host), ["try latency --cores 0"]);
}

#[test]
fn ab_passes_with_and_without_on_to_the_tuner() {
    for (choice, value) in [("--without vm.swappiness", "60"), ("--with vm.swappiness=7", "7")] {
        let (host, arguments) = (FakeHost::new(), format!("{AB} {choice}"));
        let hook = "[ $(cat proc/sys/vm/stat_interval) = 1 ] || cat proc/sys/vm/swappiness >>seen";
        let output = run_and_expect_no_trace(&host, &mut generator(&host, &arguments, hook));
        assert_eq!(output.status.code(), Some(0), "{output:?}");
        assert_eq!(seen(&host), [value]);
    }
}

#[test]
fn ab_tries_an_irq_plan() {
    const MASK: &str = "sys/class/net/eth2/queues/rx-0/rps_cpus";
    let host = FakeHost::new();
    let mask = host.put(MASK, "0\n");
    let arguments = "ab --nic eth2 --rps on --server-cores 0 --rounds 1 -r 1k -d 100ms --warm-up 100ms";
    let output =
        run_and_expect_no_trace(&host, &mut generator(&host, arguments, &format!("cat {MASK} >>seen")));
    assert!(String::from_utf8_lossy(&output.stdout).contains("IRQ plan for eth2"), "{output:?}");
    assert_eq!(seen(&host), ["0", "1"]);
    assert_eq!(std::fs::read_to_string(mask).expect("the mask").trim(), "0");
}
