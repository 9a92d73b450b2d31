//! PURE. Named settings that operators change at run time. Nodes use the settings of shard 0. Each
//! shard also reads one setting of its own: the strategies of shared subscriptions.

use std::sync::Arc;

use bytes::Bytes;
use codec::Utf8;
use router::Strategies;

use super::Machine;
use crate::model::command::{Command, Effect, Refusal, Response, SettingChange};
use crate::model::settings::{Setting, Settings};
use crate::model::state::{StateKey, StateRecord};

/// Name of the setting that holds the strategies of shared subscriptions.
const STRATEGIES: &str = "shared_strategy";

impl Machine {
    /// Returns all current settings.
    #[must_use]
    pub fn settings(&self) -> &Arc<Settings> {
        &self.settings
    }

    /// Returns the command that sets this shard's strategies to `wanted`; `None` if they already
    /// match.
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

    /// Applies all of the changes, or none of them.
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
        let mut changed = Vec::with_capacity(changes.len());
        for SettingChange { name, value, .. } in changes {
            if name.as_str() == STRATEGIES {
                self.strategies = strategies_in(value.as_deref().unwrap_or_default());
            }
            // Copied, so that the setting does not keep the command's bytes alive.
            let setting = value.map(|value| Setting {
                version: index,
                value: Bytes::copy_from_slice(&value),
            });
            changed.push((name.detached(), setting));
            self.changes.insert(StateKey::Setting(name));
        }
        Arc::make_mut(&mut self.settings).change(changed);
        effects.push(Effect::Settings(Arc::clone(&self.settings)));
        Response::Done
    }

    /// Returns the `Settings` effect; `None` if there are no settings.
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
        Arc::make_mut(&mut self.settings).change([(name, Some(setting))]);
    }
}

/// Parses the strategies. An invalid value means round robin on every replica.
fn strategies_in(value: &[u8]) -> Strategies {
    let text = str::from_utf8(value).ok();
    text.and_then(Strategies::parse).unwrap_or_default()
}
