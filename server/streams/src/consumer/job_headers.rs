//! Reads, in one pass, the headers of a task's job that matter to its queue.

use ringbolt_protocol::{decimal, headers};
use twox_hash::XxHash3_64;

use crate::base::task_protocol::{
    FIXED_DEADLINE, HOLDS_KEY, LEASE, RESUME, RUN, STEP, TENANT, TICKET, TIMEOUT,
};
use crate::base::task_relay::key_of;

/// The hash of a tenant's encoded name.
pub type Tenant = u64;
pub const NO_TENANT: Tenant = 0;

pub fn tenant_of(name: &[u8]) -> Tenant {
    if name.is_empty() { NO_TENANT } else { XxHash3_64::oneshot(name) | 1 }
}

/// The key of a job whose deadline is extended if another task holds that key.
pub fn extendable_key(block: &[u8]) -> Option<u64> {
    let has = |name: &str| headers::find(block, name).is_some();
    key_of(block).filter(|_| has(TICKET) && !has(FIXED_DEADLINE) && !has(HOLDS_KEY))
}

#[derive(Debug, Default)]
pub struct JobHeaders {
    /// 0 if a client has stored the job.
    pub ticket: u64,
    pub tenant: Tenant,
    pub has_timeout: bool,
    /// The job continues a task that was suspended.
    pub is_step: bool,
    pub holds_key: bool,
    pub resumes: bool,
    /// A client has stored the job with headers that only the server may set.
    has_copied_headers: bool,
}

impl JobHeaders {
    pub fn read(block: &[u8]) -> JobHeaders {
        let mut found = JobHeaders::default();
        let mut ticket = None;
        for line in headers::lines(block).filter(|line| matches!(line, [b'T' | b't', ..])) {
            let Some(colon) = line.iter().position(|&byte| byte == b':') else { continue };
            let name = &line[..colon];
            let value = || line[colon + 1..].trim_ascii();
            let is = |other: &str| name.eq_ignore_ascii_case(other.as_bytes());
            if name == TICKET.as_bytes() {
                ticket.get_or_insert_with(value);
            } else if name == TENANT.as_bytes() {
                found.tenant = tenant_of(value());
            } else {
                found.has_timeout |= name == TIMEOUT.as_bytes();
                found.is_step |= is(STEP);
                found.holds_key |= is(HOLDS_KEY);
                found.resumes |= is(RESUME);
                found.has_copied_headers |= is(RUN) || is(LEASE);
            }
        }
        found.ticket = ticket.and_then(|text| decimal::parse(text, 19)).unwrap_or(0);
        found.has_copied_headers |= found.ticket == 0 && (found.is_step || found.holds_key || found.resumes);
        if found.has_copied_headers {
            return JobHeaders { is_step: false, holds_key: false, resumes: false, ..found };
        }
        found
    }

    /// Appends the lines of the job's header block, without those that a client has copied from a delivery.
    pub fn put_lines(&self, lines: &[u8], out: &mut Vec<u8>) {
        if !self.has_copied_headers {
            return out.extend_from_slice(lines);
        }
        for line in lines.split_inclusive(|&byte| byte == b'\n') {
            let name = line.split(|&byte| byte == b':').next().unwrap_or_default();
            let is = |other: &str| name.eq_ignore_ascii_case(other.as_bytes());
            if ![RUN, LEASE, STEP, HOLDS_KEY, RESUME].into_iter().any(is) {
                out.extend_from_slice(line);
            }
        }
    }
}
