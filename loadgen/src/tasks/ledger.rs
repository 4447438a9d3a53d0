//! Which jobs have reached a stage, and how often one reached it again.

#[derive(Default)]
pub struct Ledger {
    pub distinct: u64,
    pub repeated: u64,
    /// A bit for each job.
    seen: Vec<u64>,
}

impl Ledger {
    /// Returns whether this is the job's first time.
    pub fn enter(&mut self, job: u32) -> bool {
        let (word, bit) = (job as usize / 64, 1 << (job % 64));
        if word >= self.seen.len() {
            self.seen.resize(word + 1, 0);
        }
        let is_new = self.seen[word] & bit == 0;
        self.seen[word] |= bit;
        self.distinct += u64::from(is_new);
        self.repeated += u64::from(!is_new);
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_job_does_not_make_up_for_a_lost_one() {
        let mut ledger = Ledger::default();
        assert_eq!([64, 0, 64, 1, 0].map(|job| ledger.enter(job)), [true, true, false, true, false]);
        assert_eq!((ledger.distinct, ledger.repeated), (3, 2));
    }
}
