//! Finds the filters of a list that may cover or overlap another filter, without reading the list.
//!
//! The list is divided into blocks of 64 filters. For each depth, the index has a bitmap of the
//! filters with each literal level, with a wildcard, and so on; empty blocks are not stored. A search
//! intersects the bitmaps for the levels of the wanted filter, starting with the shortest. It usually
//! reads one block per level. At worst it reads every block per level, also if the wanted filter has
//! wildcards, for which a trie would be traversed completely.
//!
//! Invariant: a search never omits a filter for which [`crate::covers`] or [`crate::overlap`] holds.
//! It may return others, so the caller must compare each candidate.

use crate::strategy::hash;

const BLOCK_FILTERS: usize = u64::BITS as usize;
/// A list up to this length has no bitmaps, and all of its filters are candidates.
const UNINDEXED_MAX: usize = 16;
/// Deeper levels are not indexed. This covers 64 levels and the end of the filter.
const DEPTHS_MAX: usize = 65;

/// How a filter of the list relates to the wanted one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// It matches every topic of the wanted filter, as in [`crate::covers`].
    Covers,
    /// It matches some topic of the wanted filter, as in [`crate::overlap`].
    Overlaps,
}

/// An index of a list of topic filters, which the caller keeps.
#[derive(Debug)]
pub struct FilterIndex {
    /// Sorted by key, and then by block.
    words: Box<[Word]>,
    filters: usize,
    /// The number of indexed depths.
    depths: usize,
}

/// The part of a bitmap for one block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Word {
    key: u64,
    block: usize,
    bits: u64,
}

/// What a filter has at one depth, apart from a literal level. After `#`, a filter has every shape.
#[derive(Clone, Copy, Debug)]
enum Shape {
    /// `#`, at this depth or before.
    Open,
    /// `+`.
    Wildcard,
    /// Any level that `+` can match [MQTT-4.7.2-1].
    Level,
    /// The end of the filter.
    End,
}

const SHAPES: [Shape; 4] = [Shape::Open, Shape::Wildcard, Shape::Level, Shape::End];

/// A union of bitmaps, without the blocks that a search has passed.
type Column<'a> = Vec<&'a [Word]>;

/// The positions of the filters that a search finds, in ascending order.
#[derive(Debug)]
pub struct Candidates<'a> {
    columns: Vec<Column<'a>>,
    /// The length of the list.
    filters: usize,
    block: usize,
    /// The candidates in `block` that have not been returned.
    bits: u64,
    next_block: usize,
}

impl Iterator for Candidates<'_> {
    type Item = usize;

    #[inline]
    fn next(&mut self) -> Option<usize> {
        if self.bits == 0 {
            self.read_next_block()?;
        }
        let position = self.block * BLOCK_FILTERS + self.bits.trailing_zeros() as usize;
        self.bits &= self.bits - 1;
        (position < self.filters).then_some(position)
    }
}

impl Candidates<'_> {
    /// Passes over the candidates before `position`, without reading their blocks.
    #[inline]
    pub fn skip_to(&mut self, position: usize) {
        let block = position / BLOCK_FILTERS;
        if block >= self.next_block {
            (self.bits, self.next_block) = (0, block);
            self.read_next_block();
        }
        if block == self.block {
            self.bits &= u64::MAX << (position % BLOCK_FILTERS);
        }
    }

    fn read_next_block(&mut self) -> Option<()> {
        (self.block, self.bits) = intersect(&mut self.columns, self.next_block)?;
        self.next_block = self.block + 1;
        Some(())
    }
}

impl FilterIndex {
    /// Indexes a list. O(levels of all filters · log filters).
    #[must_use]
    pub fn new(filters: &[&str]) -> Self {
        let (mut words, mut depths) = (Vec::new(), 0);
        if filters.len() > UNINDEXED_MAX {
            let levels = filters.iter().map(|filter| filter.split('/').count());
            depths = DEPTHS_MAX.min(levels.max().unwrap_or(0) + 1);
            for (block, filters) in filters.chunks(BLOCK_FILTERS).enumerate() {
                words.extend(words_of(block, filters, depths));
            }
            words.sort_unstable();
        }
        Self {
            words: words.into(),
            filters: filters.len(),
            depths,
        }
    }

