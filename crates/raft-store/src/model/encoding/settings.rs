//! Encoding of the settings that operators change at run time.

use bytes::Bytes;
use codec::Utf8;

use super::field::text_error;
use super::{EncodingError, proto};
use crate::model::command::{Command, SettingChange};
use crate::model::settings::Setting;
use crate::model::state::StateRecord;

pub(super) fn set_settings_to_proto(changes: &[SettingChange]) -> proto::SetSettings {
    let changes = changes.iter().map(|change| proto::SettingChange {
        name: change.name.as_str().to_owned(),
        replaces: change.replaces,
        value: change.value.clone(),
    });
    proto::SetSettings {
        changes: changes.collect(),
    }
}

pub(super) fn set_settings_from_proto(set: proto::SetSettings) -> Result<Command, EncodingError> {
    let changes = set.changes.into_iter().map(|change| {
        Ok(SettingChange {
            name: Utf8::try_from(Bytes::from(change.name))
                .map_err(text_error("SettingChange.name"))?,
            replaces: change.replaces,
            value: change.value,
        })
    });
    changes.collect::<Result<_, _>>().map(Command::SetSettings)
}

pub(super) fn setting_to_proto(setting: &Setting) -> proto::SettingRecord {
    proto::SettingRecord {
        version: setting.version,
        value: setting.value.clone(),
    }
}

pub(super) fn setting_from_proto(row: proto::SettingRecord) -> StateRecord {
    StateRecord::Setting(Setting {
        version: row.version,
        value: row.value,
    })
}
