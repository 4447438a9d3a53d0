//! `/overview` and its tables, which the live page, `ringbolt top` and `ringbolt-mcp` show. The server sorts,
//! filters and formats the rows, so that a response stays small and all views agree.
//!
//! `GET /overview` returns `status`, `figures`, each shard's `busy` share, `hints`, `tables`, and `tasks`
//! with `exist`, `need_token` and `failed_in_last_hour`. It answers even if a shard is stuck. A task reader
//! gets only the status and what concerns tasks.
//!
//! `GET /overview/TABLE` returns `columns`, `total`, and `rows` with raw `values`, `text` of up to 512 bytes,
//! and `alert`. It takes `sort=COLUMN`, `reverse=true`, `filter=TEXT` and `limit=N` (up to 1000). Rates cover
//! the time since an earlier request in the last 30 s, or else half a second.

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
