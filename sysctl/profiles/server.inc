# The rows that latency and throughput share. "include server" stands for them.

include common

# Connections

#: why      Minimum, default and maximum TCP send buffer. The kernel grows the buffer as needed, and
#:          tcp_notsent_lowat limits its unsent part.
#: risk     Up to 16 MiB of kernel memory per busy connection on a high-latency link.
#: source   TuneD network-throughput
#: name     tcp_wmem
#: optional containers and sandboxes may hide it
sysctl:net.ipv4.tcp_wmem  raise-only  4096 16384 16777216

#: why      Limits unsent data in a socket to 128 KiB. Further messages stay in the server's outbox, where
#:          priorities and slow consumer policies still apply.
#: risk     More, smaller sends on a fast and long link.
#: source   TuneD network-throughput; kernel Documentation/networking/ip-sysctl.rst
#: name     notsent_lowat
#: optional containers and sandboxes may hide it
sysctl:net.ipv4.tcp_notsent_lowat  set  131072

#: why      Length of the per-core queue of received packets. Only RPS, loopback and veth use this queue.
#: risk     A longer queue adds latency under load.
#: source   kernel Documentation/admin-guide/sysctl/net.rst
#: name     netdev_max_backlog
#: opt-in   when the second column of /proc/net/softnet_stat grows under load
sysctl:net.core.netdev_max_backlog  raise-only  5000

# Memory

#: why      Pinned shards already use local memory, so the page faults that NUMA balancing samples with only
#:          stall them.
#: risk     Other programs on this host, if they are not pinned, may run with remote memory.
#: source   TuneD network-latency; kernel Documentation/admin-guide/sysctl/kernel.rst
#: name     numa_balancing
#: optional the kernel may be built without it
sysctl:kernel.numa_balancing  set  0

# The row in common is opt-in.
#: optional not every kernel has pages of this size
hugepages:2048kB  raise-only  @shards

# Processor

#: why      Makes the CPU favour performance over energy. It is applied before the governor because it can
#:          only be restored after it.
#: risk     Power and heat.
#: source   TuneD network-latency; kernel Documentation/admin-guide/pm/intel_pstate.rst
#: name     epp
#: optional only some frequency drivers have it
sysfs:devices/system/cpu/cpu[0-9]*/cpufreq/energy_performance_preference  set  performance

#: why      Keeps the clock high after idle periods. Frequency changes take tens of microseconds.
#: risk     Power and heat.
#: source   TuneD network-latency; kernel Documentation/admin-guide/pm/cpufreq.rst
#: name     governor scaling_governor
#: optional most virtual machines have no frequency control
sysfs:devices/system/cpu/cpu[0-9]*/cpufreq/scaling_governor  set  performance

# The server

#: why      Raises the scheduling priority of a running server. For real-time priority, use --with
#:          priority=fifo:1.
#: risk     With fifo, a spinning shard starves ksoftirqd, which delivers its packets, and is throttled for 5
#:          % of each second. Keep the priority at 1 and never use it on a single-core host.
#: source   kernel Documentation/scheduler/sched-rt-group.rst; isolation (isolcpus, explain isolation) is
#:          better than either
#: name     priority nice fifo
#: opt-in   when other programs must share the cores of a server that already runs
process:ringbolt-server/scheduling  set  other:-10
