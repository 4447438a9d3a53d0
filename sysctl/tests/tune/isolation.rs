//! `irq apply --isolate`, and what `verify` says about interrupts and irqbalance.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use crate::fake::FakeHost;
use crate::interrupts::multi_queue_host;
use crate::machine::{affinity_file, number_interrupts, queue_cores, run_irqbalance, two_sockets};

fn affinity(host: &FakeHost, irq: usize) -> String {
    host.value(&affinity_file(irq))
}

#[test]
fn other_interrupts_leave_the_cores_and_their_siblings() {
    let host = two_sockets(4);
    host.put(&affinity_file(31), "5");
    host.put(&affinity_file(109), "1");
    host.put(&affinity_file(110), "3-4");
    let before = host.snapshot();
    let applied = host.tune("irq apply --nic eth2 --cores 4-7 --isolate").expect(0);
    assert!(applied.line("(nvme0q1)").contains("manages"), "{}", applied.text);
    assert_eq!(queue_cores(&host, 100), ["4", "5", "6", "7"]);
    let others = [30, 31, 99, 109, 110, 40].map(|irq| affinity(&host, irq));
    assert_eq!(others, ["0-3,8-11", "0-3,8-11", "0-3,8-11", "1", "3", "0-15"]);
    assert_eq!(host.value("proc/irq/default_smp_affinity"), "f0f");
    host.tune("irq apply --nic eth2 --cores 4-7 --isolate").expect(0).says(" 0 written");
    host.tune("verify").expect(0);

    host.tune("irq apply --nic eth2 --cores 6-7 --isolate").expect(0);
    assert_eq!([30, 31].map(|irq| affinity(&host, irq)), ["0-5,8-13", "5"]);
    host.tune("irq apply --nic eth2 --cores 6-7").expect(0);
    assert_eq!(affinity(&host, 30), "0-15");
    host.tune("irq revert --nic eth2").expect(0);
    host.is_as(&before);
}

#[test]
fn isolation_works_beyond_64_cpus() {
    let host = two_sockets(48);
    let before = host.snapshot();
    host.tune("irq apply --nic eth2 --isolate").expect(0).says("--cores 48-95 ");
    assert_eq!(affinity(&host, 30), "0-47,96-143");
    assert_eq!(host.value("proc/irq/default_smp_affinity"), "ffff,ffffffff,00000000,0000ffff,ffffffff");
    assert_eq!(host.value("sys/class/net/eth2/queues/rx-0/rps_cpus"), "ffffffff,ffff0000,00000000");
    host.tune("verify").expect(0);
    host.tune("revert --all").expect(0);
    host.is_as(&before);
}

#[test]
fn isolation_needs_an_online_cpu_for_the_other_interrupts() {
    let host = two_sockets(4);
    let before = host.snapshot();
    host.tune("irq apply --nic eth2 --cores 0-15 --isolate").expect(2).says("no CPU for the other");
    host.is_as(&before);
    host.tune("irq apply --nic eth2 --cores 0-7 --isolate").expect(0);
    assert_eq!(affinity(&host, 30), "8-15", "only the siblings are left");

    let host = two_sockets(4);
    host.put("sys/devices/system/cpu/online", "0,2-15");
    host.put("sys/devices/system/cpu/isolated", "2-3");
    host.put(&affinity_file(30), "1,4");
    host.tune("irq apply --nic eth2 --cores 4-7 --isolate").expect(0);
    assert_eq!(affinity(&host, 30), "0,8-11");

    multi_queue_host(4, 2).tune("irq plan --nic eth2 --isolate").expect(0).says("\"--cores 1-3 ");
    host.tune("apply latency --isolate").expect(2).says("--isolate");
}

#[test]
fn the_plans_of_two_cards_do_not_undo_each_other() {
    let host = two_sockets(4);
    let before = host.snapshot();
    for _ in 0..2 {
        host.tune("irq apply --nic eth2 --cores 4-5 --isolate").expect(0);
        host.tune("irq apply --nic eth3 --cores 5-6 --isolate").expect(0);
        assert_eq!(queue_cores(&host, 100), ["4", "5", "4", "5"]);
        assert_eq!(queue_cores(&host, 110), ["5", "6", "5", "6"]);
        assert_eq!(affinity(&host, 30), "0-3,7-11,15");
        host.tune("verify").expect(0);
    }
    host.tune("irq revert --nic eth2").expect(0);
    host.tune("irq revert --nic eth3").expect(0);
    host.is_as(&before);
}

