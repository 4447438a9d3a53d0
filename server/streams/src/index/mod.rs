//! The message index and body cache of a stream. Subjects and a summary of each chunk stay in memory; index
//! pages and bodies are loaded on demand. A stream of tasks keeps its subjects in the pages instead.
//!
//! A lookup returns `Poll::Pending` if it has requested a page from disk, and also if its work budget is
//! spent. [`messages::Messages::take_miss`] distinguishes the two cases.
//!
//! Times are Unix times in nanoseconds. A deadline is a pair of the time at which a message's TTL ends and
//! that message's sequence.

pub mod block_bytes;
pub mod chunk;
pub mod chunks;
mod compaction;
pub mod directory_loader;
pub mod duplicates;
mod erasure;
mod marks;
pub mod messages;
mod named_rows;
mod names;
pub mod occurrences;
mod open_tasks;
pub mod page;
pub mod pager;
mod paging;
pub mod search;
mod selections;
pub mod sequences;
mod sorted_subjects;
mod subject_filter;
pub mod subject_walk;
pub mod subjects;
mod table;
mod tail;
pub mod tally;
mod task_directory;
mod task_matcher;
mod unfinished;
