//! A Bloom filter of a chunk's subjects. The filter stays in memory when the page is evicted, so that a
//! search can skip the chunk without reading the page.

use super::page::Page;
use fastbloom::BloomFilter;

/// This gives under 1 % false positives.
const BITS_PER_SUBJECT: usize = 12;

#[derive(Debug)]
pub struct SubjectFilter(BloomFilter);

impl SubjectFilter {
    /// Returns `None` if the filter would take more than a bit per message.
    pub fn of(page: &Page) -> Option<Box<SubjectFilter>> {
        let mut subjects: Vec<u32> = (0..page.rows()).map(|row| page.subject(row)).collect();
        subjects.sort_unstable();
        subjects.dedup();
        let bits = subjects.len() * BITS_PER_SUBJECT;
        if !(1..=page.rows()).contains(&bits) {
            return None;
        }
        Some(Box::new(SubjectFilter(BloomFilter::with_num_bits(bits).seed(&0).items(&subjects))))
    }

    /// Whether the chunk certainly has none of these subject numbers.
    pub fn excludes(&self, subjects: &[u32]) -> bool {
        !subjects.iter().any(|subject| self.0.contains(subject))
    }

    pub fn bytes(&self) -> usize {
        size_of::<SubjectFilter>() + self.0.num_bits() / 8
    }
}
