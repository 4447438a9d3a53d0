# The rows of every shipped profile. "include common" stands for them.

# Connections

#: why      Caps every accept queue. Each shard has its own listener, and after a restart all clients come
#:          back at once.
#: risk     A longer queue hides an overloaded server for longer; each waiting connection costs about 2 KiB.
#: source   Linux default since 5.4; Seastar perftune.py
#: name     somaxconn accept-queue
#: optional sandboxes hide it
sysctl:net.core.somaxconn  raise-only  4096

#: why      Half-open connections kept while thousands of clients connect together; beyond it the kernel sends
#:          SYN cookies, which lose TCP options.
#: risk     About 300 bytes for each half-open connection of a SYN flood.
#: source   Seastar perftune.py; kernel Documentation/networking/ip-sysctl.rst
#: name     syn-backlog
#: optional containers and sandboxes may hide it
sysctl:net.ipv4.tcp_max_syn_backlog  raise-only  4096

#: why      The largest receive buffer a program may ask for itself. 16 MiB covers 10 Gbit/s at 13 ms.
#: risk     Programs that request large buffers use more memory and queue data in the kernel for longer.
#: source   TuneD network-throughput; the 128 MiB often asked for is meant for long-distance links (explain
#:          rmem_max)
#: name     rmem_max
#: optional containers and sandboxes may hide it
sysctl:net.core.rmem_max  raise-only  16777216

#: why      The largest send buffer a program may ask for itself. 16 MiB covers 10 Gbit/s at 13 ms.
#: risk     Programs that request large buffers use more memory and queue data in the kernel for longer.
#: source   TuneD network-throughput; the 128 MiB often asked for is meant for long-distance links (explain
#:          rmem_max)
#: name     wmem_max
#: optional containers and sandboxes may hide it
sysctl:net.core.wmem_max  raise-only  16777216

#: why      Keeps the congestion window while a connection is idle, so the next burst is not slowed by TCP
#:          slow start.
#: risk     A burst loses packets if the path has become congested in the meantime.
#: source   TuneD network-throughput; RFC 5681 section 4.1 is what it turns off
#: name     slow_start_after_idle
#: optional containers and sandboxes may hide it
sysctl:net.ipv4.tcp_slow_start_after_idle  set  0

# Memory

#: why      Uses transparent huge pages only where a program requests them. Background compaction into huge
#:          pages stalls threads that access the memory.
#: risk     Programs that rely on "always" lose huge pages. Strict hosts choose never: --with thp=never.
#: source   kernel Documentation/admin-guide/mm/transhuge.rst; Redis advises against always too
#: name     thp transparent_hugepage
#: optional the kernel may be built without them
sysfs:kernel/mm/transparent_hugepage/enabled  set  madvise

#: why      Prefers dropping page cache to swapping a program's memory.
#: risk     Under memory pressure, cached files must be read from disk again.
#: source   TuneD network-latency and throughput-performance; kernel Documentation/admin-guide/sysctl/vm.rst
#: name     swappiness
#: optional sandboxes hide it
sysctl:vm.swappiness  set  10

#: why      2 MiB pages on each NUMA node for the shards' buffers: fewer TLB misses, never swapped. A shard's
#:          receive buffers take 4 MiB, so a node gets two pages for each of its cores in --cores. Without
#:          --cores, it gets two for each of its CPUs, and at least 64.
#: risk     The memory stays reserved while the server is stopped. Fragmented memory yields fewer pages, so
#:          the count is read back.
#: source   kernel Documentation/admin-guide/mm/hugetlbpage.rst
#: name     hugepages huge-pages
#: opt-in   to test the server with huge pages
hugepages:2048kB  raise-only  @shards

# The server

#: why      Enables io_uring. Without it, ringbolt-server falls back to epoll.
#: risk     Enables io_uring for every program on the host. If it was disabled on purpose, set 1 instead and
#:          add the server to the group in kernel.io_uring_group.
#: source   kernel Documentation/admin-guide/sysctl/kernel.rst
#: name     io_uring io-uring
#: opt-in   when ringbolt-server says that io_uring is disabled on this host
sysctl:kernel.io_uring_disabled  set  0
