//! Suggests a known key for a misspelled one.

use std::collections::BTreeSet;

/// The minimum similarity for a suggestion, from 0 (unrelated) to 1 (identical).
const SIMILARITY_MIN: f64 = 0.75;

/// Returns the known name most similar to `key`. In order of preference, that is a similar key in
/// the same section, the same key in another section, a similar section at the same level, or any
/// similar key.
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
    // Full names would be similar merely because they share the name of the enclosing section.
    let sibling_sections = groups
        .iter()
        .filter(|name| name.rsplit_once('.').map_or("", |(head, _)| head) == section);
    let tail = |name: &'_ str| name.rsplit('.').next().unwrap_or(name).to_owned();
    let by_similarity = |name: &&String| similarity(last, &tail(name));
    // Among all keys, a common prefix is a coincidence: accept only a small edit distance.
    let by_distance = |name: &&String| strsim::normalized_damerau_levenshtein(last, &tail(name));
    best(same_section, by_similarity)
        .or_else(|| {
            known
                .iter()
                .find(|name| name.rsplit_once('.').is_some_and(|(_, tail)| tail == last))
                .cloned()
        })
        .or_else(|| best(sibling_sections, by_similarity))
        .or_else(|| best(known.iter(), by_distance))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_section_is_suggested_only_for_a_key_at_the_same_level() {
        let known = ["log.level", "cluster.tls.cert", "admin.bind"]
            .map(str::to_owned)
            .into();
        let groups = ["log", "cluster", "cluster.tls"].map(str::to_owned).into();
        let suggestion = |key| nearest(key, &known, &groups);
        assert_eq!(suggestion("log.bad"), None);
        assert_eq!(suggestion("cluster.bad"), None);
        assert_eq!(suggestion("logs").as_deref(), Some("log"));
        assert_eq!(suggestion("cluster.tlss").as_deref(), Some("cluster.tls"));
    }
}
