//! The measure by which long topic filters are limited.
//!
//! Stored rows and loans repeat a filter. Their numbers are limited, which also bounds the copies of
//! an ordinary filter, but not those of a filter of 64 KiB.

use codec::TopicFilter;

use crate::group::suspended::names_group;

/// The length up to which a filter is part of the ordinary cost of a row or a loan.
pub const ORDINARY_FILTER_BYTES: usize = 256;
/// A member gets no further loan once the [`excess_bytes`] of its loans' groups reach this sum, because
/// the log and the member's session repeat the group for each loan.
pub(crate) const LOAN_FILTER_BYTES_MAX: usize = 128 << 10;

/// Returns the bytes by which a filter exceeds [`ORDINARY_FILTER_BYTES`].
#[must_use]
pub fn excess_bytes(filter: &TopicFilter) -> usize {
    filter.as_str().len().saturating_sub(ORDINARY_FILTER_BYTES)
}

/// Returns how many loans a member with these filters may have if all are from its longest group.
#[must_use]
pub fn loans_max<'a>(filters: impl Iterator<Item = &'a TopicFilter>) -> u16 {
    let long_groups = filters.filter(|filter| excess_bytes(filter) > 0 && names_group(filter));
    match long_groups.map(excess_bytes).max() {
        Some(excess) => u16::try_from(LOAN_FILTER_BYTES_MAX.div_ceil(excess)).unwrap_or(u16::MAX),
        None => u16::MAX,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::suspended::suspend;

    fn filter(prefix: &str, bytes: usize) -> TopicFilter {
        TopicFilter::try_from(format!("{prefix:x<bytes$}").as_str()).unwrap()
    }

    #[test]
    fn the_longest_group_limits_the_loans() {
        let group = |bytes| filter("$share/g/", bytes);
        let unlimited = [group(ORDINARY_FILTER_BYTES), filter("plain/", 60_000)];
        assert_eq!(loans_max(unlimited.iter()), u16::MAX);
        assert_eq!(loans_max([group(1_280)].iter()), 128);
        assert_eq!(loans_max([group(1_280), group(60_000)].iter()), 3);
        assert_eq!(loans_max(suspend(&group(60_000)).iter()), 3);
    }
}
