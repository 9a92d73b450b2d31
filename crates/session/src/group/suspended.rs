//! The filters that stand for suspended shared subscriptions.
//!
//! A member that is denied must leave its group, or the group would lose the member's share of the
//! messages. The session keeps the subscription under a filter that matches nothing, because
//! clients cannot publish under `$SYS/`.

use codec::TopicFilter;

const PREFIX: &str = "$SYS/suspended/";

/// Returns the filter that stands for `shared`, unless it would be too long.
#[must_use]
pub fn suspend(shared: &TopicFilter) -> Option<TopicFilter> {
    TopicFilter::try_from(format!("{PREFIX}{}", shared.as_str()).as_str()).ok()
}

/// Returns the shared subscription that `filter` stands for, if any.
#[must_use]
pub fn original(filter: &TopicFilter) -> Option<TopicFilter> {
    let shared = TopicFilter::try_from(filter.as_str().strip_prefix(PREFIX)?).ok()?;
    shared.is_shared().then_some(shared)
}

/// Returns whether a filter is a shared subscription, suspended or not.
#[must_use]
pub fn names_group(filter: &TopicFilter) -> bool {
    filter.is_shared() || original(filter).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suspended_filter_is_not_shared_and_names_its_original() {
        let filter = |text| TopicFilter::try_from(text).unwrap();
        let suspended = suspend(&filter("$share/g/a/#")).unwrap();
        assert!(!suspended.is_shared());
        assert_eq!(original(&suspended), Some(filter("$share/g/a/#")));
        assert_eq!(original(&filter("$SYS/suspended/#")), None);
    }
}
