//! Reads and writes typed values in a stream's table of positions.
//!
//! A [`Bookmark`] owns one name in that table, and a [`Series`] owns all names with one prefix. Only
//! [`super`] can construct them, so the rest of the code sees neither the names nor the stored fields.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use crate::machine::command::Position;

type Table = BTreeMap<String, Position>;
/// An item of `Command::Bookmarks`.
pub type Change = (String, Option<Position>);

/// Turns a value into its stored form, and back.
#[derive(Clone, Copy, Debug)]
pub(super) struct Layout<V>(pub fn(V) -> Position, pub fn(Position) -> V);

/// Turns a key into the end of a name, and back.
pub(super) struct Naming<K>(pub fn(&K) -> String, pub fn(&str) -> Option<K>);

#[derive(Debug)]
pub struct Bookmark<V> {
    name: Cow<'static, str>,
    layout: Layout<V>,
}

impl<V> Bookmark<V> {
    pub(super) const fn new(name: &'static str, layout: Layout<V>) -> Self {
        Bookmark { name: Cow::Borrowed(name), layout }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    #[inline]
    pub fn get(&self, table: &Table) -> Option<V> {
        table.get(self.name()).copied().map(self.layout.1)
    }

    pub fn set(&self, table: &mut Table, value: V) {
        table.insert(self.name().to_owned(), self.layout.0(value));
    }

    pub fn remove(&self, table: &mut Table) -> Option<V> {
        table.remove(self.name()).map(self.layout.1)
    }

    /// The change that sets this value, or that removes the bookmark.
    pub fn change(&self, value: Option<V>) -> Change {
        (self.name().to_owned(), value.map(self.layout.0))
    }
}

/// A stored bookmark of a series, with its key and its value. The bookmark has the stored name, which an
/// earlier version may have written differently for the same key.
pub type Entry<K, V> = (Bookmark<V>, K, V);

pub struct Series<K, V> {
    /// It ends with a space.
    prefix: &'static str,
    naming: Naming<K>,
    layout: Layout<V>,
}

impl<K, V: Copy> Series<K, V> {
    pub(super) const fn new(prefix: &'static str, naming: Naming<K>, layout: Layout<V>) -> Self {
        Series { prefix, naming, layout }
    }

    pub fn of(&self, key: &K) -> Bookmark<V> {
        Bookmark { name: [self.prefix, &self.naming.0(key)].concat().into(), layout: self.layout }
    }

    pub fn owns(&self, name: &str) -> bool {
        name.starts_with(self.prefix)
    }

    /// The entries in the order of their names.
    pub fn iter<'a>(&self, table: &'a Table) -> impl Iterator<Item = Entry<K, V>> + use<'a, K, V> {
        self.range(table, Included(self.prefix))
    }

    pub fn iter_from<'a>(
        &self,
        table: &'a Table,
        key: &K,
    ) -> impl Iterator<Item = Entry<K, V>> + use<'a, K, V> {
        self.range(table, Included(self.of(key).name()))
    }

    /// The entry after `last`, or the first. A search that spans several turns continues with this.
    pub fn next(&self, table: &Table, last: Option<&Bookmark<V>>) -> Option<Entry<K, V>> {
        self.range(table, Excluded(last.map_or(self.prefix, Bookmark::name))).next()
    }

    /// Replaces each value, and removes the bookmarks for which `change` returns none.
    pub fn update(&self, table: &mut Table, change: impl Fn(V) -> Option<V>) {
        let Layout(write, read) = self.layout;
        let names = self.prefix.to_owned()..[self.prefix.trim_end(), "!"].concat();
        let removed =
            table.extract_if(names, |_, at| change(read(*at)).map(|new| *at = write(new)).is_none());
        removed.for_each(drop);
    }

    /// Skips the names that have no valid key, as a backup may have any.
    fn range<'a>(
        &self,
        table: &'a Table,
        start: Bound<&str>,
    ) -> impl Iterator<Item = Entry<K, V>> + use<'a, K, V> {
        let Series { prefix, naming: Naming(_, parse), layout } = *self;
        let own =
            table.range::<str, _>((start, Unbounded)).take_while(move |(name, _)| name.starts_with(prefix));
        own.filter_map(move |(name, &position)| {
            let key = parse(&name[prefix.len()..])?;
            Some((Bookmark { name: name.clone().into(), layout }, key, layout.1(position)))
        })
    }
}
