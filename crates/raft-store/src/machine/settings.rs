//! PURE. What operators set while the cluster runs, as names with values. Those of shard 0 mean
//! something to the nodes. Each shard reads one itself: the strategies of shared subscriptions.

use std::sync::Arc;

use bytes::Bytes;
use codec::Utf8;
use router::Strategies;

use super::Machine;
use crate::model::command::{Command, Effect, Refusal, Response, SettingChange};
use crate::model::settings::{Setting, Settings};
use crate::model::state::{StateKey, StateRecord};

/// Name of the setting that says how shared subscriptions are served.
const STRATEGIES: &str = "shared_strategy";

impl Machine {
    /// What operators have set.
    #[must_use]
    pub fn settings(&self) -> &Arc<Settings> {
        &self.settings
    }

    /// The command that makes this shard serve shared subscriptions as `wanted`; `None`: it does.
    #[must_use]
    pub fn change_strategies(&self, wanted: &Strategies) -> Option<Command> {
        if self.strategies == *wanted {
            return None;
        }
        let name = Utf8::try_from(STRATEGIES).ok()?;
        Some(Command::SetSettings(vec![SettingChange {
            replaces: self.settings.get(&name).map_or(0, |known| known.version),
            name,
            value: Some(Bytes::from(wanted.to_string())),
        }]))
    }

    /// Sets and removes all of these, or nothing.
    pub(super) fn set_settings(
        &mut self,
        index: u64,
        changes: Vec<SettingChange>,
        effects: &mut Vec<Effect>,
    ) -> Response {
        let version = |name: &Utf8| self.settings.get(name).map_or(0, |setting| setting.version);
        if changes
            .iter()
            .any(|change| version(&change.name) != change.replaces)
        {
            return Response::Refused(Refusal::OtherSettings);
        }
        // Copies the table unless nobody looks at it any more: a bulk change is one command.
        let settings = Arc::make_mut(&mut self.settings);
        for SettingChange { name, value, .. } in changes {
            if name.as_str() == STRATEGIES {
                self.strategies = strategies_in(value.as_deref().unwrap_or_default());
            }
            match value {
                Some(value) => {
                    // The command's bytes are not to stay for it.
                    let (version, value) = (index, Bytes::copy_from_slice(&value));
                    settings.insert(name.clone(), Setting { version, value });
                }
                None => {
                    settings.remove(&name);
                }
            }
            self.changes.insert(StateKey::Setting(name));
        }
        effects.push(Effect::Settings(Arc::clone(&self.settings)));
        Response::Done
    }

    /// `None` as long as there are no settings.
    pub(super) fn settings_effect(&self) -> Option<Effect> {
        let has_some = !self.settings.is_empty();
        has_some.then(|| Effect::Settings(Arc::clone(&self.settings)))
    }

    pub(super) fn setting_record(&self, name: &Utf8) -> Option<StateRecord> {
        self.settings.get(name).cloned().map(StateRecord::Setting)
    }

    pub(super) fn restore_setting(&mut self, name: Utf8, setting: Setting) {
        if name.as_str() == STRATEGIES {
            self.strategies = strategies_in(&setting.value);
        }
        Arc::make_mut(&mut self.settings).insert(name, setting);
    }
}

/// A value that makes no sense means turns, on every replica alike.
fn strategies_in(value: &[u8]) -> Strategies {
    let text = str::from_utf8(value).ok();
    text.and_then(Strategies::parse).unwrap_or_default()
}
