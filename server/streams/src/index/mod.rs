//! A stream's messages. Subjects and a summary of each chunk stay in memory; index pages and bodies are
//! loaded on demand.
//!
//! A lookup that needs a page from disk requests it and returns `Poll::Pending`, as one that runs out of
//! steps does. [`messages::Messages::take_miss`] tells the two apart.

pub mod chunk;
pub mod chunks;
mod compaction;
pub mod duplicates;
mod erasure;
pub mod messages;
pub mod occurrences;
pub mod page;
pub mod pager;
mod paging;
pub mod search;
pub mod sequences;
mod subject_filter;
pub mod subjects;
mod table;
pub mod tally;
