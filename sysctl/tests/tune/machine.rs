//! A made-up server: two sockets with sibling threads, a bond of two cards, a VLAN, disks and irqbalance.
//!
//! With four cores per socket, node 0 has the CPUs 0-3 and 8-11, and node 1 has 4-7 and 12-15. CPU 8 is the
//! sibling of CPU 0. Both cards are on node 1.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use crate::fake::{Answer, FakeHost};

const CARDS: [(&str, &str); 2] = [("eth2", "0000:af:00.0"), ("eth3", "0000:d8:00.0")];
pub const QUEUES: usize = 4;

pub fn two_sockets(cores_per_socket: usize) -> FakeHost {
    let cores = 2 * cores_per_socket;
    let host = FakeHost::plain();
    host.cpus(&format!("0-{}", 2 * cores - 1));
    for cpu in 0..2 * cores {
        let siblings = format!("{},{}", cpu % cores, cpu % cores + cores);
        host.put(&format!("sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list"), &siblings);
    }
    for node in 0..2 {
        let (first, last) = (node * cores_per_socket, (node + 1) * cores_per_socket - 1);
        let cpus = format!("{first}-{last},{}-{}", first + cores, last + cores);
        host.put(&format!("sys/devices/system/node/node{node}/cpulist"), &cpus);
        host.put(&huge_pages(node), "0");
    }
    host.put("sys/devices/system/node/has_memory", "0-1");
    host.put("sys/devices/system/cpu/isolated", "");
    host.put("sys/devices/system/cpu/nohz_full", "(null)");
    host.put("proc/sys/net/core/rps_sock_flow_entries", "0");
    let all_cpus = vec!["ffffffff"; (2 * cores).div_ceil(32)].join(",");
    for file in ["proc/irq/default_smp_affinity", "sys/devices/virtual/workqueue/cpumask"] {
        host.put(file, if cores == 8 { "ffff" } else { &all_cpus });
    }
    for (card, address) in CARDS {
        host.put(&format!("sys/devices/pci0000/{address}/numa_node"), "1");
        host.link(&format!("sys/devices/pci0000/{address}/driver"), "../../../bus/pci/drivers/mlx5_core");
        host.link(&format!("sys/class/net/{card}/device"), &format!("../../../devices/pci0000/{address}"));
        host.link(&format!("sys/class/net/bond0/lower_{card}"), &format!("../{card}"));
    }
    host.put("sys/bus/pci/drivers/mlx5_core/uevent", "");
    host.put("sys/class/net/bond0/bonding/slaves", "eth2 eth3");
    host.link("sys/class/net/bond0.100/lower_bond0", "../bond0");
    for name in ["eth2", "eth3", "bond0", "bond0.100"] {
        reset_queues(&host, name);
    }
    number_interrupts(&host, 100);
    run_irqbalance(&host, &[], &[]);
    host
}

pub fn huge_pages(node: usize) -> String {
    format!("sys/devices/system/node/node{node}/hugepages/hugepages-2048kB/nr_hugepages")
}

fn reset_queues(host: &FakeHost, name: &str) {
    for queue in 0..QUEUES {
        for file in [
            format!("rx-{queue}/rps_cpus"),
            format!("rx-{queue}/rps_flow_cnt"),
            format!("tx-{queue}/xps_cpus"),
        ] {
            host.put(&format!("sys/class/net/{name}/queues/{file}"), "0");
        }
    }
}

/// Gives out the interrupts as a boot does, each on all CPUs. The queues of eth2 begin at `first`, and those
/// of eth3 ten later; each card's interrupt for events precedes them. 30 and 31 belong to other devices, and
/// 40 is managed.
pub fn number_interrupts(host: &FakeHost, first: usize) {
    let mut table = String::from("        CPU0 CPU1\n");
    let mut add = |irq: usize, name: &str| {
        table += &format!(" {irq}:   12    0  IR-PCI-MSI 0-edge      {name}\n");
        host.put(&affinity_file(irq), &host.value("sys/devices/system/cpu/present"));
    };
    for irq in fs::read_dir(host.path().join("proc/irq")).expect("a directory").flatten() {
        if irq.path().is_dir() {
            fs::remove_dir_all(irq.path()).expect("it is removed");
        }
    }
    add(30, "ahci[0000:00:17.0]");
    add(31, "xhci_hcd");
    add(40, "nvme0q1");
    for (place, (_, address)) in CARDS.into_iter().enumerate() {
        let listed = format!("sys/devices/pci0000/{address}/msi_irqs");
        let _ = fs::remove_dir_all(host.path().join(&listed));
        let queues = (0..QUEUES).map(|queue| format!("mlx5_comp{queue}"));
        for (index, name) in ["mlx5_async0".to_owned()].into_iter().chain(queues).enumerate() {
            let irq = first + 10 * place + index - 1;
            add(irq, &format!("{name}@pci:{address}"));
            host.put(&format!("{listed}/{irq}"), "msix");
        }
    }
    host.put("proc/interrupts", &format!("{table}NMI:    0    0  Non-maskable interrupts"));
    // So Linux 6.12 shows an interrupt that it manages.
    let read_only = fs::Permissions::from_mode(0o444);
    fs::set_permissions(host.path().join(affinity_file(40)), read_only).expect("its mode");
}

pub fn affinity_file(irq: usize) -> String {
    format!("proc/irq/{irq}/smp_affinity_list")
}

/// The CPUs of the interrupts of a card's queues.
pub fn queue_cores(host: &FakeHost, first: usize) -> Vec<String> {
    (first..first + QUEUES).map(|irq| host.value(&affinity_file(irq))).collect()
}

pub fn run_irqbalance(host: &FakeHost, arguments: &[&str], environment: &[&str]) {
    host.put("proc/41/comm", "irqbalance");
    let command_line = [&["/usr/sbin/irqbalance", "--foreground"], arguments].concat();
    for (file, words) in [("cmdline", command_line.as_slice()), ("environ", environment)] {
        let text: String = words.iter().flat_map(|word| [word, "\0"]).collect();
        fs::write(host.path().join("proc/41").join(file), text).expect("the file is written");
    }
}

impl FakeHost {
    /// Runs a command line whose words have no spaces.
    pub fn tune(&self, line: &str) -> Answer {
        self.run(&Vec::from_iter(line.split(' ')))
    }
}

impl Answer {
    /// Asserts that the output contains `part`.
    #[track_caller]
    pub fn says(self, part: &str) -> Answer {
        assert!(
            self.text.contains(part) || self.errors.contains(part),
            "{part}:\n{}{}",
            self.text,
            self.errors
        );
        self
    }

    #[track_caller]
    pub fn never_says(self, part: &str) -> Answer {
        assert!(
            !self.text.contains(part) && !self.errors.contains(part),
            "{part}:\n{}{}",
            self.text,
            self.errors
        );
        self
    }
}
