//! The tuner follows the host's nodes, sibling threads, isolated CPUs and stacked network devices.

use std::fs;

use crate::fake::FakeHost;
use crate::interrupts::multi_queue_host;
use crate::machine::{huge_pages, queue_cores, two_sockets};

const NODE_OF_ETH2: &str = "sys/devices/pci0000/0000:af:00.0/numa_node";

#[track_caller]
fn assert_proposes(host: &FakeHost, nic: &str, cores: &str) {
    let plan = host.tune(&format!("irq plan --nic {nic} --json")).expect(0);
    assert_eq!(plan.json()["cores"], cores);
    plan.says(&format!("\"--cores {cores} --connection-placement ")).never_says("warning");
}

#[test]
fn without_cores_the_plan_takes_the_physical_cores_of_the_cards_node() {
    let host = two_sockets(4);
    let before = host.snapshot();
    assert_proposes(&host, "eth2", "4-7");
    host.tune("irq plan --nic eth2").expect(0).says("--cores 4-7 --connection-placement interrupt");
    host.is_as(&before);
    host.tune("irq apply --nic eth2").expect(0);
    assert_eq!(queue_cores(&host, 100), ["4", "5", "6", "7"]);
}

#[test]
fn the_proposal_has_only_cores_that_the_server_can_use() {
    let host = two_sockets(4);
    host.put("sys/devices/system/cpu/online", "0-4,7-13,15");
    assert_proposes(&host, "eth2", "4,7,13");
    host.put("sys/devices/system/cpu/online", "0-3,8-11");
    host.tune("irq plan --nic eth2").expect(0).says("\"--cores 0-3 ");

    let host = two_sockets(4);
    host.put("sys/devices/system/cpu/isolated", "2-3,6-7,14-15");
    assert_proposes(&host, "eth2", "6-7");
    host.put("sys/devices/system/cpu/isolated", "2-3");
    assert_proposes(&host, "eth2", "4-7");
    host.put("sys/devices/system/cpu/isolated", "");
    host.put(NODE_OF_ETH2, "-1");
    assert_proposes(&host, "eth2", "0-7");

    assert_proposes(&multi_queue_host(192, 2), "eth2", "0-127");
}

#[test]
fn remote_cores_and_sibling_threads_get_a_warning_with_better_cores() {
    let host = two_sockets(4);
    for verb in ["plan", "apply"] {
        let run = |cores: &str| host.tune(&format!("irq {verb} --nic eth2 --cores {cores}")).expect(0);
        run("2-7").says("warning: eth2 is on NUMA node 1, but cores 2-3 are not").says("try --cores 4-7");
        run("4-5,12").says("warning: CPUs 12 share a physical core").says("try --cores 4-7");
        run("4-5,14").never_says("warning");
    }
}

#[test]
fn a_bond_and_a_vlan_stand_for_their_cards() {
    for nic in ["bond0", "bond0.100"] {
        let host = two_sockets(4);
        let before = host.snapshot();
        assert_proposes(&host, nic, "4-7");
        host.tune(&format!("irq apply --nic {nic} --cores 4-7")).expect(0).says("eth2 and eth3");
        for first in [100, 110] {
            assert_eq!(queue_cores(&host, first), ["4", "5", "6", "7"]);
        }
        assert_eq!(host.value("sys/class/net/eth3/queues/tx-1/xps_cpus"), "20");
        assert_eq!(host.value(&format!("sys/class/net/{nic}/queues/tx-1/xps_cpus")), "0");
        host.tune(&format!("irq revert --nic {nic}")).expect(0);
        host.is_as(&before);
    }
}

#[test]
fn a_bridge_stands_for_its_cards_and_not_for_its_guests() {
    let host = two_sockets(4);
    host.put("sys/class/net/tap0/queues/rx-0/rps_cpus", "0");
    for port in ["tap0", "bond0", "bond0.100"] {
        host.link(&format!("sys/class/net/br0/lower_{port}"), &format!("../{port}"));
    }
    host.tune("irq apply --nic br0 --cores 4-7").expect(0).says("16 written").never_says("tap0");
}

