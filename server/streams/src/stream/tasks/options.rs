//! The checks that the requests for output and for schedules share.

use super::answers::Refusal;
use super::records::{HEADER_BYTES_MAX, fields, has_prefix};

pub fn check_no_payload(verb: &str, payload: &[u8]) -> Result<(), Refusal> {
    match payload {
        [] => Ok(()),
        _ => Err(Refusal::invalid(format!("{verb} takes its options in headers, and no payload"))),
    }
}

/// The values of these headers. Any other `Task-` header is refused.
pub fn read_options<'a, const N: usize>(
    block: &'a [u8],
    names: [&str; N],
) -> Result<[Option<&'a str>; N], Refusal> {
    if block.len() > HEADER_BYTES_MAX {
        return Err(Refusal::invalid(format!("the headers have more than {HEADER_BYTES_MAX} bytes")));
    }
    let mut values = [None; N];
    for field in fields(block) {
        let (name, value) =
            field.ok_or_else(|| Refusal::invalid("a header is not `Name: value` in UTF-8"))?;
        match names.iter().position(|&known| known == name) {
            Some(index) if values[index].is_some() => {
                return Err(Refusal::invalid(format!("the header {name} is repeated")));
            }
            Some(index) => values[index] = Some(value),
            None if has_prefix(name, "Task-") => {
                return Err(Refusal::invalid(format!("this request takes no header {name:.64}")));
            }
            None => {}
        }
    }
    Ok(values)
}

pub fn required<'a>(name: &str, value: Option<&'a str>) -> Result<&'a str, Refusal> {
    value.ok_or_else(|| Refusal::invalid(format!("this request needs the header {name}")))
}
