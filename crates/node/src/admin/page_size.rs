//! Limits a page by its number of entries and by their size, because one name can take 384 KiB as
//! JSON.

use std::io;

use serde::Serialize;

/// A page ends with the entry that reaches this size.
const PAGE_BYTES_MAX: usize = 16 << 20;

/// The remaining capacity of a page.
#[derive(Debug)]
pub(super) struct PageSize {
    entries_left: usize,
    bytes_left: usize,
}

impl PageSize {
    pub(super) fn new(limit: usize) -> Self {
        Self {
            entries_left: limit,
            bytes_left: PAGE_BYTES_MAX,
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.entries_left == 0 || self.bytes_left == 0
    }

    /// Counts an entry, or the names that it will contain.
    pub(super) fn add(&mut self, entry: &impl Serialize) {
        self.entries_left = self.entries_left.saturating_sub(1);
        // Counting cannot fail.
        serde_json::to_writer(self, entry).ok();
    }

    /// Takes entries until the page is full, and leaves the others in the iterator.
    pub(super) fn fill<T: Serialize>(mut self, entries: &mut impl Iterator<Item = T>) -> Vec<T> {
        let mut page = Vec::new();
        while !self.is_full()
            && let Some(entry) = entries.next()
        {
            self.add(&entry);
            page.push(entry);
        }
        page
    }
}

impl io::Write for PageSize {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes_left = self.bytes_left.saturating_sub(bytes.len());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_ends_at_either_limit_and_has_at_least_one_entry() {
        let mut numbers = 0..5;
        assert_eq!(PageSize::new(2).fill(&mut numbers), [0, 1]);
        assert_eq!(numbers.next(), Some(2));
        for (bytes, expected) in [(PAGE_BYTES_MAX / 2, 2), (PAGE_BYTES_MAX + 1, 1)] {
            let mut names = std::iter::repeat_n("x".repeat(bytes), 3);
            assert_eq!(PageSize::new(10).fill(&mut names).len(), expected);
        }
    }
}
