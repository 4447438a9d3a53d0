//! How a percentile table is written: its separator, the order of its columns, and its decimal mark.

use super::unit::Unit;

/// A space stands for any run of white space.
const SEPARATORS: [char; 5] = [',', ';', '\t', '|', ' '];
const CELLS_MAX: usize = 64;

#[derive(Clone, Copy, Default)]
pub(super) struct Layout {
    separator: char,
    /// The number of cells in the header, and the positions of the columns.
    pub width: usize,
    pub value: usize,
    pub share: usize,
    pub count: usize,
    /// The column `1/(1-Percentile)`.
    pub inverse: Option<usize>,
    /// From a heading such as `Value(ms)`.
    pub unit: Option<Unit>,
    has_decimal_comma: bool,
}

impl Layout {
    /// Finds the header in the start of a file. The percentiles show the decimal mark, because they have no
    /// thousands to separate.
    pub fn find(head: &str) -> Option<Layout> {
        let mut lines = head.lines();
        let mut layout = lines.find_map(Layout::of_header)?;
        // The Go library separates its headings with tabs, and its numbers with spaces.
        let first_row = lines
            .clone()
            .find(|line| line.contains(|letter: char| letter.is_ascii_digit()) && !line.contains('#'));
        if layout.separator == '\t' && first_row.is_some_and(|row| !row.trim().contains('\t')) {
            layout.separator = ' ';
        }
        let mark = lines.find_map(|line| {
            let share = *layout.cells(line).get(layout.share).filter(|_| !line.contains('#'))?;
            share.chars().find(|letter| matches!(letter, '.' | ','))
        });
        Some(Layout { has_decimal_comma: mark == Some(','), ..layout })
    }

    pub fn of_header(line: &str) -> Option<Layout> {
        // This spares the rows of numbers from being split with each separator.
        if !line.contains(['V', 'v']) || line.trim().starts_with('#') {
            return None;
        }
        let line = &line.replace(" (", "(");
        SEPARATORS.into_iter().find_map(|separator| {
            let cells = Layout { separator, ..Layout::default() }.cells(line);
            let simplify = |cell: &str| cell.to_lowercase().replace([' ', '_', '-'], "");
            let names: Vec<String> = cells.into_iter().map(simplify).collect();
            let column = |wanted: &str| names.iter().position(|name| name == wanted);
            let unit_in = |name: &str| name.strip_prefix("value(")?.strip_suffix(')')?.parse::<Unit>().ok();
            let value = names.iter().position(|name| name == "value" || unit_in(name).is_some())?;
            Some(Layout {
                separator,
                width: names.len(),
                value,
                unit: unit_in(&names[value]),
                // The Rust library speaks of quantiles.
                share: ["percentile", "quantile", "quantileiteration"].into_iter().find_map(column)?,
                count: column("totalcount")?,
                inverse: ["1/(1percentile)", "1/(1quantile)"].into_iter().find_map(column),
                has_decimal_comma: false,
            })
        })
    }

    /// The cells without their quotes, and without the empty ones with which spreadsheets pad a row.
    pub fn cells<'a>(&self, line: &'a str) -> Vec<&'a str> {
        let unquoted = |cell: &'a str| cell.trim().trim_matches('"').trim();
        if self.separator == ' ' {
            // A spreadsheet keeps each line of a plain table in one cell.
            let words = line.trim().trim_end_matches(SEPARATORS).split_whitespace().map(unquoted);
            return words.filter(|word| !word.is_empty()).take(CELLS_MAX).collect();
        }
        let mut is_quoted = false;
        let ends_cell = |letter| {
            is_quoted ^= letter == '"';
            letter == self.separator && !is_quoted
        };
        let mut cells: Vec<&str> = line.split(ends_cell).take(CELLS_MAX).map(unquoted).collect();
        while cells.pop_if(|cell| cell.is_empty()).is_some() {}
        cells
    }

    /// Reads a number from 0 to `most`, whose thousands may be separated.
    pub fn number(&self, cell: &str, most: f64) -> Option<f64> {
        let mark = if self.has_decimal_comma { ',' } else { '.' };
        let (whole, fraction) = cell.split_at(cell.find([mark, 'e', 'E']).unwrap_or(cell.len()));
        let mut groups = whole.split(|letter: char| letter.is_whitespace() || ".,'’".contains(letter));
        let mut plain = groups.next()?.to_owned();
        let may_have_groups = (1..=3).contains(&plain.len()) && !plain.starts_with('0');
        for group in groups {
            plain += (may_have_groups && group.len() == 3).then_some(group)?;
        }
        plain += &fraction.replace(mark, ".");
        plain.parse().ok().filter(|number| (0.0..=most).contains(number))
    }
}
