//! PURE. Replicated settings: named values that operators change at run time.

use std::collections::BTreeMap;

use bytes::Bytes;
use codec::Utf8;

/// A value that an operator has set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// The entry that set it; grows from value to value.
    pub version: u64,
    /// What it was set to.
    pub value: Bytes,
}

/// All settings by name.
pub type Settings = BTreeMap<Utf8, Setting>;