    /// Returns the positions of the filters that may have `relation` to `wanted`, in ascending order.
    #[must_use]
    pub fn candidates(&self, wanted: &str, relation: Relation) -> Candidates<'_> {
        self.candidates_spelled(wanted, relation, |level| [level])
    }

    /// Like [`Self::candidates`], for filters whose literal levels may stand for other text.
    /// `spellings` returns the levels that stand for a literal level of `wanted`.
    pub fn candidates_spelled<'a, Spellings: IntoIterator<Item = &'a str>>(
        &self,
        wanted: &'a str,
        relation: Relation,
        spellings: impl Fn(&'a str) -> Spellings,
    ) -> Candidates<'_> {
        Candidates {
            columns: self.columns(wanted, relation, spellings),
            filters: self.filters,
            block: 0,
            bits: 0,
            next_block: 0,
        }
    }

    /// Returns one column for each depth that restricts the search, the shortest first.
    fn columns<'a, Spellings: IntoIterator<Item = &'a str>>(
        &self,
        wanted: &'a str,
        relation: Relation,
        spellings: impl Fn(&'a str) -> Spellings,
    ) -> Vec<Column<'_>> {
        let mut columns = Vec::new();
        let mut levels = wanted.split('/');
        for depth in 0..self.depths {
            let of = |shape| self.bitmap(shape_key(depth, shape));
            let level = levels.next();
            let column: Column<'_> = match (level, relation) {
                (None, _) => vec![of(Shape::End)],
                (Some("#"), Relation::Covers) => vec![of(Shape::Open)],
                (Some("#"), Relation::Overlaps) if depth > 0 => break,
                (Some("#" | "+"), Relation::Overlaps) => vec![of(Shape::Level)],
                (Some("+"), Relation::Covers) => vec![of(Shape::Wildcard)],
                (Some(text), _) => {
                    let literals = spellings(text).into_iter();
                    let literals = literals.map(|it| self.bitmap(literal_key(depth, it)));
                    let wildcards = (!is_hidden(depth, text)).then(|| of(Shape::Wildcard));
                    literals.chain(wildcards).collect()
                }
            };
            columns.push(column);
            if matches!(level, None | Some("#")) {
                break;
            }
        }
        columns.sort_by_key(|column| column.iter().map(|words| words.len()).sum::<usize>());
        columns
    }

    fn bitmap(&self, key: u64) -> &[Word] {
        let start = self.words.partition_point(|word| word.key < key);
        let end = self.words.partition_point(|word| word.key <= key);
        self.words.get(start..end).unwrap_or_default()
    }
}

/// Returns the first block from `block` on with filters that are in all columns, and those filters.
fn intersect(columns: &mut [Column<'_>], mut block: usize) -> Option<(usize, u64)> {
    'blocks: loop {
        let mut bits = u64::MAX;
        for column in &mut *columns {
            let (found, found_bits) = seek(column, block)?;
            bits &= found_bits;
            if found > block || bits == 0 {
                block = found.max(block + 1);
                continue 'blocks;
            }
        }
        return Some((block, bits));
    }
}

/// Advances a column to its first block from `block` on, and returns that block and its filters.
fn seek(column: &mut Column<'_>, block: usize) -> Option<(usize, u64)> {
    for words in &mut *column {
        // A search that reads every block advances by one word, which needs no binary search.
        let passed = match words {
            [first, ..] if first.block >= block => 0,
            [_, second, ..] if second.block >= block => 1,
            _ => words.partition_point(|word| word.block < block),
        };
        *words = words.get(passed..).unwrap_or_default();
    }
    let firsts = column.iter().filter_map(|words| words.first());
    let found = firsts.clone().map(|word| word.block).min()?;
    let in_block = firsts.filter(|word| word.block == found);
    Some((found, in_block.fold(0, |bits, word| bits | word.bits)))
}

/// Returns the words of one block, one for each key.
fn words_of(block: usize, filters: &[&str], depths: usize) -> Vec<Word> {
    let mut words = Vec::new();
    let mut shapes = vec![[0_u64; SHAPES.len()]; depths];
    for (offset, filter) in filters.iter().enumerate() {
        let (bits, mut levels, mut is_open) = (1 << offset, filter.split('/'), false);
        for (depth, [open, wildcard, any_level, end]) in shapes.iter_mut().enumerate() {
            let level = levels.next();
            is_open |= level == Some("#");
            if is_open {
                for shape in [open, wildcard, any_level, end] {
                    *shape |= bits;
                }
                continue;
            }
            let Some(level) = level else {
                *end |= bits;
                break;
            };
            if !is_hidden(depth, level) {
                *any_level |= bits;
            }
            if level == "+" {
                *wildcard |= bits;
            } else {
                let key = literal_key(depth, level);
                words.push(Word { key, block, bits });
            }
        }
    }
    for (depth, of_depth) in shapes.into_iter().enumerate() {
        for (shape, bits) in SHAPES.into_iter().zip(of_depth) {
            let key = shape_key(depth, shape);
            words.extend((bits != 0).then_some(Word { key, block, bits }));
        }
    }
    words.sort_unstable();
    words.dedup_by(|word, kept| {
        let is_same = word.key == kept.key;
        if is_same {
            kept.bits |= word.bits;
        }
        is_same
    });
    words
}

