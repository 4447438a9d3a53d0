//! Recognises the births and deaths of Sparkplug B by their subjects, and sets the time of a death.

/// The prefix below which the last birth of each edge node and device is retained.
pub const CERTIFICATES: &str = "$sparkplug.certificates.";
const NAMESPACE: &str = "spBv1//0.";
/// The Protocol Buffers key of a payload's timestamp: field 1, a varint.
const TIMESTAMP_KEY: u64 = 1 << 3;
const VARINT_BYTES_MAX: usize = 10;

#[inline]
pub fn is_birth(subject: &str) -> bool {
    matches!(subject.strip_prefix(NAMESPACE).and_then(message_type), Some("NBIRTH" | "DBIRTH"))
}

#[inline]
pub fn is_death(subject: &str) -> bool {
    matches!(subject.strip_prefix(NAMESPACE).and_then(message_type), Some("NDEATH" | "DDEATH"))
}

/// The subject of the birth, if this is the subject of a certificate.
#[inline]
pub fn birth_of(subject: &str) -> Option<&str> {
    subject.strip_prefix(CERTIFICATES).filter(|birth| is_birth(birth))
}

/// The type in `GROUP.TYPE.NODE` or `GROUP.TYPE.NODE.DEVICE`.
fn message_type(tokens: &str) -> Option<&str> {
    let mut tokens = tokens.splitn(5, '.');
    tokens.nth(1).filter(|_| matches!(tokens.count(), 1 | 2))
}

/// The payload with its timestamp replaced or added. Returns `None` if it is not a Protocol Buffers message.
pub fn with_timestamp(payload: &[u8], unix_millis: u64) -> Option<Vec<u8>> {
    let mut replaced = payload.len()..payload.len();
    let mut rest = payload;
    while !rest.is_empty() {
        let start = payload.len() - rest.len();
        // Of a repeated field, a reader takes the last value.
        if skip_field(&mut rest)? == TIMESTAMP_KEY {
            replaced = start..payload.len() - rest.len();
        }
    }
    let mut out = Vec::with_capacity(payload.len() + 1 + VARINT_BYTES_MAX);
    out.extend_from_slice(&payload[..replaced.start]);
    put_varint(TIMESTAMP_KEY, &mut out);
    put_varint(unix_millis, &mut out);
    out.extend_from_slice(&payload[replaced.end..]);
    Some(out)
}

/// Returns the key of the field.
fn skip_field(input: &mut &[u8]) -> Option<u64> {
    let key = take_varint(input).filter(|key| key >> 3 > 0)?;
    let bytes = match key & 7 {
        0 => take_varint(input).map(|_| 0)?,
        1 => 8,
        2 => usize::try_from(take_varint(input)?).ok()?,
        5 => 4,
        _ => return None,
    };
    input.split_off(..bytes).map(|_| key)
}

fn take_varint(input: &mut &[u8]) -> Option<u64> {
    let last = input.iter().take(VARINT_BYTES_MAX).position(|&byte| byte < 0x80)?;
    let bytes = input.split_off(..=last)?;
    Some(bytes.iter().rfold(0, |value, &byte| value << 7 | u64::from(byte & 0x7f)))
}

fn put_varint(mut value: u64, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}
