//! PURE. Replicated settings: named values that operators change at run time.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeFrom;
use std::sync::Arc;

use bytes::Bytes;
use codec::Utf8;
use rpds::RedBlackTreeMapSync;

/// The number of recent changes whose names are kept.
const CHANGES_MAX: usize = 64;
/// The number of names that are kept of the changes before the last one.
const NAMES_MAX: usize = 4_096;

/// A value that an operator has set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// Index of the entry that set the value; increases with each change.
    pub version: u64,
    /// The value of the setting.
    pub value: Bytes,
}

/// All settings by name. Copies share their memory, so a clone takes constant time, and a change
/// takes logarithmic time even while copies exist.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    by_name: RedBlackTreeMapSync<Utf8, Setting>,
    /// Its address identifies this content: copies share it until they change.
    revision: Arc<()>,
    /// The latest changes, newest first.
    changes: VecDeque<Change>,
    /// The number of names by their text up to and including the first `/`.
    counts: BTreeMap<Box<str>, usize>,
}

/// How settings differ from their predecessor.
#[derive(Clone, Debug)]
struct Change {
    /// The revision of the predecessor.
    from: Arc<()>,
    /// The settings that were added, replaced or removed.
    names: Arc<[Utf8]>,
}

impl Settings {
    /// Returns the setting with this name.
    #[must_use]
    pub fn get(&self, name: &Utf8) -> Option<&Setting> {
        self.by_name.get(name)
    }

    /// Returns whether a setting has this name.
    #[must_use]
    pub fn contains_key(&self, name: &Utf8) -> bool {
        self.by_name.contains_key(name)
    }

    /// Returns the number of settings.
    #[must_use]
    pub fn len(&self) -> usize {
        self.by_name.size()
    }

    /// Returns whether there are no settings.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// Returns all names in order.
    pub fn keys(&self) -> impl Iterator<Item = &Utf8> {
        self.by_name.keys()
    }

    /// Returns the settings in name order, from the start of `names`.
    pub fn range(&self, names: RangeFrom<Utf8>) -> impl Iterator<Item = (&Utf8, &Setting)> {
        self.by_name.range(names)
    }

    /// Returns the number of names that start with `prefix`, whose only `/` must be at its end.
    #[must_use]
    pub fn count(&self, prefix: &str) -> usize {
        self.counts.get(prefix).copied().unwrap_or(0)
    }

    /// Sets and removes settings, as one change. `None` removes a setting.
    pub fn change(&mut self, changes: impl IntoIterator<Item = (Utf8, Option<Setting>)>) {
        let mut names = Vec::new();
        for (name, setting) in changes {
            let before = self.len();
            match setting {
                Some(setting) => self.by_name.insert_mut(name.clone(), setting),
                None => {
                    self.by_name.remove_mut(&name);
                }
            }
            let (after, prefix) = (self.len(), name.as_str().split_inclusive('/').next());
            if let Some(prefix) = prefix.filter(|it| it.ends_with('/')) {
                let count = self.counts.entry(prefix.into()).or_default();
                *count = *count + after - before;
            }
            names.push(name);
        }
        let mut older_names = 0;
        self.changes.truncate(CHANGES_MAX - 1);
        self.changes.retain(|older| {
            older_names += older.names.len();
            older_names <= NAMES_MAX
        });
        self.changes.push_front(Change {
            from: std::mem::take(&mut self.revision),
            names: names.into(),
        });
    }

    /// Returns the names that were added, replaced or removed since `before`, possibly repeated.
    /// Returns `None` unless `before` is one of the recent predecessors.
    #[must_use]
    pub fn changed_since(&self, before: &Self) -> Option<Vec<&Utf8>> {
        if Arc::ptr_eq(&self.revision, &before.revision) {
            return Some(Vec::new());
        }
        let is_first = |change: &Change| Arc::ptr_eq(&change.from, &before.revision);
        let since = self
            .changes
            .range(..=self.changes.iter().position(is_first)?);
        Some(since.flat_map(|change| &*change.names).collect())
    }

