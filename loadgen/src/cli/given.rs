//! Finds the first option that a command must refuse.

/// The first flag whose condition holds.
pub fn first_of(rows: impl IntoIterator<Item = (&'static str, bool)>) -> Option<&'static str> {
    rows.into_iter().find_map(|(text, holds)| holds.then_some(text))
}
