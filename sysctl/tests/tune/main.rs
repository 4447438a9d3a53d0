//! Tests of `sysctl/ringbolt-tune`: on this host's own `/proc` and `/sys` where the tests run as root, and on
//! fake roots for the hosts we do not have.

mod choices;
mod fake;
mod host;
mod includes;
mod installed;
mod interrupts;
mod isolation;
mod journal;
mod machine;
mod output;
mod persistence;
mod profile_syntax;
mod profiles;
mod promise;
mod released_data;
mod released_interface;
mod scale;
mod status;
mod sysctl_files;
mod topology;
mod trial;
mod values;
