//! Converts cron expressions from the syntax of nats-server to a form that `croner` interprets the same way.
//!
//! The two grammars disagree on which day fields are unrestricted, and on where a step through the weekdays
//! ends. A field that nats-server refuses, such as `L` or `5#2`, is left to `croner`.

const MONTHS: [&str; 12] =
    ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const WEEKDAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];

struct Field {
    first: usize,
    last: usize,
    /// The names of the values from `first` on.
    names: &'static [&'static str],
}

/// Second, minute, hour, day of the month, month and weekday.
const FIELDS: [Field; 6] = [
    Field { first: 0, last: 59, names: &[] },
    Field { first: 0, last: 59, names: &[] },
    Field { first: 0, last: 23, names: &[] },
    Field { first: 1, last: 31, names: &[] },
    Field { first: 1, last: 12, names: &MONTHS },
    Field { first: 0, last: 6, names: &WEEKDAYS },
];

impl Field {
    fn value(&self, text: &str) -> Option<usize> {
        let named = self.names.iter().position(|name| name.eq_ignore_ascii_case(text));
        let value = named.map(|index| self.first + index).or_else(|| text.parse().ok())?;
        (self.first..=self.last).contains(&value).then_some(value)
    }

    /// Returns `*` or a list of numbers, or `None` if nats-server does not accept the text.
    fn expand(&self, text: &str) -> Option<String> {
        let mut values = 0_u64;
        let mut is_unrestricted = false;
        for item in text.split(',').filter(|item| !item.is_empty()) {
            let (range, step) = item.split_once('/').unwrap_or((item, "1"));
            let step: usize = step.parse().ok().filter(|&step| step > 0)?;
            let (low, high) = range.split_once('-').unwrap_or((range, range));
            let selected = if matches!(low, "*" | "?") {
                is_unrestricted |= step == 1;
                self.first..=self.last
            } else if item.contains('/') && !range.contains('-') {
                self.value(low)?..=self.last
            } else {
                self.value(low)?..=self.value(high)?
            };
            values |= selected.step_by(step).map(|value| 1_u64 << value).reduce(|all, bit| all | bit)?;
        }
        if is_unrestricted {
            return Some("*".to_owned());
        }
        let listed = (self.first..=self.last).filter(|&value| values & (1 << value) != 0);
        (values != 0).then(|| listed.map(|value| value.to_string()).collect::<Vec<_>>().join(","))
    }
}

/// Converts a pattern of six fields.
pub fn normalise(pattern: &str) -> String {
    let fields = FIELDS.iter().zip(pattern.split_whitespace());
    let expanded = fields.map(|(field, text)| field.expand(text).unwrap_or_else(|| text.replace('?', "*")));
    expanded.collect::<Vec<_>>().join(" ")
}

/// Whether a pattern of six fields names its minutes and its hours.
pub fn has_fixed_times(pattern: &str) -> bool {
    pattern.split_whitespace().skip(1).take(2).all(|field| !field.starts_with(['*', '?']))
}

/// Whether crontab requires both days of a pattern of five fields, where nats-server would take either.
pub fn needs_both_days(pattern: &str) -> bool {
    let [_, _, day, _, weekday] = Vec::from_iter(pattern.split_whitespace())[..] else { return false };
    let days = [day, weekday];
    days.iter().any(|field| field.starts_with('*')) && !days.iter().any(|&field| matches!(field, "*" | "?"))
}

#[cfg(test)]
mod tests {
    use super::normalise;

    #[test]
    fn fields_have_the_values_that_nats_server_gives_them() {
        for (pattern, expected) in [
            ("0 0 0 */1 * MON", "0 0 0 * * 1"),
            ("0 0 0 13 * 1,?", "0 0 0 13 * *"),
            ("0 0 0 */10 * 1/2", "0 0 0 1,11,21,31 * 1,3,5"),
            ("*/20 1,,+2 */99999 *-5 Oct/2 0-6", "0,20,40 1,2 0 * 10,12 0,1,2,3,4,5,6"),
            ("5-1 */0 24 L 0 5#2", "5-1 */0 24 L 0 5#2"),
            ("0 0 0 , * SAT-SUN", "0 0 0 , * SAT-SUN"),
        ] {
            assert_eq!(normalise(pattern), expected);
        }
    }
}
