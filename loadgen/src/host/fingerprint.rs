//! What of a host explains a latency: kernel, processor, power, memory, network settings, limits.

use super::processes::{entries, field, read};
use crate::parse::parse_cores;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Facts by name, in the words of the files they come from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint {
    pub facts: BTreeMap<String, String>,
}

/// Settings that move latency or throughput.
const SYSCTLS: &[&str] = &[
    "kernel.io_uring_disabled",
    "kernel.nmi_watchdog",
    "kernel.numa_balancing",
    "kernel.sched_autogroup_enabled",
    "kernel.sched_rt_runtime_us",
    "kernel.timer_migration",
    "kernel.watchdog",
    "net.core.busy_poll",
    "net.core.busy_read",
    "net.core.default_qdisc",
    "net.core.netdev_budget",
    "net.core.netdev_max_backlog",
    "net.core.rmem_default",
    "net.core.rmem_max",
    "net.core.rps_sock_flow_entries",
    "net.core.somaxconn",
    "net.core.wmem_default",
    "net.core.wmem_max",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.tcp_autocorking",
    "net.ipv4.tcp_congestion_control",
    "net.ipv4.tcp_fastopen",
    "net.ipv4.tcp_low_latency",
    "net.ipv4.tcp_max_syn_backlog",
    "net.ipv4.tcp_notsent_lowat",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_sack",
    "net.ipv4.tcp_slow_start_after_idle",
    "net.ipv4.tcp_timestamps",
    "net.ipv4.tcp_wmem",
    "vm.compaction_proactiveness",
    "vm.max_map_count",
    "vm.nr_hugepages",
    "vm.stat_interval",
    "vm.swappiness",
    "vm.zone_reclaim_mode",
];

/// Boot parameters that move latency, by the beginning of their name; the others are the host's affair.
const BOOT_PARAMETERS: &[&str] = &[
    "clocksource",
    "cpuidle",
    "default_hugepagesz",
    "hugepages",
    "idle",
    "intel_idle",
    "intel_pstate",
    "iommu",
    "irqaffinity",
    "isolcpus",
    "maxcpus",
    "mitigations",
    "nmi_watchdog",
    "nohz",
    "nosmt",
    "nosoftlockup",
    "preempt",
    "processor.",
    "rcu",
    "skew_tick",
    "threadirqs",
    "transparent_hugepage",
    "tsc",
];

/// Files whose whole text is a fact.
const FILES: &[(&str, &str)] = &[
    ("host.name", "/proc/sys/kernel/hostname"),
    ("kernel.release", "/proc/sys/kernel/osrelease"),
    ("kernel.version", "/proc/sys/kernel/version"),
    ("cpu.online", "/sys/devices/system/cpu/online"),
    ("cpu.isolated", "/sys/devices/system/cpu/isolated"),
    ("cpu.nohz_full", "/sys/devices/system/cpu/nohz_full"),
    ("cpu.smt", "/sys/devices/system/cpu/smt/control"),
    ("cpu.governor", "/sys/devices/system/cpu/cpu0/cpufreq/scaling_governor"),
    ("cpu.energy_preference", "/sys/devices/system/cpu/cpu0/cpufreq/energy_performance_preference"),
    ("cpu.no_turbo", "/sys/devices/system/cpu/intel_pstate/no_turbo"),
    ("cpu.boost", "/sys/devices/system/cpu/cpufreq/boost"),
    ("cpu.idle_driver", "/sys/devices/system/cpu/cpuidle/current_driver"),
    ("cpu.guest_halt_poll_ns", "/sys/module/haltpoll/parameters/guest_halt_poll_ns"),
    ("kernel.workqueue_cpus", "/sys/devices/virtual/workqueue/cpumask"),
    ("cpu.clocksource", "/sys/devices/system/clocksource/clocksource0/current_clocksource"),
    ("memory.nodes", "/sys/devices/system/node/online"),
    ("memory.transparent_huge_pages", "/sys/kernel/mm/transparent_hugepage/enabled"),
    ("hypervisor", "/sys/hypervisor/type"),
];