#[test]
fn a_bond_across_nodes_is_named_and_one_without_cards_is_refused() {
    let host = two_sockets(4);
    host.put(NODE_OF_ETH2, "0");
    host.tune("irq plan --nic bond0").expect(0).says("\"--cores 0-7 ").says("are on the NUMA nodes 0-1");
    for card in ["eth2", "eth3"] {
        fs::remove_file(host.path().join(format!("sys/class/net/bond0/lower_{card}"))).expect("a link");
    }
    host.put("sys/class/net/bond0/bonding/slaves", "");
    for nic in ["bond0", "bond0.100"] {
        host.tune(&format!("irq apply --nic {nic} --cores 4-7")).expect(2).says("has no card");
    }
}

#[test]
fn flow_tables_have_the_size_that_the_kernel_rounds_to() {
    for (queues, flows) in [(3, "16384"), (63, "1024"), (4, "8192")] {
        let host = multi_queue_host(64, queues);
        host.tune("irq apply --nic eth2 --cores 0-63").expect(0);
        assert_eq!(host.value("sys/class/net/eth2/queues/rx-2/rps_flow_cnt"), flows);
    }
    let host = multi_queue_host(4, 2);
    let profile = host.profile("net.core.rps_sock_flow_entries = 50000");
    host.run(&["apply", &profile]).expect(0);
    assert_eq!(host.value("proc/sys/net/core/rps_sock_flow_entries"), "65536");
    host.run(&["verify", &profile]).expect(0);
}

#[test]
fn rps_leaves_out_the_isolated_cores_that_the_kernel_would_drop_or_refuse() {
    for (isolated, nohz_full, mask) in [("6", "7", "30"), ("4-7", "", "0"), ("", "4-7", "0")] {
        let host = two_sockets(4);
        host.put("sys/devices/system/cpu/isolated", isolated);
        host.put("sys/devices/system/cpu/nohz_full", nohz_full);
        host.tune("irq apply --nic eth2 --cores 4-7 --rps on").expect(0).says("RPS cannot use the isolated");
        assert_eq!(host.value("sys/class/net/eth2/queues/rx-0/rps_cpus"), mask);
        assert_eq!(host.value("sys/class/net/eth2/queues/rx-0/rps_flow_cnt"), "8192", "RFS can");
    }
}

#[test]
fn kernel_work_is_not_moved_to_isolated_cores() {
    let host = two_sockets(4);
    host.put("sys/devices/system/cpu/isolated", "2-7");
    host.put("sys/devices/virtual/workqueue/cpumask_isolated", "800");
    host.tune("apply latency --cores 4-7").expect(0);
    assert_eq!(host.value("sys/devices/virtual/workqueue/cpumask"), "703");
}

#[test]
fn kernel_work_leaves_the_siblings_of_the_shards_unless_no_other_cpu_is_online() {
    for (cores, online, mask) in
        [("4-7", "0-15", "f0f"), ("0-7", "0-15", "ff00"), ("1-7", "1-7,9-15", "ff01")]
    {
        let host = two_sockets(4);
        host.put("sys/devices/system/cpu/online", online);
        host.tune(&format!("apply latency --cores {cores}")).expect(0);
        assert_eq!(host.value("sys/devices/virtual/workqueue/cpumask"), mask, "--cores {cores}");
    }
}

#[test]
fn huge_pages_are_reserved_where_the_shards_are() {
    let host = two_sockets(48);
    let reserve = |options: &str| {
        host.tune(&format!("apply throughput{options}")).expect(0);
        host.tune("verify throughput").expect(0);
        [0, 1].map(|node| host.value(&huge_pages(node)))
    };
    assert_eq!(reserve(" --cores 0-39"), ["80", "0"]);
    assert_eq!(reserve(" --cores 46-50,96"), ["6", "6"]);
    assert_eq!(reserve(""), ["192", "192"], "any CPU may get a shard");
    assert_eq!(reserve(" --cores 0-3 --with hugepages=5"), ["5", "5"]);

    let host = two_sockets(4);
    host.put("sys/devices/system/node/has_memory", "0");
    host.tune("apply throughput").expect(0).says("the node has no memory");
    assert_eq!([0, 1].map(|node| host.value(&huge_pages(node))), ["64", "0"]);
}
