//! The real generator: against the real server, against servers that lie or stall, and what it writes.

mod clusters;
mod comparing;
mod demo;
mod fallback;
mod files;
mod help;
mod histogram_files;
mod histogram_fuzz;
mod honesty;
mod interrupted;
mod liar;
mod nightly;
mod peers;
mod printing;
mod production;
mod released_data;
mod released_interface;
mod series;
mod shm;
mod streams;
mod support;
mod tasks;
mod third_party;
mod transports;
mod workloads;
