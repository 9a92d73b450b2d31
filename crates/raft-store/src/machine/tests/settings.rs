//! Settings that operators change at run time.

use std::sync::Arc;

use codec::Utf8;

use super::*;
use crate::model::command::{Refusal, SettingChange};

impl Tested {
    /// Sets `name` if its version is `replaces`, and returns whether that succeeded. The node must
    /// be notified.
    fn set(&mut self, name: &str, replaces: u64, value: Option<&'static str>) -> bool {
        let change = |name: &str, replaces| SettingChange {
            name: Utf8::try_from(name).unwrap(),
            replaces,
            value: value.map(|value| Bytes::from_static(value.as_bytes())),
        };
        // If one change has a stale version, the other is not applied either.
        let other = self.version("other");
        let changes = vec![change("other", other), change(name, replaces)];
        let before = self.machine.settings().clone();
        let (answer, effects) = self.apply(&Command::SetSettings(changes));
        if answer == Response::Refused(Refusal::OtherSettings) {
            assert_eq!((self.machine.settings(), effects), (&before, Vec::new()));
            return false;
        }
        let told = Effect::Settings(Arc::clone(self.machine.settings()));
        assert_eq!((answer, effects), (Response::Done, vec![told]));
        true
    }

    fn version(&self, name: &str) -> u64 {
        let name = Utf8::try_from(name).unwrap();
        let setting = self.machine.settings().get(&name);
        setting.map_or(0, |setting| setting.version)
    }
}

#[test]
fn a_setting_is_replaced_by_who_knows_it_and_stays() {
    let mut shard = Tested::new();
    assert!(!shard.set("a", 7, Some("x")));
    assert!(shard.set("a", 0, Some("x")));
    assert!(!shard.set("a", 0, Some("y")));
    let first = shard.version("a");
    assert!(shard.set("a", first, Some("y")));
    assert!(shard.version("a") > first && !shard.set("a", first, None));

    let mut loaded = shard.reload();
    assert_eq!(loaded.settings(), shard.machine.settings());
    let told = loaded.catch_up(Machine::new(SHARD).outline());
    assert!(told.contains(&Effect::Settings(Arc::clone(loaded.settings()))));
    shard.machine = loaded;
    assert!(shard.set("a", shard.version("a"), None));
    assert_eq!(*shard.reload().settings(), Arc::default());
    // A node that had the setting learns of its removal, even if it was offline.
    let mut empty = Machine::new(SHARD);
    assert!(shard.set("a", 0, Some("z")));
    let told = empty.catch_up(shard.machine.outline());
    assert!(told.contains(&Effect::Settings(Arc::default())));
}
