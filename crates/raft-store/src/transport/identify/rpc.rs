//! `Identify` on the wire: its server, its client, and the conversion of its messages.

use std::error::Error;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use super::{Confirmed, IdentifyError, Introduction};
use crate::model::feature::SERVING_VERSION_MIN;
use crate::model::ids::{NodeId, ReplicaId, ShardId};
use crate::proto::holdfast::membership::v1::membership_client::MembershipClient;
use crate::proto::holdfast::membership::v1::membership_server::{Membership, MembershipServer};
use crate::proto::holdfast::membership::v1::{
    Confirmed as WireConfirmed, IdentifyReply, IdentifyRequest,
};
use crate::storage::history::HistoryReport;
use crate::transport::dialer::Dialer;
use crate::transport::dialer::socket::{self, HostPort};
use crate::transport::identity::Identity;
use crate::transport::local_history::LocalHistory;
use crate::transport::security::refuse_peer;

/// How long a node may take to identify itself.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Identifies this node to any peer that requests it, regardless of the peer's history.
pub struct IdentifyService<F> {
    dialer: Dialer,
    history: Arc<LocalHistory>,
    introduction: F,
}

impl<F: Fn(NodeId) -> Introduction + Send + Sync + 'static> IdentifyService<F> {
    /// Returns the tonic service to mount on the cluster port. `introduction` is called with the
    /// calling node, and must not block.
    #[must_use]
    pub fn server(
        dialer: &Dialer,
        history: &Arc<LocalHistory>,
        introduction: F,
    ) -> MembershipServer<Self> {
        MembershipServer::new(Self {
            dialer: dialer.clone(),
            history: Arc::clone(history),
            introduction,
        })
    }
}

#[tonic::async_trait]
impl<F: Fn(NodeId) -> Introduction + Send + Sync + 'static> Membership for IdentifyService<F> {
    async fn identify(
        &self,
        request: Request<IdentifyRequest>,
    ) -> Result<Response<IdentifyReply>, Status> {
        let source = request.remote_addr();
        let IdentifyRequest {
            cluster,
            node,
            committed,
        } = request.into_inner();
        let caller = NodeId(id(node));
        let mut own = (self.introduction)(caller);
        if cluster != own.cluster {
            let detail = format!("the peer expects cluster {cluster:?}");
            refuse_peer(&format!("node {node}"), "cluster", &detail);
            return Err(Status::failed_precondition(format!(
                "this is node {} of cluster {:?}",
                own.node, own.cluster
            )));
        }
        if let Some(source) = source {
            self.dialer.hint(caller, source.ip());
        }
        let history = Arc::clone(&self.history);
        let reply = spawn_blocking(move || {
            own.history = history.report(own.history, &committed);
            IdentifyReply::from(own)
        });
        let reply = reply
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(reply))
    }
}

/// A client that identifies the node at an address. Clones share one connection, which is opened on
/// first use.
#[derive(Clone, Debug)]
pub struct IdentifyClient {
    identity: Arc<Identity>,
    channel: Channel,
    /// The remote address of the connection.
    reached: Arc<Mutex<Option<SocketAddr>>>,
}

impl IdentifyClient {
    /// Prepares a call to the node at `address`, given as `host:port`.
    #[must_use]
    pub fn new(dialer: &Dialer, address: &str) -> Self {
        Self::at(dialer, address, None)
    }

    /// Prepares a call that connects to `at`, if given, instead of resolving the host.
    pub(crate) fn at(dialer: &Dialer, address: &str, at: Option<SocketAddr>) -> Self {
        let reached = Arc::<Mutex<_>>::default();
        let shared = (
            dialer.security().clone(),
            address.to_owned(),
            Arc::clone(&reached),
        );
        let channel = socket::channel(move || {
            let (security, address, reached) = shared.clone();
            async move {
                let (io, at) = socket::dial(&security, &HostPort::parse(&address)?, at).await?;
                *reached.lock() = Some(at);
                Ok(io)
            }
        });
        Self {
            identity: Arc::clone(dialer.identity()),
            channel,
            reached,
        }
    }

    /// Returns the remote address of the last connection.
    pub(crate) fn reached(&self) -> Option<SocketAddr> {
        *self.reached.lock()
    }

