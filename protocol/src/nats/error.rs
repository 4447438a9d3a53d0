//! Errors in parsing the operations of a NATS client or peer server.

use std::fmt;

/// Invalid input. The caller must close the connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ParseError {
    /// The input starts with no known operation, or a payload is not followed by CRLF.
    UnknownOperation,
    /// The arguments of an operation exceed the length limit.
    LineTooLong,
    PayloadTooLarge,
    /// The wrong number of arguments, or an invalid size.
    Arguments,
    /// The client sent `HPUB` without enabling headers in `CONNECT`.
    HeadersNotSupported,
    /// The client sent `-ERR`.
    ClientError,
}

impl ParseError {
    /// The `-ERR` text to send before closing, or `None` if nats-server closes without one.
    pub fn answer(self) -> Option<&'static str> {
        match self {
            ParseError::UnknownOperation => Some("Unknown Protocol Operation"),
            ParseError::LineTooLong => Some("maximum control line exceeded"),
            ParseError::PayloadTooLarge => Some("Maximum Payload Violation"),
            ParseError::Arguments | ParseError::HeadersNotSupported | ParseError::ClientError => None,
        }
    }
}

impl fmt::Display for ParseError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            ParseError::UnknownOperation => "unknown protocol operation",
            ParseError::LineTooLong => "maximum control line exceeded",
            ParseError::PayloadTooLarge => "maximum payload violation",
            ParseError::Arguments => "invalid protocol operation arguments",
            ParseError::HeadersNotSupported => "headers were not enabled in CONNECT",
            ParseError::ClientError => "the client reported an error",
        })
    }
}

impl std::error::Error for ParseError {}
