//! Stands in for `trace.rs` without the feature `opentelemetry`.

use super::hold::Delivery;
use crate::headers::Headers;

pub struct Span;

impl Span {
    pub fn submit(_capability: &str, _id: &str, _headers: &mut Headers) -> Span {
        Span
    }

    pub fn run(_capability: &str, _delivery: &Delivery) -> Span {
        Span
    }

    pub fn propagate(&self, _headers: &mut Headers) {}

    pub fn around<F: Future>(&self, future: F) -> F {
        future
    }

    pub fn record<T, E>(&self, result: Result<T, E>) -> Result<T, E> {
        result
    }

    pub fn end(&self, _error: Option<&str>) {}
}
