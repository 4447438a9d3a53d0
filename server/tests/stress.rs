//! Tests that saturate the machine. A separate executable keeps them from starving other tests.

mod fuzzer;
mod harness;
mod hostile;
