//! One spelling for equal JSON inputs, from which the clients of all languages derive a child's name.

use serde_json::Value;

/// From here on, different integers can have one floating-point value.
const INEXACT: f64 = (1_u64 << 53) as f64;

/// Sorts the members of objects, and writes each number as its bits. Returns `None` unless the input is a
/// JSON object or array whose numbers all languages tell apart.
pub(super) fn canonical(input: &[u8]) -> Option<String> {
    input.first().filter(|first| matches!(first, b'{' | b'['))?;
    spell(&serde_json::from_slice(input).ok()?)
}

fn spell(value: &Value) -> Option<String> {
    Some(match value {
        Value::Number(number) => {
            format!("#{}", number.as_f64().filter(|number| number.abs() < INEXACT)?.to_bits())
        }
        Value::Array(items) => {
            format!("[{}]", items.iter().map(spell).collect::<Option<Vec<_>>>()?.join(","))
        }
        Value::Object(members) => {
            let member =
                |(name, value): (&String, _)| Some(format!("{}:{}", Value::from(&**name), spell(value)?));
            let mut members = members.iter().map(member).collect::<Option<Vec<_>>>()?;
            members.sort_by(|left, right| left.encode_utf16().cmp(right.encode_utf16()));
            format!("{{{}}}", members.join(","))
        }
        other => other.to_string(),
    })
}
