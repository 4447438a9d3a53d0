//! Thin wrappers around operating system facilities.

pub mod affinity;
pub mod clock;
pub mod files;
pub mod huge_pages;
pub mod memory_purge;
pub mod numa;
pub mod pinning;
pub mod secrets;
pub mod thread_times;
