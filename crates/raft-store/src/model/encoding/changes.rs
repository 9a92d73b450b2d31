//! The encoded rows that one save writes.

use std::collections::BTreeMap;

use super::key::split_long_name;

/// A key with its new value; `None` deletes the key.
pub type Change = (Vec<u8>, Option<Vec<u8>>);

/// Changed rows. A long client ID or group name is held once, however many keys start with it.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// The rows without a long name, each with its whole key.
    pub rows: Vec<Change>,
    /// The other rows by the start of their keys, up to the end of the name. Each row has only the
    /// rest of its key.
    pub by_long_name: BTreeMap<Vec<u8>, Vec<Change>>,
}

impl Changes {
    /// Adds a changed row.
    pub fn push(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) {
        let Some((prefix, rest)) = split_long_name(&key) else {
            self.rows.push((key, value));
            return;
        };
        let change = (rest.to_vec(), value);
        if let Some(rows) = self.by_long_name.get_mut(prefix) {
            rows.push(change);
        } else {
            self.by_long_name.insert(prefix.to_vec(), vec![change]);
        }
    }

    /// Returns the number of changed rows.
    #[must_use]
    pub fn len(&self) -> usize {
        let with_long_name: usize = self.by_long_name.values().map(Vec::len).sum();
        self.rows.len().saturating_add(with_long_name)
    }

    /// Returns whether no row has changed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl IntoIterator for Changes {
    type Item = Change;
    type IntoIter = Box<dyn Iterator<Item = Change>>;

    /// Iterates over the rows with their whole keys.
    fn into_iter(self) -> Self::IntoIter {
        let with_long_name = self.by_long_name.into_iter().flat_map(|(prefix, rows)| {
            rows.into_iter()
                .map(move |(rest, value)| ([prefix.as_slice(), &rest].concat(), value))
        });
        Box::new(self.rows.into_iter().chain(with_long_name))
    }
}
