//! Spans, which divide a connection's bytes into those that a capture keeps and those that it omits.

/// How a capture treats the next bytes of a connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Span {
    Kept(usize),
    /// Payload bytes, of which a replay needs only the length.
    Omitted(usize),
    /// Part of the options of a `CONNECT` or of the body of a PROOF, held back because it may contain
    /// secrets.
    Held(usize),
    /// The sanitised replacement for all bytes held since the previous `Options`.
    Options(Vec<u8>),
}

/// Appends a span unless it is empty. Adjacent `Kept` spans are merged, as are adjacent `Omitted` spans.
pub fn push(spans: &mut Vec<Span>, span: Span) {
    match (spans.last_mut(), span) {
        (_, Span::Kept(0) | Span::Omitted(0) | Span::Held(0)) => {}
        (Some(Span::Kept(before)), Span::Kept(more)) => *before += more,
        (Some(Span::Omitted(before)), Span::Omitted(more)) => *before += more,
        (_, span) => spans.push(span),
    }
}

/// The rest of a message: `kept` bytes to keep, followed by `omitted` bytes of payload.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Body {
    pub kept: usize,
    pub omitted: usize,
}

impl Body {
    /// Consumes the available part of the body from the start of `chunk`. Returns the number of bytes
    /// consumed.
    pub fn pass(&mut self, chunk: &[u8], spans: &mut Vec<Span>) -> usize {
        let kept = self.kept.min(chunk.len());
        let omitted = self.omitted.min(chunk.len() - kept);
        (self.kept, self.omitted) = (self.kept - kept, self.omitted - omitted);
        push(spans, Span::Kept(kept));
        push(spans, Span::Omitted(omitted));
        kept + omitted
    }

    pub fn is_over(self) -> bool {
        self == Body::default()
    }
}

/// Clears a connection's buffer. A large one is freed, because there may be many connections.
pub fn empty(buffer: &mut Vec<u8>) {
    const KEPT_BYTES_MAX: usize = 512;
    if buffer.capacity() > KEPT_BYTES_MAX { *buffer = Vec::new() } else { buffer.clear() }
}
