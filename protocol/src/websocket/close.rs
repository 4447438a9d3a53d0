//! Close codes and the payload of a close frame.

use super::Fault;

pub const NORMAL: u16 = 1000;
/// The server is shutting down, or the peer has left.
pub const GOING_AWAY: u16 = 1001;
pub const PROTOCOL_ERROR: u16 = 1002;
/// Text is not valid UTF-8.
pub const NOT_TEXT: u16 = 1007;
/// The peer violated a policy.
pub const POLICY: u16 = 1008;
pub const TOO_LARGE: u16 = 1009;
pub const INTERNAL: u16 = 1011;

/// Whether a close frame may carry this code. Some codes are reserved for connections that end without one.
pub fn may_be_sent(code: u16) -> bool {
    matches!(code, 1000..=1003 | 1007..=1014 | 3000..=4999)
}

/// Parses the payload of a close frame into its code and reason. Returns `None` for an empty payload.
pub fn read(payload: &[u8]) -> Result<Option<(u16, &str)>, Fault> {
    let (code, reason) = match payload {
        [] => return Ok(None),
        [_] => return Err(Fault::CloseLength),
        [high, low, reason @ ..] => (u16::from_be_bytes([*high, *low]), reason),
    };
    if !may_be_sent(code) {
        return Err(Fault::CloseCode(code));
    }
    let reason = std::str::from_utf8(reason).map_err(|_| Fault::CloseReason)?;
    Ok(Some((code, reason)))
}

impl Fault {
    /// The close code for this error.
    pub fn code(self) -> u16 {
        match self {
            Fault::CloseReason | Fault::Text => NOT_TEXT,
            Fault::Chatter => POLICY,
            Fault::Ratio => TOO_LARGE,
            _ => PROTOCOL_ERROR,
        }
    }
}
