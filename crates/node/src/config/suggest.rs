//! Suggests a known key for a misspelled one.

use std::collections::BTreeSet;

/// The minimum similarity for a suggestion, from 0 (unrelated) to 1 (identical).
const SIMILARITY_MIN: f64 = 0.75;

/// Returns the known name most similar to `key`. In order of preference, that is a similar key in
/// the same section, the same key in another section, a similar section, or any similar key.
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
    let by_similarity = |name: &&String| {
        let tail = name
            .rsplit_once('.')
            .map_or(name.as_str(), |(_, tail)| tail);
        similarity(last, tail)
    };
    best(same_section, by_similarity)
        .or_else(|| {
            known
                .iter()
                .find(|name| name.rsplit_once('.').is_some_and(|(_, tail)| tail == last))
                .cloned()
        })
        .or_else(|| best(groups.iter(), |name| similarity(key, name)))
        .or_else(|| best(known.iter(), by_similarity))
}

fn best<'k>(
    names: impl Iterator<Item = &'k String>,
    score: impl Fn(&&'k String) -> f64,
) -> Option<String> {
    names
        .map(|name| (score(&name), name))
        .filter(|(score, _)| *score >= SIMILARITY_MIN)
        .max_by(|(a, _), (b, _)| a.total_cmp(b))
        .map(|(_, name)| name.clone())
}

fn similarity(written: &str, known: &str) -> f64 {
    strsim::jaro_winkler(&written.to_lowercase(), known)
        .max(strsim::normalized_damerau_levenshtein(written, known))
}
