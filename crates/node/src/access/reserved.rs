//! The client IDs that the broker uses itself, and that no client may use.

/// The publisher of the messages that the admin API sends. It may be followed by `/` and a suffix.
pub(crate) const ADMIN: &str = "$admin";
/// The publisher of the `$SYS` topics.
pub(crate) const SYS: &str = "$SYS";
/// The first level of the client IDs of bridges.
pub(crate) const BRIDGE: &str = "$bridge";

/// Returns whether a client ID is reserved.
pub(crate) fn is_reserved(client_id: &str) -> bool {
    let first = client_id.split('/').next().unwrap_or_default();
    [ADMIN, SYS, BRIDGE].contains(&first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_level_is_reserved() {
        for reserved in ["$bridge/hq/out", "$admin", "$admin/00ff", "$SYS"] {
            assert!(is_reserved(reserved), "{reserved}");
        }
        for free in ["", "$bridged", "a/$bridge", "$other/x"] {
            assert!(!is_reserved(free), "{free}");
        }
    }
}
