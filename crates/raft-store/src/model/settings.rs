//! PURE. Replicated settings: named values that operators change at run time.

use std::collections::BTreeMap;

use bytes::Bytes;
use codec::Utf8;

/// A value that an operator has set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// Index of the entry that set the value; increases with each change.
    pub version: u64,
    /// The value of the setting.
    pub value: Bytes,
}

/// All settings by name.
pub type Settings = BTreeMap<Utf8, Setting>;
