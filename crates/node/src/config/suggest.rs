//! Which key is meant by one that does not exist.

use std::collections::BTreeSet;

/// Sections and keys that look alike enough to be meant (0 nothing alike, 1 the same).
const ALIKE_MIN: f64 = 0.75;

/// The known name that is most like `key`: in the same section, else the same key of another
/// section, else a section.
pub(super) fn nearest(
    key: &str,
    known: &BTreeSet<String>,
    groups: &BTreeSet<String>,
) -> Option<String> {
    let (section, last) = key.rsplit_once('.').unwrap_or(("", key));
    let same_section = known.iter().filter(|name| {
        name.rsplit_once('.')
            .is_some_and(|(head, _)| head == section)
    });
    let by_likeness = |name: &&String| {
        let tail = name
            .rsplit_once('.')
            .map_or(name.as_str(), |(_, tail)| tail);
        likeness(last, tail)
    };
    best(same_section, by_likeness)
        .or_else(|| {
            known
                .iter()
                .find(|name| name.rsplit_once('.').is_some_and(|(_, tail)| tail == last))
                .cloned()
        })
        .or_else(|| best(groups.iter(), |name| likeness(key, name)))
        .or_else(|| best(known.iter(), by_likeness))
}

fn best<'k>(
    names: impl Iterator<Item = &'k String>,
    score: impl Fn(&&'k String) -> f64,
) -> Option<String> {
    names
        .map(|name| (score(&name), name))
        .filter(|(score, _)| *score >= ALIKE_MIN)
        .max_by(|(a, _), (b, _)| a.total_cmp(b))
        .map(|(_, name)| name.clone())
}

fn likeness(written: &str, known: &str) -> f64 {
    strsim::jaro_winkler(&written.to_lowercase(), known)
        .max(strsim::normalized_damerau_levenshtein(written, known))
}
