//! Keeps the rows that a request selects, out of any number that a source offers.

use super::columns::{Column, Unit};
use super::rates::Totals;
use crate::io::admin::query::Query;
use crate::io::admin::state::{Response, TEXT};
use serde_json::{Map, Value, json};
use std::cmp::Ordering;
use std::hash::{BuildHasher, Hash, RandomState};
use std::rc::Rc;
use std::sync::LazyLock;
use std::time::Instant;

pub const PARAMETERS: [&str; 4] = ["sort", "reverse", "filter", "limit"];
const ROWS_DEFAULT: usize = 200;
pub const ROWS_MAX: usize = 1000;
const TEXT_BYTES_MAX: usize = 512;

pub struct Layout {
    pub name: &'static str,
    pub title: &'static str,
    pub columns: &'static [Column],
    /// The default sort column. Without one, rows keep the order of their source.
    pub sort: &'static str,
    /// What the rows are, and what it means that there are none.
    pub note: &'static str,
    pub empty: &'static str,
}

struct Row {
    id: u64,
    number: usize,
    is_alert: bool,
    values: Vec<Value>,
    /// Names the row's object in further requests.
    key: Value,
}

pub struct Table {
    layout: &'static Layout,
    sort: Option<usize>,
    is_descending: bool,
    has_alerts_first: bool,
    filter: String,
    pub limit: usize,
    rows: Vec<Row>,
    total: usize,
    before: Option<Rc<Totals>>,
    pub totals: Totals,
    /// The source could not offer all rows.
    pub is_partial: bool,
}

impl Table {
    pub fn new(
        layout: &'static Layout,
        query: &Query<'_>,
        before: Option<Rc<Totals>>,
    ) -> Result<Table, Response> {
        let invalid = |problem: String| (400, TEXT, problem + "\n");
        let mut keys = form_urlencoded::parse(query.0.as_bytes()).map(|(key, _)| key);
        if let Some(key) = keys.find(|key| !PARAMETERS.contains(&&**key)) {
            return Err(invalid(format!("unknown parameter {key:?}: use sort, reverse, filter or limit")));
        }
        let (wanted, is_reversed) = (query.text("sort"), query.boolean("reverse")?);
        let keys: Vec<_> = layout.columns.iter().map(|column| column.0).collect();
        let sort = keys.iter().position(|key| *key == wanted.as_deref().unwrap_or(layout.sort));
        if wanted.is_some() && sort.is_none() {
            return Err(invalid(format!("sort must be one of {}", keys.join(", "))));
        }
        let limit = query.text("limit").map_or(ROWS_DEFAULT, |text| text.parse().unwrap_or(0));
        if !(1..=ROWS_MAX).contains(&limit) {
            return Err(invalid(format!("limit must be from 1 to {ROWS_MAX}")));
        }
        let is_amount = sort.is_some_and(|at| !matches!(layout.columns[at].2, Unit::Text | Unit::Id));
        Ok(Table {
            layout,
            sort,
            limit,
            before,
            is_descending: is_amount != is_reversed,
            has_alerts_first: wanted.is_none() && !is_reversed,
            filter: query.text("filter").unwrap_or_default().to_lowercase(),
            rows: Vec::new(),
            total: 0,
            totals: Totals::new(),
            is_partial: false,
        })
    }

    /// Offers an object that has a member for each column. `id` identifies the row across requests.
    pub fn push(&mut self, id: impl Hash, is_alert: bool, mut object: Value) {
        static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        let id = HASHER.hash_one(id);
        let mut values: Vec<Value> =
            self.layout.columns.iter().map(|column| object[column.0].take()).collect();
        self.compute_rates(id, &mut values);
        let matches = |(value, column): (&Value, &Column)| {
            matches!(column.2, Unit::Text | Unit::Id)
                && column.2.format(value).to_lowercase().contains(&self.filter)
        };
        if self.filter.is_empty() || values.iter().zip(self.layout.columns).any(matches) {
            values.iter_mut().for_each(shorten);
            self.rows.push(Row { id, number: self.total, is_alert, values, key: object["key"].take() });
            self.total += 1;
        }
        if self.rows.len() >= 2 * self.limit {
            self.select();
        }
    }

    /// A row that is new, or whose total has restarted, has no rate yet.
    fn compute_rates(&mut self, id: u64, values: &mut [Value]) {
        let (before, mut totals) = (self.before.as_ref().and_then(|all| all.get(&id)), Vec::new());
        for (value, _) in values.iter_mut().zip(self.layout.columns).filter(|(_, column)| column.2.is_rate())
        {
            let total = value.as_f64().unwrap_or(f64::NAN);
            let rate = before.map(|(time, old)| (total - old[totals.len()]) / time.elapsed().as_secs_f64());
            *value = rate.filter(|rate| *rate >= 0.0).map(f64::round).into();
            totals.push(total);
        }
        self.totals.extend((!totals.is_empty()).then(|| (id, (Instant::now(), totals))));
    }

