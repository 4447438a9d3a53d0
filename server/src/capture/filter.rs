//! Finds the payloads and secrets in a connection's bytes, however the bytes are split.

use super::native::NativeFilter;
use super::nats::{AnswerFilter, OperationFilter};
use super::secrets::Secrets;
use super::span::Span;
use ringbolt_shard::Dialect;

/// The filter for one direction of a connection.
#[derive(Debug)]
pub enum Filter {
    /// Serves both directions, which use the same frame format.
    Native(NativeFilter),
    Operations(OperationFilter),
    Answers(AnswerFilter),
}

impl Filter {
    pub fn of_client(dialect: Dialect) -> Filter {
        match dialect {
            Dialect::Native => Filter::Native(NativeFilter::default()),
            Dialect::Nats => Filter::Operations(OperationFilter::default()),
        }
    }

    pub fn of_server(dialect: Dialect) -> Filter {
        match dialect {
            Dialect::Native => Filter::Native(NativeFilter::default()),
            Dialect::Nats => Filter::Answers(AnswerFilter::default()),
        }
    }

    /// Splits the next chunk of the connection into spans, and appends them to `spans`.
    pub fn cut(&mut self, chunk: &[u8], secrets: &Secrets, spans: &mut Vec<Span>) {
        match self {
            Filter::Native(filter) => filter.cut(chunk, spans),
            Filter::Operations(filter) => filter.cut(chunk, secrets, spans),
            Filter::Answers(filter) => filter.cut(chunk, spans),
        }
    }
}
