//! `/overview` and its tables, which the live page, `ringbolt top` and `ringbolt-mcp` show. The server sorts,
//! filters and formats the rows, so that a response stays small and all views agree.

mod clients;
mod columns;
mod load;
mod page;
mod peers;
mod queues;
mod rates;
mod routes;
mod storage;
mod summary;
mod table;
pub(super) mod tasks;

pub(super) use page::live_page;
pub(super) use rates::Baselines;
pub(super) use routes::{PATH, answer};
