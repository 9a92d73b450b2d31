//! PURE. Replicated settings: named values that operators change at run time.

use std::ops::RangeFrom;
use std::sync::Arc;

use bytes::Bytes;
use codec::Utf8;
use rpds::RedBlackTreeMapSync;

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
    last_change: Option<Change>,
}

/// How settings differ from their predecessor.
#[derive(Clone, Debug)]
struct Change {
    /// The revision of the predecessor.
    from: Arc<()>,
    /// The settings of the predecessor that were replaced or removed.
    replaced: Arc<[Utf8]>,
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

    /// Sets and removes settings, as one change. `None` removes a setting.
    pub fn change(&mut self, changes: impl IntoIterator<Item = (Utf8, Option<Setting>)>) {
        let mut replaced = Vec::new();
        for (name, setting) in changes {
            if self.contains_key(&name) {
                replaced.push(name.clone());
            }
            match setting {
                Some(setting) => self.by_name.insert_mut(name, setting),
                None => {
                    self.by_name.remove_mut(&name);
                }
            }
        }
        self.last_change = Some(Change {
            from: std::mem::take(&mut self.revision),
            replaced: replaced.into(),
        });
    }

    /// Returns the settings of `before` that are replaced or removed in `self`. The cost is
    /// proportional to the change if `before` is the direct predecessor, and linear otherwise.
    #[must_use]
    pub fn replaced_since<'a>(&self, before: &'a Self) -> Vec<(&'a Utf8, &'a Setting)> {
        if Arc::ptr_eq(&self.revision, &before.revision) {
            return Vec::new();
        }
        if let Some(change) = &self.last_change
            && Arc::ptr_eq(&change.from, &before.revision)
        {
            let names = change.replaced.iter();
            let replaced = names.filter_map(|name| before.by_name.get_key_value(name));
            return replaced.collect();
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
        Self {
            by_name: settings.into_iter().collect(),
            ..Self::default()
        }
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
}
