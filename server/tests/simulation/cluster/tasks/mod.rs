//! Tasks on whole servers, with simulated clients of this version and of version 0.3.0.

mod agents;
mod attempts;
mod backups;
mod callers;
mod children;
mod fleet;
mod full_stores;
mod fuzz;
mod held_keys;
mod late_results;
mod limits;
mod moves;
mod older_nodes;
mod oracle;
mod output;
mod output_faults;
mod queues;
mod random;
mod records;
mod repairs;
mod schedules;
mod steps;
mod sweep;
mod tenants;
mod verbs;
mod workers;
