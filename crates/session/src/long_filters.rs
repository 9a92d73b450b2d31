//! The measure by which long topic filters are limited.
//!
//! Stored rows and loans repeat a filter. Their numbers are limited, which also bounds the copies of
//! an ordinary filter, but not those of a filter of 64 KiB.

use codec::TopicFilter;

/// The length up to which a filter is part of the ordinary cost of a row or a loan.
pub const ORDINARY_FILTER_BYTES: usize = 256;

/// Returns the bytes by which a filter exceeds [`ORDINARY_FILTER_BYTES`].
#[must_use]
pub fn excess_bytes(filter: &TopicFilter) -> usize {
    filter.as_str().len().saturating_sub(ORDINARY_FILTER_BYTES)
}
