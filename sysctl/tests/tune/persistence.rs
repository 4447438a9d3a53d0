//! `persist`: the unit, and what its commands do at a boot and at a shutdown.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::fake::{Answer, FakeHost, sysctl_directory};
use crate::machine::{
    affinity_file, huge_pages, number_interrupts, queue_cores, run_irqbalance, two_sockets,
};

const UNIT: &str = "etc/systemd/system/ringbolt-tune.service";
const ENABLED: &str = "etc/systemd/system/multi-user.target.wants/ringbolt-tune.service";
const SWAPPINESS: &str = "proc/sys/vm/swappiness";

/// The words of a command line of a unit, as in systemd.service(5).
fn words_of(line: &str) -> Vec<String> {
    let line = line.replace("%%", "%").replace("$$", "$");
    let (mut words, mut is_quoted, mut characters) = (vec![String::new()], false, line.chars());
    while let Some(character) = characters.next() {
        match character {
            '"' => is_quoted = !is_quoted,
            ' ' if !is_quoted => words.push(String::new()),
            '\\' => words.last_mut().expect("a word").extend(characters.next()),
            _ => words.last_mut().expect("a word").push(character),
        }
    }
    words
}

/// The commands of the unit's setting `key`, in systemd's environment.
fn commands(host: &FakeHost, key: &str) -> Vec<Command> {
    let unit = fs::read_to_string(host.path().join(UNIT)).expect("the unit");
    let command = |line: &str| {
        let words = words_of(line);
        assert_eq!(words[1..3], ["--root", &*host.path().to_string_lossy()], "it must not tune this machine");
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).current_dir("/").env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
        command.env("RINGBOLT_TUNE_CARD_SECONDS", "0");
        command
    };
    unit.lines().filter_map(|line| line.strip_prefix(key)?.strip_prefix('=')).map(command).collect()
}

fn run_unit(host: &FakeHost, key: &str) -> Vec<Option<i32>> {
    commands(host, key).iter_mut().map(|command| command.output().expect("it starts").status.code()).collect()
}

/// Shuts down, and comes up again with the queues of eth2 at interrupt 200. The unit has not run yet.
fn reboot(host: &FakeHost) {
    assert_eq!(run_unit(host, "ExecStop"), [Some(0)]);
    let boot_id = "proc/sys/kernel/random/boot_id";
    host.put(boot_id, &format!("{}2", host.value(boot_id)));
    number_interrupts(host, 200);
}

/// The contents of every file, and the target of every link. The tuner's lock is always empty, and stays.
fn every_file(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for path in directory.read_dir().expect("it lists").map(|entry| entry.expect("an entry").path()) {
        if let Ok(target) = path.read_link() {
            files.insert(path, target.into_os_string().into_encoded_bytes());
        } else if path.is_dir() {
            files.extend(every_file(&path));
        } else if !path.ends_with("ringbolt-tune/lock") {
            // The kernel prints the numbers of a value with tabs between them, however they were written.
            let text = fs::read_to_string(&path).expect("a file").replace('\t', " ");
            files.insert(path, text.into_bytes());
        }
    }
    files
}

fn persisted_host() -> FakeHost {
    let host = two_sockets(4);
    host.tune("apply latency --cores 4-7 --with swappiness=3").expect(0);
    host.tune("irq apply --nic bond0 --isolate").expect(0);
    host.tune("persist").expect(0);
    host
}

#[test]
fn the_whole_procedure_ends_with_every_file_as_it_began() {
    let host = two_sockets(4);
    host.put("sys/kernel/mm/transparent_hugepage/enabled", "always");
    host.put("etc/default/irqbalance", "#IRQBALANCE_ARGS=");
    host.put("etc/systemd/system/multi-user.target.wants/irqbalance.service", "");
    let profile = host.profile("include latency");
    let before = every_file(host.path());
    host.tune("irq plan --nic bond0 --isolate").expect(0).says("--cores 4-7 ").says("conflict  irqbalance");
    assert_eq!(every_file(host.path()), before);
    host.run(&["apply", &profile, "--cores", "4-7"]).expect(0);
    host.tune("irq apply --nic bond0 --cores 4-7 --isolate").expect(0);
    host.run(&["verify", &profile]).expect(0);
    host.tune("persist").expect(0);
    let persisted = every_file(host.path());
    assert!(host.exists(ENABLED));
    host.tune("persist").expect(0);
    assert_eq!(every_file(host.path()), persisted);
    host.tune("persist --remove").expect(0);
    host.tune("verify").expect(0).never_says("Persisted");
    host.tune("persist --remove").expect(0).says("Nothing is persisted");
    host.tune("revert --all").expect(0);
    assert_eq!(every_file(host.path()), before);
    assert!(!host.exists("etc/ringbolt-tune"));
}

