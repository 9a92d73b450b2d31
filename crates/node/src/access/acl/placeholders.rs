//! `%u` and `%c` in the filters of ACL rules. A filter that contains one is called a template.
//!
//! Templates are indexed as they are written. A check therefore asks which of their levels stand for
//! the levels of its topic, and substitutes only the templates that the index returns.

use std::sync::Arc;

use super::Subject;

/// The part of a template that stands for a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Placeholder {
    User,
    ClientId,
}

impl Placeholder {
    pub(super) const ALL: [Self; 2] = [Self::User, Self::ClientId];

    pub(super) fn text(self) -> &'static str {
        match self {
            Self::User => "%u",
            Self::ClientId => "%c",
        }
    }

    /// Returns the placeholder that `text` starts with.
    pub(super) fn at_start(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|it| text.starts_with(it.text()))
    }
}

pub(super) fn has_placeholder(text: &str) -> bool {
    Placeholder::ALL.iter().any(|it| text.contains(it.text()))
}

/// The names of one client. A name that is not a literal topic level counts as missing.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Names {
    user: Option<Arc<str>>,
    client_id: Option<Arc<str>>,
}

impl Names {
    pub(super) const NONE: Self = Self {
        user: None,
        client_id: None,
    };

    pub(super) fn of(subject: Subject<'_>) -> Self {
        let is_level = |name: &&str| !name.is_empty() && !name.contains(['+', '#', '/', '\0']);
        Self {
            user: subject.user.filter(is_level).map(Arc::from),
            client_id: Some(subject.client_id).filter(is_level).map(Arc::from),
        }
    }

    /// Returns the names that `is_used` accepts, without copying their text.
    pub(super) fn select(&self, is_used: impl Fn(Placeholder) -> bool) -> Self {
        Self {
            user: self.user.clone().filter(|_| is_used(Placeholder::User)),
            client_id: self
                .client_id
                .clone()
                .filter(|_| is_used(Placeholder::ClientId)),
        }
    }

    pub(super) fn get(&self, placeholder: Placeholder) -> Option<&str> {
        match placeholder {
            Placeholder::User => self.user.as_deref(),
            Placeholder::ClientId => self.client_id.as_deref(),
        }
    }

    /// Returns the filter that a template stands for, or `None` if it needs a missing name.
    pub(super) fn substitute(&self, template: &str) -> Option<String> {
        let name_bytes = Placeholder::ALL.map(|it| self.get(it).map_or(0, str::len));
        let mut filter = String::with_capacity(template.len() + name_bytes.iter().sum::<usize>());
        let mut rest = template;
        // Use a single pass, because a name may contain the text "%c".
        while let Some(at) = rest.find('%') {
            let (before, from) = rest.split_at(at);
            let (written, meant) = match Placeholder::at_start(from) {
                Some(placeholder) => (placeholder.text(), self.get(placeholder)?),
                None => ("%", "%"),
            };
            filter.push_str(before);
            filter.push_str(meant);
            rest = from.strip_prefix(written)?;
        }
        filter.push_str(rest);
        Some(filter)
    }
}

/// The levels of a list of templates that contain a placeholder.
#[derive(Debug)]
pub(super) struct VariableLevels {
    /// Sorted, and without duplicates.
    levels: Box<[Box<str>]>,
    /// The placeholders that occur in them.
    pub(super) placeholders: Vec<Placeholder>,
}

/// The variable levels that start with the same text.
#[derive(Clone, Copy)]
struct Branch<'a> {
    levels: &'a [Box<str>],
    /// The length of that text.
    common_bytes: usize,
}

impl VariableLevels {
    pub(super) fn of(templates: &[&str]) -> Self {
        let levels = templates.iter().flat_map(|template| template.split('/'));
        let mut levels: Vec<&str> = levels.filter(|level| has_placeholder(level)).collect();
        levels.sort_unstable();
        levels.dedup();
        let mut placeholders = Vec::from(Placeholder::ALL);
        placeholders.retain(|it| levels.iter().any(|level| level.contains(it.text())));
        Self {
            levels: levels.into_iter().map(Box::from).collect(),
            placeholders,
        }
    }

