//! A Bloom filter of a chunk's subjects. It outlives the cached page, and saves a search from reading it.

use super::page::Page;
use fastbloom::BloomFilter;

/// This gives under 1 % false positives.
const BITS_A_SUBJECT: usize = 12;

#[derive(Debug)]
pub struct SubjectFilter(BloomFilter);

impl SubjectFilter {
    /// Returns `None` if the filter would take more than a bit per message.
    pub fn of(page: &Page) -> Option<Box<SubjectFilter>> {
        let mut subjects: Vec<u32> = (0..page.rows()).map(|row| page.subject(row)).collect();
        subjects.sort_unstable();
        subjects.dedup();
        let bits = Some(subjects.len() * BITS_A_SUBJECT).filter(|bits| (1..=page.rows()).contains(bits))?;
        Some(Box::new(SubjectFilter(BloomFilter::with_num_bits(bits).seed(&0).items(&subjects))))
    }

    pub fn excludes(&self, subjects: &[u32]) -> bool {
        !subjects.iter().any(|subject| self.0.contains(subject))
    }

    pub fn bytes(&self) -> usize {
        size_of::<SubjectFilter>() + self.0.num_bits() / 8
    }
}