#[test]
fn the_unit_finds_the_interrupts_again_and_outlives_revert() {
    let host = persisted_host();
    host.tune("revert --all").expect(0).says("persist --remove");
    reboot(&host);
    let untuned = host.snapshot();
    assert_eq!(run_unit(&host, "ExecStart"), [Some(0); 2]);
    for first in [200, 210] {
        assert_eq!(queue_cores(&host, first), ["4", "5", "6", "7"]);
    }
    assert_eq!(host.value(&affinity_file(199)), "0-3,8-11");
    assert_eq!([host.value(SWAPPINESS), host.value(&huge_pages(1))], ["3", "8"]);
    host.tune("verify latency").expect(0).says("Persisted");
    let unit = host.value(UNIT);
    host.tune("persist").expect(0);
    assert_eq!(host.value(UNIT), unit);
    assert_eq!(run_unit(&host, "ExecStop"), [Some(0)]);
    host.is_as(&untuned);
    assert!(host.exists(ENABLED));
}

/// Does what the kernel does while a server uses 8 pages: those above the written count become surplus
/// pages, which it frees after their use. `nr_hugepages` reads as the sum of both kinds.
fn keep_huge_pages_in_use(host: &FakeHost, node: usize) {
    let file = huge_pages(node);
    // The space marks a count that nothing has written since.
    let text = fs::read_to_string(host.path().join(&file)).expect("the count");
    if let Ok(written) = text.trim_end_matches('\n').parse::<u32>() {
        host.put(&file.replace("nr_", "surplus_"), &(8 - written).to_string());
        host.put(&file, "8 ");
    }
}

#[test]
fn huge_pages_stay_reserved_when_the_unit_restarts_under_a_running_server() {
    let host = persisted_host();
    let surplus = huge_pages(1).replace("nr_", "surplus_");
    run_unit(&host, "ExecStop");
    keep_huge_pages_in_use(&host, 1);
    assert_eq!(host.value(&surplus), "8");
    host.tune("verify latency --cores 4-7").expect(1).says("nr_hugepages");
    run_unit(&host, "ExecStart");
    keep_huge_pages_in_use(&host, 1);
    assert_eq!(host.value(&surplus), "0", "the kernel would free these when the server stops");
    host.tune("verify").expect(0);
    host.tune("revert").expect(0);
    assert_eq!(host.value(&huge_pages(1)), "0");
}

/// A host whose unit has an odd path, which must reach the tuner after a reboot.
fn persist_with_odd_path() -> FakeHost {
    let host = two_sockets(4);
    let state = host.path().join("100% \"odd\" $HOME \\;");
    let tune = |line: &str| {
        let mut command = host.command(&Vec::from_iter(line.split(' ')));
        Answer::of(&command.arg("--state").arg(&state).output().expect("it starts")).expect(0)
    };
    for line in ["apply latency --without epp", "irq apply --nic bond0.100 --isolate", "persist"] {
        tune(line);
    }
    reboot(&host);
    assert_eq!(run_unit(&host, "ExecStart"), [Some(0); 2]);
    tune("verify").says("Applied: latency");
    host
}

#[test]
fn odd_paths_reach_the_tuner() {
    persist_with_odd_path();
}

#[ringbolt_needs::needs(systemd_analyze)]
#[test]
fn systemd_accepts_the_unit() {
    let host = persist_with_odd_path();
    let analyze = ringbolt_testkit::tool("systemd-analyze");
    let mut verify = Command::new(analyze);
    verify.args(["verify", "--man=no", "--recursive-errors=no"]).arg(host.path().join(UNIT));
    Answer::of(&verify.output().expect("it starts")).expect(0).never_says("ringbolt-tune.service");
}

