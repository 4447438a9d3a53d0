//! Validated subject transforms of a stream, such as `orders.*.>` to `copy.{{wildcard(1)}}.>`.

use crate::filter;
use ringbolt_protocol::subject;

#[derive(Debug)]
pub struct Transform {
    source: String,
    /// The destination in the syntax of [`subject::transform`]. `None` leaves subjects unchanged.
    template: Option<String>,
}

/// What a subject may grow to.
const SUBJECT_BYTES_MAX: usize = 32 << 10;
const TOKENS_MAX: usize = 32;

impl Transform {
    /// An empty source is every subject; an empty destination changes nothing.
    pub fn new(source: &str, destination: &str) -> Result<Transform, &'static str> {
        let source = if source.is_empty() { ">" } else { source };
        if !filter::is_valid(source) {
            return Err("invalid subject");
        }
        if [source, destination].iter().any(|text| text.split('.').count() > TOKENS_MAX) {
            return Err("a transform is limited to 32 tokens");
        }
        if destination.is_empty() {
            return Ok(Transform { source: source.to_owned(), template: None });
        }
        let count = |wildcard, text: &str| text.split('.').filter(|&token| token == wildcard).count();
        let part = |token: &str| {
            let call = token.strip_prefix("{{").and_then(|call| call.strip_suffix("}}"));
            let number = match call.map(|call| call.replace(' ', "").to_ascii_lowercase()) {
                Some(call) => {
                    let number =
                        call.strip_prefix("wildcard(").and_then(|rest| rest.strip_suffix(')')?.parse().ok());
                    Some(
                        number
                            .ok_or("invalid mapping destination: only the function wildcard is supported")?,
                    )
                }
                None => token.strip_prefix('$').and_then(|number| number.parse::<usize>().ok()),
            };
            match (number, token) {
                (Some(number), _) if (1..=count("*", source)).contains(&number) => Ok(format!("${number}")),
                (Some(_), _) => Err("invalid mapping destination: wildcard index out of range"),
                (None, text) if text == "*" || text.contains(' ') => Err("invalid subject"),
                (None, text) => Ok(text.to_owned()),
            }
        };
        if !filter::is_valid(&destination.replace(' ', "_")) {
            return Err("invalid subject");
        }
        let parts = destination.split('.').map(part).collect::<Result<Vec<String>, _>>()?;
        if count(">", source) != count(">", destination) {
            return Err("invalid subject");
        }
        Ok(Transform { source: source.to_owned(), template: Some(parts.join(".")) })
    }

    /// Returns `None` if the source does not match or the result would be too long.
    pub fn apply(&self, subject: &str) -> Option<String> {
        if !filter::covers(&self.source, subject) {
            return None;
        }
        let mapped = match &self.template {
            Some(template) => subject::transform(&self.source, subject, template)?,
            None => subject.to_owned(),
        };
        (mapped.len() < SUBJECT_BYTES_MAX).then_some(mapped)
    }
}
