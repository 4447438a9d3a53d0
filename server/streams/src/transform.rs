//! One subject made of another: `orders.*.>` to `copy.{{wildcard(1)}}.>`.

use crate::filter;

#[derive(Debug)]
pub struct Transform {
    source: String,
    parts: Vec<Part>,
}

#[derive(Debug)]
enum Part {
    Text(String),
    /// The token at that place.
    Token(usize),
    /// All from that place on.
    Rest(usize),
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
            return Err("a transform has at most 32 tokens");
        }
        if destination.is_empty() {
            return Ok(Transform { source: source.to_owned(), parts: vec![Part::Rest(0)] });
        }
        let tokens: Vec<&str> = source.split('.').collect();
        let places = |wildcard| {
            tokens.iter().enumerate().filter(move |&(_, &token)| token == wildcard).map(|(place, _)| place)
        };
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
                (Some(number), _) => (places("*").nth(number.wrapping_sub(1)).map(Part::Token))
                    .ok_or("invalid mapping destination: wildcard index out of range"),
                (None, ">") => places(">").next().map(Part::Rest).ok_or("invalid subject"),
                (None, text) if text == "*" || text.contains(' ') => Err("invalid subject"),
                (None, text) => Ok(Part::Text(text.to_owned())),
            }
        };
        if !filter::is_valid(&destination.replace(' ', "_")) {
            return Err("invalid subject");
        }
        let parts = destination.split('.').map(part).collect::<Result<Vec<Part>, _>>()?;
        if places(">").next().is_some() != matches!(parts.last(), Some(Part::Rest(_))) {
            return Err("invalid subject");
        }
        Ok(Transform { source: source.to_owned(), parts })
    }

    /// `None`: it is not for this subject.
    pub fn apply(&self, subject: &str) -> Option<String> {
        if !filter::covers(&self.source, subject) {
            return None;
        }
        let tokens: Vec<&str> = subject.split('.').collect();
        let mut made = Vec::new();
        for part in &self.parts {
            match *part {
                Part::Text(ref text) => made.push(text.as_str()),
                Part::Token(place) => made.push(tokens[place]),
                Part::Rest(place) => made.extend(&tokens[place..]),
            }
        }
        (made.iter().map(|token| token.len() + 1).sum::<usize>() <= SUBJECT_BYTES_MAX).then(|| made.join("."))
    }
}