#[test]
fn an_own_profile_is_persisted_as_it_was_applied() {
    let host = two_sockets(4);
    host.put("part.conf", "include throughput\n-net.ipv4.tcp_rmem\nvm.swappiness\t=\t4");
    let profile = host.profile("include part.conf\nsysctl:kernel.numa_balancing set 2");
    host.run(&["apply", &profile, "--with", "thp=never"]).expect(0);
    let tuned = host.snapshot();
    fs::remove_file(host.path().join("part.conf")).expect("the file");
    fs::remove_file(profile).expect("the file");
    // After the first boot, the applied profile is the copy that `--remove` deletes.
    for _ in 0..2 {
        host.tune("persist --remove").expect(0);
        host.tune("verify").expect(0);
        host.tune("persist").expect(0);
        assert_eq!(run_unit(&host, "ExecStop"), [Some(0)]);
        assert_eq!(host.value(SWAPPINESS), "60");
        assert_eq!(run_unit(&host, "ExecStart"), [Some(0)]);
        host.is_as(&tuned);
    }
    host.tune("apply development").expect(0);
    host.tune("persist").expect(0);
    assert!(!host.exists("etc/ringbolt-tune"));
}

#[test]
fn a_profile_that_needed_no_change_is_persisted() {
    let host = FakeHost::plain();
    host.run(&["apply", &host.profile("vm.swappiness = 60")]).expect(0).says("0 written");
    host.tune("persist").expect(0);
    assert_eq!(run_unit(&host, "ExecStop"), [Some(0)]);
    host.put(SWAPPINESS, "10");
    assert_eq!(run_unit(&host, "ExecStart"), [Some(0)]);
    assert_eq!(host.value(SWAPPINESS), "60");
}

#[test]
fn a_boot_waits_for_a_card_that_is_late() {
    let host = persisted_host();
    reboot(&host);
    let (card, absent) = (host.path().join("sys/class/net/eth3"), host.path().join("absent"));
    fs::rename(&card, &absent).expect("the card");
    let mut command = commands(&host, "ExecStart").pop().expect("the command for the bond");
    let mut child =
        command.env("RINGBOLT_TUNE_CARD_SECONDS", "600").stdout(Stdio::piped()).spawn().expect("it starts");
    let first = BufReader::new(child.stdout.take().expect("a pipe")).lines().next();
    fs::rename(&absent, &card).expect("the card");
    assert!(child.wait().expect("it ends").success());
    assert!(first.expect("a line").expect("text").contains("for eth3"));
    assert_eq!(queue_cores(&host, 210), ["4", "5", "6", "7"]);
}

#[test]
fn a_boot_applies_what_it_can_without_a_card_or_a_cpu() {
    let host = two_sockets(4);
    for line in ["apply latency --cores 4-7", "irq apply --nic eth2", "irq apply --nic eth3", "persist"] {
        host.tune(line).expect(0);
    }
    assert!(host.value(UNIT).contains("SuccessExitStatus=1 "));
    reboot(&host);
    fs::remove_dir_all(host.path().join("sys/class/net/eth2")).expect("the card");
    host.put("sys/devices/system/cpu/online", "0-4,6-15");
    assert_eq!(run_unit(&host, "ExecStart"), [Some(0), Some(1), Some(0)]);
    assert_eq!(host.value(SWAPPINESS), "1");
    assert_eq!(queue_cores(&host, 210), ["4", "6", "7", "4"]);
    host.tune("verify").expect(1).says("there is no network card \"eth2\"").says("1 differ");
}

#[test]
fn persist_refuses_what_it_cannot_repeat_and_keeps_a_foreign_unit() {
    let host = two_sockets(4);
    host.tune("persist").expect(2).says("nothing is applied");
    host.put("var/lib/ringbolt-tune/journal", include_str!("../fixtures/0.5.0/irq-journal").trim_end());
    host.tune("persist").expect(78).says("irq apply --nic eth2");
    host.tune("revert --all").expect(0);
    host.run_and_crash(2, &["apply", "latency"]);
    host.tune("persist").expect(78).says("did not finish");
    host.tune("apply latency").expect(0);
    for line in
        ["persist --cores 1", "persist --json", "persist latency", "revert --remove", "plan latency --boot"]
    {
        host.tune(line).expect(2);
    }
    assert!(!host.exists("etc"));

    host.put(UNIT, "[Service]\nExecStart=ringbolt-tune apply latency");
    host.link(ENABLED, "../ringbolt-tune.service");
    let before = every_file(host.path());
    for line in ["persist", "persist --remove"] {
        host.tune(line).expect(78).says("was not written by");
    }
    assert_eq!(every_file(host.path()), before);
}