impl Fingerprint {
    /// Reads everything this host has; what it has not is left out.
    pub fn gather() -> Fingerprint {
        let mut host = Fingerprint::of_server(None);
        let io = ringbolt_ring::Backend::current().to_string();
        let own = [("loadgen.io", io), ("version.ringbolt-loadgen", env!("CARGO_PKG_VERSION").to_owned())];
        host.facts.extend(own.map(|(name, value)| (name.to_owned(), value)));
        host
    }

    /// The little that a server's page `/varz` shows of its host and its settings.
    pub(crate) fn of_varz(varz: &serde_json::Value) -> Fingerprint {
        let known = [
            ("cpu.count", "/cores"),
            ("server.threads", "/gomaxprocs"),
            ("server.config_digest", "/config_digest"),
            ("server.connections_max", "/max_connections"),
            ("server.pending_bytes_max", "/max_pending"),
        ];
        let fact = |(name, field): (&str, &str)| {
            Some((name.to_owned(), varz.pointer(field)?.to_string().trim_matches('"').to_owned()))
        };
        Fingerprint {
            facts: known.into_iter().filter_map(fact).filter(|(_, value)| !value.is_empty()).collect(),
        }
    }

    /// This host with the limits of a process, by default this one.
    pub(crate) fn of_server(pid: Option<u32>) -> Fingerprint {
        let mut facts = BTreeMap::new();
        let mut add = |name: &str, value: Option<&str>| {
            facts.extend(
                value.filter(|value| !value.is_empty()).map(|value| (name.to_owned(), value.to_owned())),
            );
        };
        for (name, path) in FILES {
            add(name, read(path).as_deref());
        }
        for name in SYSCTLS {
            add(&format!("sysctl.{name}"), read(format!("/proc/sys/{}", name.replace('.', "/"))).as_deref());
        }
        let [boot, cpu, memory, limits] =
            ["cmdline", "cpuinfo", "meminfo", &format!("{}/limits", pid.unwrap_or_else(std::process::id))]
                .map(|file| read(format!("/proc/{file}")).unwrap_or_default());
        let limit = |name| Vec::from_iter(field(&limits, name).unwrap_or("").split_whitespace()).join(" ");
        let is_guest = field(&cpu, "flags").is_some_and(|flags| flags.contains(" hypervisor"));
        add("kernel.boot_parameters", Some(&boot_parameters(&boot)));
        add("cpu.model", field(&cpu, "model name"));
        add("cpu.microcode", field(&cpu, "microcode"));
        add("cpu.hypervisor_flag", Some(&is_guest.to_string()));
        add("memory.total", field(&memory, "MemTotal"));
        add("memory.huge_pages_free", field(&memory, "HugePages_Free"));
        add("limits.open_files", Some(&limit("Max open files")));
        add("limits.locked_memory", Some(&limit("Max locked memory")));
        add("cpu.mitigations", Some(&mitigations()));
        add("interrupts.by_cpu", Some(&interrupts_by_cpu()));
        add("cpu.idle_states", Some(&idle_states()));
        add("cpu.pm_qos_resume_latency_us", Some(&resume_latencies()));
        add("tuning.journal", Some(&tuning()));
        Fingerprint { facts }
    }

    /// The name, the processor and the kernel, in a line.
    pub fn summary(&self) -> String {
        let parts = [
            ("", "host.name"),
            ("", "cpu.model"),
            ("cores ", "cpu.online"),
            ("CPUs: ", "cpu.count"),
            ("Linux ", "kernel.release"),
        ];
        let known =
            parts.iter().filter_map(|(label, name)| Some(format!("{label}{}", self.facts.get(*name)?)));
        known.collect::<Vec<_>>().join(", ")
    }

