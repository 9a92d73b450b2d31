//! Sequences of topic levels, as bytes with `/` between the levels.

/// Zero or more levels. `None` has no level, whereas an empty slice is one empty level.
pub(crate) type Levels<'a> = Option<&'a [u8]>;

/// Splits off the first level. An empty remainder is one empty level.
pub(crate) fn split_first(levels: &[u8]) -> (&[u8], Levels<'_>) {
    let mut parts = levels.splitn(2, |byte| *byte == b'/');
    (parts.next().unwrap_or_default(), parts.next())
}

/// Returns the levels of `first`, then `level`, then the levels of `last`.
pub(crate) fn join(first: Levels<'_>, level: &[u8], last: Levels<'_>) -> Box<[u8]> {
    let parts: Vec<&[u8]> = [first, Some(level), last].into_iter().flatten().collect();
    parts.join(&b'/').into()
}

/// Two sequences of levels, divided where they start to differ.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Fork<'left, 'right> {
    /// The levels that both sequences start with.
    pub(crate) common: Levels<'left>,
    /// The remaining levels of the first sequence.
    pub(crate) left: Levels<'left>,
    /// The remaining levels of the second sequence.
    pub(crate) right: Levels<'right>,
}

/// Compares two sequences level by level. A wildcard equals only the same wildcard.
pub(crate) fn fork<'left, 'right>(
    left: Levels<'left>,
    right: Levels<'right>,
) -> Fork<'left, 'right> {
    // The lookup of a stored filter ends here, at a cost that does not depend on its number of levels.
    if left == right {
        return Fork {
            common: left,
            left: None,
            right: None,
        };
    }
    let whole = left.unwrap_or_default();
    let mut fork = Fork {
        common: None,
        left,
        right,
    };
    while let (Some(left), Some(right)) = (fork.left, fork.right) {
        let (left_level, left_rest) = split_first(left);
        let (right_level, right_rest) = split_first(right);
        if left_level != right_level {
            break;
        }
        let common_len = whole.len() - left.len() + left_level.len();
        fork = Fork {
            common: whole.get(..common_len),
            left: left_rest,
            right: right_rest,
        };
    }
    fork
}

/// Matches the first levels of a topic against levels of a filter, in which `+` matches any level.
/// Returns the remaining levels of the topic, or `None` if the topic does not match.
pub(crate) fn strip_matching<'topic>(
    mut filter: Levels<'_>,
    mut topic: Levels<'topic>,
) -> Option<Levels<'topic>> {
    while let Some(filter_levels) = filter {
        let (wanted, filter_rest) = split_first(filter_levels);
        let (level, topic_rest) = split_first(topic?);
        if wanted != b"+" && wanted != level {
            return None;
        }
        (filter, topic) = (filter_rest, topic_rest);
    }
    Some(topic)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn levels(text: Option<&str>) -> Levels<'_> {
        text.map(str::as_bytes)
    }

    #[test]
    fn sequences_fork_only_between_levels() {
        for (one, other, common, left, right) in [
            ("a/b/c", "a/b/d", Some("a/b"), Some("c"), Some("d")),
            ("a/bc", "a/bd", Some("a"), Some("bc"), Some("bd")),
            ("a", "a/", Some("a"), None, Some("")),
            ("/a", "/b", Some(""), Some("a"), Some("b")),
            ("+/a", "b/a", None, Some("+/a"), Some("b/a")),
            ("//", "//", Some("//"), None, None),
        ] {
            let expected = Fork {
                common: levels(common),
                left: levels(left),
                right: levels(right),
            };
            assert_eq!(fork(levels(Some(one)), levels(Some(other))), expected);
        }
    }

    #[test]
    fn joining_keeps_empty_levels() {
        assert_eq!(&*join(None, b"", None), b"");
        assert_eq!(&*join(levels(Some("")), b"", levels(Some(""))), b"//");
        assert_eq!(&*join(None, b"+", levels(Some("a/b"))), b"+/a/b");
    }
}