#[test]
fn reverting_one_plan_keeps_the_cores_of_another_isolated() {
    for (options, reverted, kept) in [("", "eth3", "eth2"), ("--isolate", "eth2", "eth3")] {
        let host = two_sockets(4);
        let before = host.snapshot();
        host.tune("irq apply --nic eth2 --cores 4-5 --isolate").expect(0);
        host.tune(format!("irq apply --nic eth3 --cores 5-6 {options}").trim_end()).expect(0);
        host.tune(&format!("irq revert --nic {reverted}")).expect(0);
        host.tune("verify").expect(0);
        host.tune(&format!("irq revert --nic {kept}")).expect(0);
        host.is_as(&before);
    }
}

#[test]
fn verify_sees_interrupts_that_have_moved() {
    let host = two_sockets(4);
    // It is right already, so the journal has no old value for it.
    host.put(&affinity_file(101), "5");
    host.tune("apply latency").expect(0);
    host.tune("irq apply --nic bond0 --cores 4-7").expect(0);
    host.tune("verify latency").expect(0);
    for irq in [100, 101] {
        host.put(&affinity_file(irq), "2");
    }
    let verified = host.tune("verify latency").expect(1).says("2 differ");
    assert!(verified.line("100").contains("2, wanted 4: changed by someone else"), "{}", verified.text);
    assert_eq!(host.tune("verify --json").expect(1).json()["ok"], false);

    host.tune("irq apply --nic bond0 --cores 4-7 --isolate").expect(0);
    host.put(&affinity_file(30), "2");
    host.tune("verify").expect(0);
    host.put(&affinity_file(30), "6");
    host.tune("verify").expect(1).says("1 differ");
    host.tune("irq revert --nic bond0").expect(0);
    host.put(&affinity_file(100), "2");
    host.tune("verify latency").expect(0);
}

#[test]
fn verify_sees_a_card_that_was_reset_or_is_gone() {
    let host = two_sockets(4);
    host.tune("verify").expect(2).says("no profile is applied");
    host.tune("irq apply --nic eth2 --cores 4-7").expect(0);
    number_interrupts(&host, 200);
    host.tune("verify").expect(1).says("4 differ");
    host.tune("irq apply --nic eth2 --cores 4-7").expect(0);
    host.tune("verify").expect(0);
    fs::remove_dir_all(host.path().join("sys/class/net/eth2")).expect("the card");
    host.tune("verify").expect(1).says("irq revert --nic eth2");
    host.tune("revert --all").expect(0);
    assert!(!host.exists("var/lib/ringbolt-tune/journal"));
}

#[test]
fn verify_blames_an_offline_core_or_a_card_that_is_down() {
    let host = two_sockets(4);
    host.tune("irq apply --nic eth2 --cores 4-7").expect(0);
    host.put("sys/devices/system/cpu/online", "0-4,6-15");
    host.put(&affinity_file(101), "0-4,6-15");
    host.tune("verify").expect(1).says("core 5 is offline").never_says("someone else");
    host.put("sys/devices/system/cpu/online", "0-15");
    host.put("sys/class/net/eth2/operstate", "down");
    host.tune("verify").expect(1).says("eth2 is down").never_says("someone else");
    host.put("sys/class/net/eth2/operstate", "up");
    host.tune("verify").expect(1).says("someone else");
}

#[test]
fn verify_covers_the_interrupts_in_a_journal_without_plans() {
    let host = two_sockets(4);
    host.put("var/lib/ringbolt-tune/journal", include_str!("../fixtures/0.5.0/irq-journal").trim_end());
    host.tune("verify").expect(1).says("8 differ");
    host.tune("irq apply --nic eth2 --cores 4-7").expect(0);
    host.tune("verify").expect(0);
}

