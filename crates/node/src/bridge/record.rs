//! What the cluster stores about a bridge: its unique identity, and the state of its remote sessions.

use bytes::Bytes;
use codec::{ProtocolVersion, Utf8};
use raft_store::Settings;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::error::BridgeError;
use super::local_session::has_connected;
use super::marks::Marks;
use crate::broker::Broker;
use crate::cluster::Cluster;
use crate::cluster::settings::Wanted;
use crate::config::{BridgeConfig, Direction, RemoteClientId};

/// The setting `bridge/NAME`. The default describes a bridge that has none yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    /// Random, to distinguish this bridge from one with the same name in another cluster.
    token: Option<String>,
    /// Whether the token is part of the default client ID. It is not if the bridge had connected
    /// before, because it would lose its remote sessions.
    has_unique_id: bool,
    /// The filters that may be subscribed at the remote broker, oldest first.
    pub(super) filters: Vec<String>,
    pub(super) qos_2: Qos2Use,
}

/// Whether the outgoing direction has used QoS 2 in its remote session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Qos2Use {
    /// The bridge may have sent at QoS 2, and the remote broker may not support that.
    #[default]
    Possible,
    /// The remote broker has accepted a QoS 2 message.
    Confirmed,
    /// The bridge sends below QoS 2, and has nothing to release.
    Off,
}

impl Record {
    pub(super) fn read(cluster: &Cluster, bridge: &BridgeConfig) -> Self {
        Self::find(&cluster.settings(), bridge)
    }

    /// Returns the record, after creating it if necessary.
    pub(super) async fn ensure(
        broker: &Broker,
        bridge: &BridgeConfig,
    ) -> Result<Self, BridgeError> {
        if Self::read(&broker.cluster, bridge).token.is_none() {
            let token = format!("{:08x}", rand::random::<u32>());
            Self::change(&broker.cluster, bridge, |record| {
                if record.token.is_none() {
                    record.token = Some(token.clone());
                    record.has_unique_id = !has_connected(broker, bridge);
                }
            })
            .await?;
        }
        Ok(Self::read(&broker.cluster, bridge))
    }

    /// Stores the filters that may be subscribed at the remote broker.
    pub(super) async fn set_filters(
        broker: &Broker,
        bridge: &BridgeConfig,
        filters: Vec<String>,
    ) -> Result<(), BridgeError> {
        let record = Self::read(&broker.cluster, bridge);
        if record.filters == filters {
            return Ok(());
        }
        Self::change(&broker.cluster, bridge, |record| {
            record.filters.clone_from(&filters)
        })
        .await
    }

    /// Stores whether the outgoing direction has used QoS 2.
    pub(super) async fn set_qos_2(
        broker: &Broker,
        bridge: &BridgeConfig,
        qos_2: Qos2Use,
    ) -> Result<(), BridgeError> {
        if Self::read(&broker.cluster, bridge).qos_2 == qos_2 {
            return Ok(());
        }
        Self::change(&broker.cluster, bridge, |record| record.qos_2 = qos_2).await
    }

    /// Returns whether both directions use one connection to the remote broker. Before MQTT 5.0,
    /// only that lets the remote broker withhold the bridge's own messages.
    pub(super) fn shares_connection(&self, bridge: &BridgeConfig) -> bool {
        match bridge.client_id {
            RemoteClientId::Exact(_) => true,
            RemoteClientId::Prefix(_) => false,
            RemoteClientId::Default => self.has_unique_id && bridge.version != ProtocolVersion::V5,
        }
    }

    pub(super) fn remote_client_id(&self, bridge: &BridgeConfig, direction: Direction) -> String {
        let token = self.token.as_ref().filter(|_| self.has_unique_id);
        let base = match (&bridge.client_id, token) {
            (RemoteClientId::Exact(id) | RemoteClientId::Prefix(id), _) => id.clone(),
            (RemoteClientId::Default, Some(token)) => format!("holdfast-{}-{token}", bridge.name),
            (RemoteClientId::Default, None) => format!("holdfast-{}", bridge.name),
        };
        if self.shares_connection(bridge) {
            return base;
        }
        format!("{base}-{}", direction.name())
    }

    /// Returns the marks that identify the messages of this bridge. They are the same on all nodes.
    pub(super) fn marks(&self, bridge: &BridgeConfig) -> Marks {
        let mark = |suffix: &str| {
            Utf8::try_from(format!("{}-{suffix}", bridge.name).as_str()).unwrap_or_default()
        };
        let [first, second, ..] = <[u8; 32]>::from(Sha256::digest(bridge.url.expose()));
        let without_token = mark(&format!("{first:02x}{second:02x}"));
        Marks {
            current: self
                .token
                .as_deref()
                .map_or_else(|| without_token.clone(), mark),
            former: (!self.has_unique_id).then_some(without_token),
        }
    }

    fn find(settings: &Settings, bridge: &BridgeConfig) -> Self {
        let stored = settings.get(&setting(bridge));
        let record = stored.and_then(|stored| serde_json::from_slice(&stored.value).ok());
        record.unwrap_or_default()
    }

    async fn change(
        cluster: &Cluster,
        bridge: &BridgeConfig,
        change: impl Fn(&mut Self),
    ) -> Result<(), BridgeError> {
        let wanted = |settings: &Settings| {
            let mut record = Self::find(settings, bridge);
            change(&mut record);
            let value = serde_json::to_vec(&record).ok().map(Bytes::from);
            Ok(Wanted::from([(setting(bridge), value)]))
        };
        Ok(cluster.change_settings(wanted).await?)
    }
}

fn setting(bridge: &BridgeConfig) -> Utf8 {
    Utf8::try_from(format!("bridge/{}", bridge.name).as_str()).unwrap_or_default()
}