/// Returns whether no wildcard matches this level [MQTT-4.7.2-1].
fn is_hidden(depth: usize, level: &str) -> bool {
    depth == 0 && level.starts_with('$')
}

/// Keys that collide share a bitmap, which only adds candidates.
fn literal_key(depth: usize, level: &str) -> u64 {
    hash(level.as_bytes()).wrapping_add(depth as u64)
}

fn shape_key(depth: usize, shape: Shape) -> u64 {
    (depth * SHAPES.len() + shape as usize) as u64
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::{covers, overlap};

    fn candidates(filters: &[String], wanted: &str, relation: Relation) -> Vec<usize> {
        let filters: Vec<&str> = filters.iter().map(String::as_str).collect();
        let index = FilterIndex::new(&filters);
        index.candidates(wanted, relation).collect()
    }

    fn filter() -> impl Strategy<Value = String> {
        let level = prop::sample::select(vec!["a", "b", "c", "+", "$s"]);
        (vec(level, 0..5), any::<bool>()).prop_map(|(mut levels, is_open)| {
            if is_open || levels.is_empty() {
                levels.push("#");
            }
            levels.join("/")
        })
    }

    proptest! {
        /// The cost of a check depends on the absence of other candidates.
        #[test]
        fn the_candidates_are_exactly_the_related_filters(
            filters in vec(filter(), UNINDEXED_MAX + 1..300),
            wanted in filter(),
        ) {
            let related = |holds: fn(&str, &str) -> bool| {
                Vec::from_iter((0..filters.len()).filter(|at| holds(&filters[*at], &wanted)))
            };
            prop_assert_eq!(candidates(&filters, &wanted, Relation::Covers), related(covers));
            prop_assert_eq!(candidates(&filters, &wanted, Relation::Overlaps), related(overlap));
        }

        #[test]
        fn a_search_can_skip_to_any_position(
            filters in vec(filter(), 0..300),
            wanted in filter(),
            taken in 0..4_usize,
            position in 0..330_usize,
        ) {
            let mut expected = candidates(&filters, &wanted, Relation::Overlaps);
            expected.drain(..taken.min(expected.len()));
            expected.retain(|found| *found >= position);
            let index = FilterIndex::new(&Vec::from_iter(filters.iter().map(String::as_str)));
            let mut search = index.candidates(&wanted, Relation::Overlaps);
            search.by_ref().take(taken).for_each(drop);
            search.skip_to(position);
            prop_assert_eq!(Vec::from_iter(search), expected);
        }
    }

    #[test]
    fn every_filter_of_a_short_list_is_a_candidate() {
        for count in [0, UNINDEXED_MAX] {
            let filters = vec!["a".to_owned(); count];
            assert_eq!(
                candidates(&filters, "b", Relation::Covers),
                Vec::from_iter(0..count)
            );
        }
    }

    #[test]
    fn levels_beyond_the_indexed_depth_exclude_no_filter() {
        for (depth, expected) in [(DEPTHS_MAX - 1, 1), (DEPTHS_MAX, 20)] {
            let filters = Vec::from_iter((0..20).map(|n| format!("{}{n}", "a/".repeat(depth))));
            let found = candidates(&filters, &filters[7], Relation::Covers);
            assert!(found.contains(&7) && found.len() == expected, "{found:?}");
        }
    }

    #[test]
    fn a_level_is_found_only_under_its_spellings() {
        let filters = Vec::from_iter((0..200).map(|n| format!("a/{n}")));
        let index = FilterIndex::new(&Vec::from_iter(filters.iter().map(String::as_str)));
        let spellings = |level| match level {
            "5" => vec!["150", "7", "70"],
            other => vec![other],
        };
        let found = index.candidates_spelled("a/5", Relation::Covers, spellings);
        assert_eq!(Vec::from_iter(found), [7, 70, 150]);
    }

    #[test]
    fn a_search_skips_to_the_block_of_its_filter() {
        let filters = Vec::from_iter((0..25_000).map(|n| format!("site/{n}/status")));
        assert_eq!(
            candidates(&filters, "+/24000/#", Relation::Overlaps),
            [24_000]
        );
        assert_eq!(
            candidates(&filters, "+/+/other", Relation::Overlaps),
            [0; 0]
        );
    }
}