    /// Returns the levels that stand for `wanted`. The search treats the sorted levels as a prefix
    /// tree, and follows each reading of `wanted` as literal text and names that the tree has.
    pub(super) fn standing_for(&self, wanted: &str, names: &Names) -> Vec<&str> {
        let root = Branch {
            levels: &self.levels,
            common_bytes: 0,
        };
        let mut found = Vec::new();
        let mut pending = vec![(root, wanted.as_bytes())];
        while let Some((branch, rest)) = pending.pop() {
            let Some(shortest) = branch.levels.first() else {
                continue;
            };
            let Some((byte, after_byte)) = rest.split_first() else {
                if shortest.len() == branch.common_bytes {
                    found.push(&**shortest);
                }
                continue;
            };
            if !branch.completes_placeholder(*byte) {
                pending.push((branch.followed_by(&[*byte]), after_byte));
            }
            for placeholder in Placeholder::ALL {
                if let Some(name) = names.get(placeholder)
                    && let Some(after_name) = rest.strip_prefix(name.as_bytes())
                {
                    let text = placeholder.text().as_bytes();
                    pending.push((branch.followed_by(text), after_name));
                }
            }
        }
        found
    }
}

impl Branch<'_> {
    /// Returns the levels that continue with `text`.
    fn followed_by(self, text: &[u8]) -> Self {
        fn tail(level: &str, from: usize) -> &[u8] {
            level.as_bytes().get(from..).unwrap_or_default()
        }
        let Self {
            levels,
            common_bytes,
        } = self;
        let start = levels.partition_point(|level| tail(level, common_bytes) < text);
        let (_, later) = levels.split_at(start);
        let count = later.partition_point(|level| tail(level, common_bytes).starts_with(text));
        Self {
            levels: later.split_at(count).0,
            common_bytes: common_bytes + text.len(),
        }
    }

    /// Returns whether `byte` would form a placeholder with the common text, and so is not literal.
    fn completes_placeholder(self, byte: u8) -> bool {
        let last = self.levels.first().zip(self.common_bytes.checked_sub(1));
        let Some(last) = last.and_then(|(level, at)| level.as_bytes().get(at)) else {
            return false;
        };
        let pair = [*last, byte];
        Placeholder::ALL
            .iter()
            .any(|it| it.text().as_bytes() == pair)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::access::acl::tests::subject;

    #[test]
    fn names_are_substituted_literally_or_not_at_all() {
        let whole =
            |user, client_id| Names::of(subject(user, client_id)).substitute("a/%u-%c/100%/#");
        assert_eq!(whole(Some("u"), "c").as_deref(), Some("a/u-c/100%/#"));
        assert_eq!(whole(Some("%c"), "c").as_deref(), Some("a/%c-c/100%/#"));
        assert_eq!(whole(Some("ü"), "c").as_deref(), Some("a/ü-c/100%/#"));
        assert_eq!(whole(None, "c"), None);
        for name in ["+", "#", "a/b", "", "x+", "\0"] {
            assert_eq!(whole(Some(name), "c"), None, "{name}");
            assert_eq!(whole(Some("u"), name), None, "{name}");
        }
    }

    #[test]
    fn a_name_that_looks_like_a_placeholder_has_one_reading() {
        let level = "%c".repeat(100);
        let levels = VariableLevels::of(&[&level]);
        let names = Names::of(subject(None, "%c"));
        assert_eq!(levels.standing_for(&level, &names), [&level]);
    }

    proptest! {
        #[test]
        fn the_search_finds_exactly_the_levels_that_stand_for_a_text(
            templates in vec("(%u|%c|%|c|u|ä){1,4}", 1..60),
            user in prop::option::of("[%cuä]{1,2}"),
            client_id in "[%cuä]{1,2}",
            others in vec("[%cuä]{0,5}", 10),
        ) {
            let names = Names::of(subject(user.as_deref(), &client_id));
            let levels = VariableLevels::of(&Vec::from_iter(templates.iter().map(String::as_str)));
            let substituted = templates.iter().filter_map(|it| names.substitute(it));
            for wanted in substituted.chain(others) {
                let mut expected = Vec::from_iter(levels.levels.iter().map(|level| &**level));
                expected.retain(|level| names.substitute(level).as_ref() == Some(&wanted));
                let mut found = levels.standing_for(&wanted, &names);
                found.sort_unstable();
                prop_assert_eq!(found, expected, "{}", wanted);
            }
        }
    }
}
