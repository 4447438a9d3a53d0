//! Describes the failures of tasks, and groups those that differ only in ids and numbers. The server groups
//! a page of a count and the client joins the pages, so both need the same rules.

const VARIES: &str = "…";
/// After these words, or at the start, a short number tells causes apart.
const BEFORE_CODES: [&str; 9] =
    ["", "code", "errno", "error", "exhausted", "http", "rejected", "returned", "status"];
/// A longer error may have been cut, at a word that depends on the lengths of its ids.
const WHOLE_CHARS_MAX: usize = 198;
/// Such an error is compared by this much of its pattern.
const CUT_PATTERN_CHARS: usize = 120;

/// The reason and the last error of a failed task, as one text.
pub fn why(reason: &str, error: Option<&str>, has_started: bool) -> String {
    match (reason, error) {
        (_, Some(error)) => format!("{reason}: {error}"),
        ("expired", None) if has_started => "expired: it did not end before its deadline".to_owned(),
        ("expired", None) => "expired: no worker started it before its deadline".to_owned(),
        (_, None) => reason.to_owned(),
    }
}

/// The error without the words that may vary within its group. `id` is that of its task.
pub fn pattern(error: &str, id: &str) -> String {
    let mut pattern = String::new();
    let mut previous = String::new();
    for word in error.split_whitespace() {
        let bare = word.trim_matches(|letter: char| !letter.is_alphanumeric());
        let may_be_code = BEFORE_CODES.contains(&&*previous) || previous.ends_with("error");
        let is_code = may_be_code && bare.len() <= 3;
        let is_name = bare == id || word.contains("://");
        let varies = is_name || !is_code && word.contains(|letter: char| letter.is_ascii_digit());
        pattern.extend([" ", if varies { VARIES } else { word }]);
        previous = bare.to_lowercase();
    }
    if error.chars().count() > WHOLE_CHARS_MAX {
        return pattern.chars().take(CUT_PATTERN_CHARS).collect();
    }
    pattern
}

/// The words that all errors of a group share, or `None` without errors.
pub fn shared(mut errors: impl Iterator<Item = String>) -> Option<String> {
    let first = errors.next()?;
    let mut words: Vec<&str> = first.split_whitespace().collect();
    for error in errors {
        for (word, other) in words.iter_mut().zip(error.split_whitespace()) {
            if *word != other {
                *word = VARIES;
            }
        }
    }
    Some(words.join(" "))
}