#[test]
fn persist_warns_of_a_ban_that_names_numbers() {
    let host = two_sockets(4);
    run_irqbalance(&host, &["-i100", "-i101", "-i102", "-i103"], &[]);
    host.tune("irq apply --nic eth2").expect(0).never_says("irqbalance");
    host.tune("persist").expect(0).says("IRQBALANCE_ARGS=\"--banmod=mlx5_core\"");
    run_irqbalance(&host, &["--banmod=mlx5_core"], &[]);
    host.tune("persist").expect(0).never_says("irqbalance");
}

#[test]
fn the_unit_of_the_launcher_runs_the_launcher() {
    let host = FakeHost::plain();
    host.tune("apply latency").expect(0);
    let mut launcher = Command::new(env!("CARGO_BIN_EXE_ringbolt-tune"));
    Answer::of(&launcher.arg("--root").arg(host.path()).arg("persist").output().expect("it starts"))
        .expect(0);
    assert_eq!(run_unit(&host, "ExecStop"), [Some(0)]);
    assert_eq!(host.value(SWAPPINESS), "60");
}

#[test]
fn a_stored_unit_and_journal_still_work() {
    let host = two_sockets(4);
    let (root, program) = (host.path().to_string_lossy(), sysctl_directory().join("ringbolt-tune"));
    let unit = include_str!("../fixtures/0.6.0/ringbolt-tune.service")
        .replace("/etc/ringbolt-tune/", &format!("{root}/etc/ringbolt-tune/"))
        .replace(
            "/usr/share/ringbolt/tune/ringbolt-tune ",
            &format!("\"{}\" --root {root} ", program.display()),
        );
    host.put(UNIT, &unit);
    host.put("etc/ringbolt-tune/persisted.conf", include_str!("../fixtures/0.6.0/profile.conf"));
    let untuned = host.snapshot();
    assert_eq!(run_unit(&host, "ExecStart"), [Some(0); 2]);
    assert_eq!([host.value(SWAPPINESS), host.value(&affinity_file(30))], ["5", "0-3,8-11"]);
    host.put("var/lib/ringbolt-tune/journal", include_str!("../fixtures/0.6.0/plan-journal").trim_end());
    host.tune("persist --remove").expect(0);
    host.tune("verify").expect(0).says("Applied to bond0: --cores 4-7 --isolate");
    host.tune("revert --all").expect(0);
    host.is_as(&untuned);
}

#[test]
fn a_profile_that_the_operator_wrote_is_never_replaced_or_removed() {
    for (name, status) in [("profile", 0), ("persisted", 78)] {
        let (host, file) = (two_sockets(4), format!("etc/ringbolt-tune/{name}.conf"));
        host.put(&file, "# mine\ninclude latency");
        let before = every_file(&host.path().join("etc"));
        host.tune(&format!("apply {}", host.path().join(&file).display())).expect(0);
        for command in ["persist", "persist --remove"] {
            host.tune(command).expect(status);
        }
        assert_eq!(every_file(&host.path().join("etc")), before);
    }
}

#[test]
fn purging_the_package_removes_only_a_unit_that_runs_its_tuner() {
    let host = persisted_host();
    let purge = || {
        let mut postrm = Command::new("sh");
        postrm.arg(sysctl_directory().join("../deploy/debian/postrm"));
        Answer::of(&postrm.arg("purge").env("DPKG_ROOT", host.path()).output().expect("it starts")).expect(0)
    };
    purge();
    assert!(host.exists(ENABLED));
    host.put(UNIT, include_str!("../fixtures/0.6.0/ringbolt-tune.service"));
    host.put("etc/ringbolt-tune/persisted.conf", "include latency");
    purge();
    assert_eq!(every_file(&host.path().join("etc")), BTreeMap::new());
}