    /// Sends one `Identify` request, with a timeout of one second.
    ///
    /// # Errors
    /// [`IdentifyError`].
    pub async fn ask(&self, history: &LocalHistory) -> Result<Introduction, IdentifyError> {
        let own = &self.identity;
        let request = IdentifyRequest {
            cluster: own.cluster().to_owned(),
            node: own.node().0.into(),
            committed: history.committed_indexes(),
        };
        let mut client = MembershipClient::new(self.channel.clone());
        match timeout(RESPONSE_TIMEOUT, client.identify(request)).await {
            Ok(Ok(reply)) => reply.into_inner().try_into(),
            // The first release does not implement the call.
            Ok(Err(status)) if status.code() == Code::Unimplemented => {
                Err(IdentifyError::Unsupported)
            }
            Ok(Err(status)) if status.code() == Code::FailedPrecondition => {
                Err(IdentifyError::OtherCluster(status.message().to_owned()))
            }
            Ok(Err(status)) => Err(IdentifyError::Unreachable(root_cause(&status))),
            Err(_) => Err(IdentifyError::Unreachable("request timed out".to_owned())),
        }
    }
}

fn id(number: u32) -> u16 {
    u16::try_from(number).unwrap_or(0)
}

impl From<Introduction> for IdentifyReply {
    fn from(own: Introduction) -> Self {
        Self {
            cluster: own.cluster,
            node: u32::from(own.node.0),
            shards: u32::from(own.shards),
            members: own.members.iter().map(|node| u32::from(node.0)).collect(),
            admitted: own.admitted,
            idle: own.idle,
            process: own.process,
            replica: own.replica.0,
            joins: own.joins,
            batch_format: own.batch_format,
            yours: own.yours.map_or(0, |yours| yours.0),
            yours_since: own.yours_since,
            confirmed: own.confirmed.into_iter().map(Confirmed::to_wire).collect(),
            has_voted: own.has_voted,
            history: Some(own.history.to_wire()),
        }
    }
}

impl TryFrom<IdentifyReply> for Introduction {
    type Error = IdentifyError;

    fn try_from(reply: IdentifyReply) -> Result<Self, IdentifyError> {
        if reply.batch_format < SERVING_VERSION_MIN {
            return Err(IdentifyError::Unsupported);
        }
        let history = reply.history.ok_or(IdentifyError::Unsupported)?;
        let node = NodeId(id(reply.node));
        let members: Vec<_> = reply
            .members
            .into_iter()
            .map(|node| NodeId(id(node)))
            .collect();
        let known = |replica: u64| (replica != 0).then_some(ReplicaId(replica));
        Ok(Self {
            history: HistoryReport::from_wire(history),
            cluster: reply.cluster,
            node,
            shards: id(reply.shards),
            members,
            admitted: reply.admitted,
            idle: reply.idle,
            process: reply.process,
            // A replica ID that does not belong to that node must not enter the membership.
            replica: known(reply.replica)
                .filter(|replica| replica.node() == node)
                .unwrap_or_else(|| ReplicaId::first(node)),
            joins: reply.joins,
            batch_format: reply.batch_format,
            yours: known(reply.yours),
            yours_since: reply.yours_since,
            confirmed: reply
                .confirmed
                .iter()
                .filter_map(Confirmed::from_wire)
                .collect(),
            has_voted: reply.has_voted,
        })
    }
}

impl Confirmed {
    fn to_wire(self) -> WireConfirmed {
        WireConfirmed {
            shard: u32::from(self.shard.0),
            term: self.term,
            leader: self.leader.0,
            index: self.index,
        }
    }

    fn from_wire(wire: &WireConfirmed) -> Option<Self> {
        Some(Self {
            shard: ShardId(u16::try_from(wire.shard).ok()?),
            term: wire.term,
            leader: ReplicaId(wire.leader),
            index: wire.index,
        })
    }
}

/// Returns the innermost error message, such as "Connection refused" instead of "transport error".
fn root_cause(status: &Status) -> String {
    let mut cause: &dyn Error = status;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    match cause.downcast_ref::<Status>() {
        Some(status) => status.message().to_owned(),
        None => cause.to_string(),
    }
}