    /// Returns the settings of `before` that are replaced or removed in `self`. The cost is
    /// proportional to the changes if `before` is a recent predecessor, and linear otherwise.
    #[must_use]
    pub fn replaced_since<'a>(&self, before: &'a Self) -> Vec<(&'a Utf8, &'a Setting)> {
        if let Some(mut names) = self.changed_since(before) {
            names.sort_unstable();
            names.dedup();
            let old = names
                .into_iter()
                .filter_map(|name| before.by_name.get_key_value(name));
            return old.collect();
        }
        let mut current = self.by_name.iter().peekable();
        let is_replaced = |old: &(&Utf8, &Setting)| {
            while current.next_if(|(name, _)| *name < old.0).is_some() {}
            current.peek() != Some(old)
        };
        before.by_name.iter().filter(is_replaced).collect()
    }
}

/// Compares the content, regardless of how it came about.
impl PartialEq for Settings {
    fn eq(&self, other: &Self) -> bool {
        self.by_name == other.by_name
    }
}

impl Eq for Settings {}

impl FromIterator<(Utf8, Setting)> for Settings {
    fn from_iter<I: IntoIterator<Item = (Utf8, Setting)>>(settings: I) -> Self {
        let mut all = Self::default();
        all.change(settings.into_iter().map(|(name, it)| (name, Some(it))));
        all
    }
}

impl<const N: usize> From<[(Utf8, Setting); N]> for Settings {
    fn from(settings: [(Utf8, Setting); N]) -> Self {
        settings.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a successor of `settings`. Version 0 removes a setting.
    fn changed(settings: &Settings, changes: &[(&str, u64)]) -> Settings {
        let mut next = settings.clone();
        next.change(changes.iter().map(|&(name, version)| {
            let value = Bytes::new();
            let setting = (version > 0).then_some(Setting { version, value });
            (Utf8::try_from(name).unwrap(), setting)
        }));
        next
    }

    fn replaced<'a>(before: &'a Settings, after: &Settings) -> Vec<&'a str> {
        let replaced = after.replaced_since(before).into_iter();
        replaced.map(|(name, _)| name.as_str()).collect()
    }

    #[test]
    fn replaced_settings_are_found_from_any_earlier_copy() {
        let first = changed(&Settings::default(), &[("b", 1), ("d", 1), ("f", 1)]);
        let second = changed(&first, &[("a", 2), ("d", 2)]);
        let third = changed(&second, &[("e", 3), ("f", 0), ("g", 0)]);
        assert_eq!(replaced(&first, &first.clone()), [""; 0]);
        assert_eq!(replaced(&first, &second), ["d"]);
        assert_eq!(replaced(&second, &third), ["f"]);
        assert_eq!(replaced(&first, &third), ["d", "f"]);
        assert_eq!(replaced(&first, &Settings::default()), ["b", "d", "f"]);
        assert_eq!((first.len(), second.len(), third.len()), (3, 4, 4));
    }

    #[test]
    fn a_change_copies_no_other_setting() {
        let before = changed(&Settings::default(), &[("a", 1), ("b", 1)]);
        let after = changed(&before, &[("b", 2)]);
        let name = Utf8::try_from("a").unwrap();
        let (old, new) = (before.get(&name).unwrap(), after.get(&name).unwrap());
        assert!(std::ptr::eq(old, new));
        assert_eq!(after, changed(&Settings::default(), &[("a", 1), ("b", 2)]));
    }

    #[test]
    fn names_are_counted_by_their_prefix() {
        let first = changed(
            &Settings::default(),
            &[("u/a", 1), ("u/b/c", 1), ("u", 1), ("b/a", 1)],
        );
        let second = changed(&first, &[("u/a", 2), ("u/x", 0), ("b/a", 0), ("u/d", 2)]);
        assert_eq!((first.count("u/"), first.count("b/")), (2, 1));
        assert_eq!((second.count("u/"), second.count("b/")), (3, 0));
    }

    #[test]
    fn a_bounded_number_of_changes_and_names_is_kept() {
        let first = changed(&Settings::default(), &[("a", 1), ("b", 1)]);
        let mut last = first.clone();
        for _ in 0..CHANGES_MAX {
            last = changed(&last, &[("b", 2)]);
        }
        assert_eq!(last.changed_since(&first).unwrap().len(), CHANGES_MAX);
        last = changed(&last, &[("c", 3)]);
        assert_eq!(last.changed_since(&first), None);
        assert_eq!(replaced(&first, &last), ["b"]);

        let large = changed(&first, &vec![("c", 2); NAMES_MAX + 1]);
        assert!(large.changed_since(&first).is_some());
        assert_eq!(changed(&large, &[("d", 3)]).changed_since(&first), None);
    }
}