#[test]
fn irqbalance_is_no_conflict_once_it_leaves_the_plan_alone() {
    let host = two_sockets(4);
    host.tune("irq apply --nic eth2 --cores 4-7").expect(0).says("--banmod=mlx5_core");
    let verify = |arguments: &str, environment: &[&str], code: i32| {
        run_irqbalance(&host, &Vec::from_iter(arguments.split(' ')), environment);
        host.tune("verify --strict").expect(code)
    };
    verify("--banirq=100 --banirq 101 -i 102 -i103", &[], 0);
    verify("--banirq=100 --banirq=101 --banirq=102 --banirq=1030", &[], 1).says("--banirq=103");
    verify("--banmod=mlx5_core", &[], 0);
    verify("--banmod=ixgbe", &[], 1).never_says("cannot be judged");
    for script in ["--policyscript=/etc/ban", "--policyscript /etc/ban", "-l /etc/ban", "-l/etc/ban"] {
        verify(script, &[], 0).says("cannot be judged").says("0 conflicts");
    }
    verify("-l /etc/ban -m mlx5", &[], 0).never_says("cannot be judged");
    host.put(&affinity_file(100), "0");
    verify("-l /etc/ban", &[], 1).says("1 differ");
    host.put(&affinity_file(100), "4");
    // It would move the card's interrupts off the CPUs that are banned.
    verify("-j", &["IRQBALANCE_BANNED_CPULIST=4-7"], 1);

    host.tune("irq apply --nic eth2 --cores 4-7 --isolate").expect(0);
    verify("-m mlx5", &[], 1).says("IRQBALANCE_BANNED_CPULIST=4-7,12-15");
    verify("-l /etc/ban", &[], 1).says("IRQBALANCE_BANNED_CPULIST=4-7,12-15").never_says("--banirq");
    verify("-m mlx5", &["IRQBALANCE_BANNED_CPULIST=4-7"], 1);
    verify("-m mlx5", &["LANG=C", "IRQBALANCE_BANNED_CPULIST=4-7,12-15"], 0);
    verify("-m mlx5", &["IRQBALANCE_BANNED_CPUS=00000000,0000f0f0"], 0);
    host.put("sys/devices/system/cpu/isolated", "4-7,12-15");
    verify("-m mlx5", &[], 0);
    host.put("sys/devices/system/cpu/isolated", "");

    // Only root may read the environment of another user's process.
    fs::remove_file(host.path().join("proc/41/environ")).expect("the file");
    host.put("etc/default/irqbalance", "#IRQBALANCE_BANNED_CPUS=1\nIRQBALANCE_BANNED_CPULIST=\"4-7,12-15\"");
    host.tune("verify --strict").expect(0);
}

#[test]
fn irqbalance_bans_a_pci_card_by_its_driver_and_another_card_by_its_interrupts() {
    let host = two_sockets(4);
    host.tune("irq apply --nic eth2 --cores 4-7").expect(0);
    let verify = |ban: &str| {
        run_irqbalance(&host, &[ban], &[]);
        host.tune("verify --strict")
    };
    verify("--banmod=mlx5_comp").expect(1).says("--banmod=mlx5_core");
    host.link("sys/devices/pci0000/0000:af:00.0/driver", "../../../bus/platform/drivers/mlx5_core");
    verify("--banmod=mlx5_core").expect(1).says("--banirq=100").never_says("--banmod");
    verify("--banmod=mlx5_comp").expect(0);
}

#[test]
fn irqbalance_before_1_9_1_bans_no_card_by_its_driver() {
    let host = two_sockets(4);
    host.tune("irq apply --nic eth2 --cores 4-7").expect(0);
    let verify = |version: &str, ban: &str| {
        host.put("usr/sbin/irqbalance", &format!("#!/bin/sh\necho {version}"));
        let program = host.path().join("usr/sbin/irqbalance");
        fs::set_permissions(program, fs::Permissions::from_mode(0o755)).expect("it may be run");
        run_irqbalance(&host, &[ban], &[]);
        host.tune("verify --strict")
    };
    for old in ["irqbalance version 1.9.0", "unrecognized option"] {
        verify(old, "--banmod=mlx5_core").expect(1).says("--banirq=100").never_says("--banmod");
        verify(old, "--banmod=mlx5_comp").expect(0);
    }
    for new in ["irqbalance version 1.9.1", "irqbalance version 1.10.0"] {
        verify(new, "--banmod=mlx5_core").expect(0);
    }
}