    /// What differs: name, here, there. Counts that always move are left out.
    pub fn differences(&self, other: &Fingerprint) -> Vec<(String, String, String)> {
        let names =
            self.facts.keys().chain(other.facts.keys().filter(|name| !self.facts.contains_key(*name)));
        let value =
            |facts: &BTreeMap<String, String>, name: &str| facts.get(name).cloned().unwrap_or_default();
        names
            .filter(|name| *name != "interrupts.by_cpu")
            .map(|name| (name.clone(), value(&self.facts, name), value(&other.facts, name)))
            .filter(|(_, here, there)| here != there)
            .collect()
    }
}

fn boot_parameters(line: &str) -> String {
    let known = |word: &&str| BOOT_PARAMETERS.iter().any(|start| word.starts_with(start));
    line.split_whitespace().take_while(|word| *word != "--").filter(known).collect::<Vec<_>>().join(" ")
}

/// Vulnerabilities that cost a mitigation.
fn mitigations() -> String {
    let files = files_in("/sys/devices/system/cpu/vulnerabilities");
    let found = files
        .iter()
        .filter_map(|(name, text)| Some(format!("{name}: {}", text.strip_prefix("Mitigation: ")?)));
    Vec::from_iter(found).join("; ")
}

/// The text of each file, by its name.
fn files_in(directory: &str) -> BTreeMap<String, String> {
    entries(directory)
        .iter()
        .filter_map(|path| Some((path.file_name()?.to_str()?.to_owned(), read(path)?)))
        .collect()
}

/// Interrupts each processor has served since boot.
fn interrupts_by_cpu() -> String {
    let text = read("/proc/interrupts").unwrap_or_default();
    let cpus = text.lines().next().map_or(0, |head| head.split_whitespace().count());
    let mut sums = vec![0u64; cpus];
    for line in text.lines().skip(1) {
        let counts = line.split_whitespace().skip(1);
        for (sum, count) in sums.iter_mut().zip(counts.map_while(|text| text.parse::<u64>().ok())) {
            *sum += count;
        }
    }
    sums.iter().map(u64::to_string).collect::<Vec<_>>().join(" ")
}

fn idle_states() -> String {
    let state =
        |number: u32, file: &str| read(format!("/sys/devices/system/cpu/cpu0/cpuidle/state{number}/{file}"));
    (0..12)
        .map_while(|number| {
            let name = state(number, "name")?;
            let off = state(number, "disable").is_some_and(|text| text == "1");
            Some(if off { format!("{name} (off)") } else { name })
        })
        .collect::<Vec<_>>()
        .join(" ")
}

/// The longest wake-up that each processor allows. A profile may set it for some of them.
fn resume_latencies() -> String {
    let present = read("/sys/devices/system/cpu/present").and_then(|list| parse_cores(&list).ok());
    let limit = |cpu| read(format!("/sys/devices/system/cpu/cpu{cpu}/power/pm_qos_resume_latency_us"));
    Vec::from_iter(present.into_iter().flatten().filter_map(limit)).join(" ")
}

/// Whether ringbolt-tune has applied something and not reverted it.
fn tuning() -> String {
    let files = files_in("/var/lib/ringbolt-tune");
    let journal = files.iter().find(|(name, text)| name.contains("journal") && !text.is_empty());
    journal.map_or("none".to_owned(), |(_, text)| format!("present, {} lines", text.lines().count()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_the_boot_parameters_those_that_move_latency_are_kept() {
        let line = "root=/dev/sda1 isolcpus=2-3 quiet nohz_full=2-3 secret=1 -- idle=init's";
        assert_eq!(boot_parameters(line), "isolcpus=2-3 nohz_full=2-3");
    }

    #[test]
    fn this_host_has_a_kernel_and_differs_from_a_changed_one_by_name() {
        let here = Fingerprint::gather();
        assert!(here.facts.contains_key("kernel.release") && here.facts.contains_key("cpu.online"));
        let mut there = here.clone();
        there.facts.insert("sysctl.vm.swappiness".into(), "changed".into());
        let differences = here.differences(&there);
        assert_eq!(differences.len(), 1);
        assert_eq!(differences[0].0, "sysctl.vm.swappiness");
    }
}