    fn select(&mut self) {
        self.rows.sort_by(|one, other| {
            let alerts =
                if self.has_alerts_first { other.is_alert.cmp(&one.is_alert) } else { Ordering::Equal };
            let order = self
                .sort
                .map_or(one.number.cmp(&other.number), |at| compare(&one.values[at], &other.values[at]));
            alerts.then(if self.is_descending { order.reverse() } else { order })
        });
        self.rows.truncate(self.limit);
    }

    pub fn finish(mut self) -> Value {
        self.select();
        let Layout { columns, note, empty, .. } = *self.layout;
        let column = |&Column(key, title, unit): &Column| {
            let numeric = unit != Unit::Text;
            json!({ "key": key, "title": title, "numeric": numeric })
        };
        let rows = self.rows.into_iter().map(|Row { id, is_alert, values, key, .. }| {
            let text: Value =
                columns.iter().zip(&values).map(|(column, value)| column.2.format(value)).collect();
            let values: Map<_, _> = columns.iter().map(|column| column.0.to_owned()).zip(values).collect();
            let mut row =
                json!({ "id": format!("{id:x}"), "alert": is_alert, "values": values, "text": text });
            if !key.is_null() {
                row["key"] = key;
            }
            row
        });
        let note = match self.total {
            _ if self.is_partial => "Incomplete: some entries are unavailable or beyond a limit.",
            0 if self.filter.is_empty() => empty,
            0 => "No row matches the filter.",
            _ => note,
        };
        json!({
            "columns": columns.iter().map(column).collect::<Value>(), "rows": rows.collect::<Value>(),
            "sort": self.sort.map_or("", |at| columns[at].0), "descending": self.is_descending,
            "total": self.total, "note": note,
        })
    }
}

fn compare(one: &Value, other: &Value) -> Ordering {
    let numbers = one.as_f64().partial_cmp(&other.as_f64()).expect("JSON has no NaN");
    numbers.then_with(|| one.as_str().cmp(&other.as_str()))
}

fn shorten(value: &mut Value) {
    if let Some(text) = value.as_str().filter(|text| text.len() > TEXT_BYTES_MAX) {
        *value = format!("{}…", &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]).into();
    }
}

/// The items of a JSON array, or none.
pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// The strings of a JSON array on one line.
pub fn joined(list: &Value) -> String {
    items(list).filter_map(Value::as_str).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const LAYOUT: Layout = Layout {
        name: "",
        title: "",
        sort: "size",
        note: "",
        empty: "",
        columns: &[
            Column("name", "", Unit::Text),
            Column("size", "", Unit::Count),
            Column("rate", "", Unit::CountRate),
        ],
    };

    fn column(table: Table, key: &str) -> Value {
        items(&table.finish()["rows"]).map(|row| row["values"][key].clone()).collect()
    }

    #[test]
    fn selection_covers_all_rows_and_keeps_few() {
        for (query, sizes) in [
            ("limit=3", [5, 999, 998]),
            ("limit=3&sort=size", [999, 998, 997]),
            ("limit=3&reverse=true", [0, 1, 2]),
            ("limit=3&sort=name&filter=n7", [7, 70, 700]),
        ] {
            let mut table = Table::new(&LAYOUT, &Query(query), None).unwrap();
            for size in (0..1000).map(|number| number * 377 % 1000) {
                table.push(size, size == 5, json!({ "name": format!("N{size}"), "size": size }));
                assert!(table.rows.len() < 6);
            }
            assert_eq!(column(table, "size"), json!(sizes), "{query}");
        }
        for query in ["limit=0", "limit=1001", "limit=x", "sort=x", "reverse=x", "order=size"] {
            assert!(Table::new(&LAYOUT, &Query(query), None).is_err(), "{query}");
        }
    }

    #[test]
    fn rates_are_per_second_and_absent_for_new_and_restarted_rows() {
        let read = |totals: &[u64], before| {
            let mut table = Table::new(&LAYOUT, &Query(""), before).unwrap();
            totals.iter().zip(0..).for_each(|(total, id)| table.push(id, false, json!({ "rate": total })));
            table
        };
        let mut before = read(&[5000, 5000], None).totals;
        before.values_mut().for_each(|(time, _)| *time -= Duration::from_secs(1000));
        assert_eq!(column(read(&[8000, 1, 1], Some(before.into())), "rate"), json!([3.0, null, null]));
    }
}
