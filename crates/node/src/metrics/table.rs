//! The name, type and description of every metric.

use super::metric::{ENTRIES, Metric, SECONDS, counter, gauge, histogram};
#[allow(clippy::wildcard_imports, reason = "every name is in the table")]
use super::names::*;

/// All metrics except the process metrics, which are in `metrics/process.rs`.
pub(crate) const TABLE: [Metric; 125] = [
    gauge(CONNECTIONS, "Open client connections."),
    counter(CONNECTIONS_OPENED_TOTAL, "Client connections accepted."),
    counter(
        CONNECTIONS_CLOSED_TOTAL,
        "Client connections closed, by reason.",
    ),
    counter(
        PUBLISH_RECEIVED_TOTAL,
        "PUBLISH packets received from clients, by QoS.",
    ),
    counter(
        PUBLISH_SENT_TOTAL,
        "PUBLISH packets sent to clients, by QoS.",
    ),
    counter(
        MESSAGES_DROPPED_TOTAL,
        "Messages dropped instead of being delivered, by reason.",
    ),
    counter(
        PUBLISH_DELAYED_TOTAL,
        "QoS 1 and 2 acknowledgements that were delayed because of a slow subscriber.",
    ),
    counter(
        SUBSCRIBERS_STUCK_TOTAL,
        "Times a slow subscriber made almost no progress for one second, after which publishers were no longer delayed for it.",
    ),
    gauge(
        BUFFERS_BYTES,
        "Bytes buffered for and from clients, limited by limits.buffers_max_bytes.",
    ),
    counter(
        CLIENTS_THROTTLED_TOTAL,
        "Times a client was delayed because of limits.connect_rate, limits.publish_rate or limits.byte_rate, by reason.",
    ),
    gauge(
        CONNECTIONS_BLOCKED,
        "Connections that the node is not reading from, by the reason that docs/limits.md explains.",
    ),
    counter(
        THRESHOLDS_REACHED_TOTAL,
        "Times an internal threshold of delivery was reached, by threshold. For diagnosis; the names may change.",
    ),
    gauge(
        MEMORY_LIMIT_BYTES,
        "Memory in use above which requests that grow the state are rejected (limits.memory_high), in bytes; 0 if unlimited.",
    ),
    counter(
        OVERLOAD_REJECTIONS_TOTAL,
        "Requests rejected because a resource (memory, disk or fan_out) is short, by request: session, connection, subscription, retained, publish or import.",
    ),
    gauge(
        OVERLOAD_STATE,
        "1 if requests that grow the state are rejected because the resource is short, otherwise 0.",
    ),
    gauge(
        CONFIG_LAST_RELOAD_SUCCESS_TIMESTAMP_SECONDS,
        "Time of the last successful configuration load, as a Unix timestamp in seconds.",
    ),
    counter(
        LOG_LINES_DROPPED_TOTAL,
        "Log lines that were not written, by reason: rate_limit for repeated lines, or output and audit_output if the log collector did not take them.",
    ),
    gauge(
        DRAINING,
        "1 if this node is drained or shutting down, otherwise 0.",
    ),
    gauge(
        NODE_IDLE,
        "1 if this node is not participating in the cluster because it is waiting for its peers or cannot use its data directory, otherwise 0.",
    ),
    gauge(
        QUORUM_CRITICAL,
        "1 if a shard would lose its majority without this node, otherwise 0. Always 0 on a single node.",
    ),
    gauge(
        STORAGE_FREE_BYTES,
        "Free space on the disk of the data directory, in bytes.",
    ),
    gauge(
        STORAGE_FREE_LIMIT_BYTES,
        "Free space below which this node rejects requests that grow the stored state (storage.min_free_disk), in bytes.",
    ),
    gauge(
        HISTORY_CONFLICTS,
        "Peers whose cluster history differs from this node's.",
    ),
    gauge(
        BROKEN_LINKS,
        "Links on which one running member cannot reach another, as seen by this node. Each direction counts separately.",
    ),
    gauge(
        PEER_UP,
        "1 if the peer responds to heartbeats, otherwise 0.",
    ),
    counter(
        PEER_REFUSED_TOTAL,
        "Connections and RPCs between nodes that were rejected, by reason: a mismatched certificate, secret, cluster, node or history, or a handshake timeout.",
    ),
    gauge(
        TLS_CERTIFICATE_EXPIRY_TIMESTAMP_SECONDS,
        "Expiry time of the certificate in use, as a Unix timestamp in seconds. The listener named cluster is the cluster port.",
    ),
    gauge(
        TLS_CRL_EXPIRY_TIMESTAMP_SECONDS,
        "Earliest expiry time of the listener's CRLs, as a Unix timestamp in seconds. After it, new connections that depend on that CRL are rejected.",
    ),
    gauge(
        SHARED_GROUP_BACKLOG_MESSAGES,
        "QoS 1 and 2 messages that the members of a shared subscription have not acknowledged, for up to 500 groups. A label has the first 256 bytes and a hash of a longer filter. All nodes report the same value.",
    ),
    gauge(
        SHARED_GROUP_OLDEST_AGE_SECONDS,
        "Age of the oldest of those messages, at most the uptime of this node.",
    ),
    gauge(
        CONNECTIONS_STALLED,
        "Connections that have waited 10 s for the cluster, by direction: `in` for an acknowledgement, \
         `out` for their backlog.",
    ),
    gauge(
        SHARED_JOBS_FAILING,
        "Messages that keep ending the connections of a group's members unacknowledged, in groups without a dead-letter topic, up to 1,000. All nodes report the same value.",
    ),
    counter(
        SHARED_DEAD_LETTERS_TOTAL,
        "Messages of shared subscriptions that this node has moved to a dead-letter topic.",
    ),
    gauge(
        SHARED_MEMBERS_STALLED,
        "Members of shared subscriptions on this node that have stopped acknowledging or reading.",
    ),
    gauge(
        SINK_UP,
        "1 if the sink runs on this node and its last request has succeeded, otherwise 0. Each sink runs on one node at a time.",
    ),
    gauge(
        SINK_BACKLOG_MESSAGES,
        "Messages in the queue of the sink. All nodes report the same value.",
    ),
    gauge(
        SINK_OLDEST_AGE_SECONDS,
        "Age of the oldest message in the queue of the sink.",
    ),
    gauge(
        SINK_QUEUE_USAGE_RATIO,
        "Share of its nearest limit that the queue of the sink uses, from 0 to 1.",
    ),
    counter(
        SINK_MESSAGES_TOTAL,
        "Messages that the destination of the sink has accepted.",
    ),
    counter(
        SINK_REJECTED_TOTAL,
        "Messages that the sink has moved to its rejects table or dead-letter topic.",
    ),
    gauge(
        SINKS_REMOVED,
        "Queues that remain although no node has their sinks.",
    ),
    gauge(
        BRIDGE_UP,
        "1 if the bridge is connected on this node and not stalled, otherwise 0. Each bridge runs on one node at a time.",
    ),
    gauge(
        BRIDGE_BACKLOG_MESSAGES,
        "Messages that wait for the remote broker of the bridge. All nodes report the same value.",
    ),
    counter(
        BRIDGE_DROPPED_TOTAL,
        "Messages that the bridge dropped because the receiving broker does not accept them, no topic matches, or they loop.",
    ),
    counter(
        BRIDGE_RETRIES_TOTAL,
        "Temporary refusals by the receiving broker, after which the bridge sends the message again.",
    ),
    counter(
        BRIDGE_RETURNED_TOTAL,
        "Messages that came back to the bridge that had forwarded them, and were not forwarded again.",
    ),
    counter(
        BRIDGE_MESSAGES_TOTAL,
        "Messages forwarded by the bridge and acknowledged by the receiving broker.",
    ),
    counter(
        JWKS_REFRESHES_TOTAL,
        "Attempts to read the keys at auth.jwt.jwks_url, by result. After a failure, the previous keys stay in use.",
    ),
    counter(
        TLS_RELOADS_TOTAL,
        "Reloads of changed certificate files, by result. After a failure, the previous certificate stays in use.",
    ),
    counter(
        RAFT_PROPOSALS_TOTAL,
        "Command batches proposed to shards, by result.",
    ),
    histogram(
        RAFT_APPEND_BATCH_ENTRIES,
        ENTRIES,
        "Raft log entries per log write, across all shards.",
    ),
    histogram(
        STORAGE_FSYNC_DURATION_SECONDS,
        SECONDS,
        "Duration of each fsync of the Raft log, in seconds.",
    ),
    counter(
        CONNECTIONS_REJECTED_TOTAL,
        "Client connections rejected, by reason.",
    ),
    counter(
        AUTH_ATTEMPTS_TOTAL,
        "Client authentication attempts, by result.",
    ),
    counter(
        PASSWORD_CHECKS_TOTAL,
        "Password checks, by method: a slow hash, the cache of verified passwords, or a generated secret.",
    ),
    gauge(
        VERIFIED_PASSWORDS,
        "Users whose verified password is cached on this node, from its own logins and those of its peers.",
    ),
    counter(ACL_CHECKS_TOTAL, "ACL checks, by action and result."),
    counter(
        ACL_WITHHELD_MESSAGES_TOTAL,
        "Queued messages that were withheld instead of dropped because an ACL change denied them.",
    ),
    counter(
        ACL_RESTORED_MESSAGES_TOTAL,
        "Withheld messages that were released because the ACL rules allow them again.",
    ),
    counter(
        ACCESS_RELOAD_FAILURES_TOTAL,
        "Failed reloads of credential, ban, token, secret or CRL files. The previous contents stay in effect.",
    ),
    counter(
        OTLP_EXPORTED_SPANS_TOTAL,
        "Spans that the OpenTelemetry collector accepted.",
    ),
    counter(
        OTLP_DROPPED_SPANS_TOTAL,
        "Sampled spans that were dropped instead of being exported, by reason.",
    ),
    counter(
        PROTOCOL_VIOLATIONS_TOTAL,
        "MQTT protocol violations by clients, by reason. Each one closes the connection.",
    ),
    counter(
        MESSAGES_REDELIVERED_TOTAL,
        "In-flight messages resent after a client reconnected.",
    ),
    counter(STORAGE_FSYNCS_TOTAL, "Completed fsyncs of the Raft log."),
    counter(
        STORAGE_FAILURES_TOTAL,
        "Failed writes and fsyncs. A failed fsync is never retried.",
    ),
    gauge(
        RAFT_ROLE,
        "1 for the current role of this node's replica of the shard, 0 for the other roles.",
    ),
    gauge(
        RAFT_APPLIED_INDEX,
        "Index of the last Raft log entry applied on this node.",
    ),
    gauge(
        RAFT_COMMIT_INDEX,
        "Index of the last Raft log entry that this node knows to be committed.",
    ),
    counter(
        RAFT_LEADER_CHANGES_TOTAL,
        "Leader changes of the shard observed by this node.",
    ),
    gauge(RAFT_TERM, "Current Raft term."),
    gauge(
        RAFT_HAS_LEADER,
        "1 if this node knows the leader of the shard, otherwise 0.",
    ),
    gauge(
        RAFT_LOG_ENTRIES,
        "Raft log entries of the shard stored on this node.",
    ),
    counter(
        RAFT_SNAPSHOTS_TOTAL,
        "Shard snapshots built, sent, received and installed, by event.",
    ),
    counter(
        RAFT_SNAPSHOT_BYTES_TOTAL,
        "Snapshot bytes sent to and received from other nodes.",
    ),
    gauge(
        STORAGE_SIZE_BYTES,
        "Disk usage in bytes, by kind: the Raft log database (log), the state database (state), and the write-ahead log of the Raft log database (wal).",
    ),
    histogram(
        CONNECT_DURATION_SECONDS,
        SECONDS,
        "Time from accepting a connection to sending CONNACK, in seconds.",
    ),
    gauge(
        SESSIONS,
        "Sessions in the shards that this node leads. Sum over all nodes for the cluster total.",
    ),
    counter(
        SESSIONS_CREATED_TOTAL,
        "Connections that created a new session.",
    ),
    counter(
        SESSIONS_RESUMED_TOTAL,
        "Connections that resumed an existing session.",
    ),
    counter(
        SESSIONS_TAKEN_OVER_TOTAL,
        "Connections closed because another connection used the same client ID.",
    ),
    counter(
        SESSIONS_EXPIRED_TOTAL,
        "Sessions that expired in the shards that this node leads.",
    ),
    counter(
        SESSIONS_DISCARDED_TOTAL,
        "Sessions discarded because the client requested a clean start.",
    ),
    gauge(
        SUBSCRIPTIONS,
        "Subscriptions in the shards that this node leads and in its transient sessions. Sum over all nodes for the cluster total.",
    ),
    gauge(
        SHARED_GROUP_MEMBERS,
        "Members of shared subscriptions in the shards that this node leads and in its transient sessions.",
    ),
    counter(
        PACKETS_RECEIVED_TOTAL,
        "MQTT packets received from clients after CONNECT, by type.",
    ),
    counter(PACKETS_SENT_TOTAL, "MQTT packets sent to clients, by type."),
    counter(
        BYTES_RECEIVED_TOTAL,
        "Bytes received from clients after CONNECT.",
    ),
    counter(BYTES_SENT_TOTAL, "Bytes sent to clients after CONNECT."),
    counter(
        REASON_CODES_SENT_TOTAL,
        "Reason codes sent to clients: every code in CONNACK and DISCONNECT, and error codes (0x80 and above) in other packets.",
    ),
    counter(
        MESSAGES_DELIVERED_TOTAL,
        "Messages delivered to clients: sent at QoS 0, or acknowledged with PUBACK at QoS 1 or PUBCOMP at QoS 2.",
    ),
    histogram(
        PUBLISH_ACK_DURATION_SECONDS,
        SECONDS,
        "Time from receiving a QoS 1 or 2 PUBLISH to sending its PUBACK or PUBREC, including the fsync on a quorum, in seconds.",
    ),
    histogram(
        DELIVERY_DURATION_SECONDS,
        SECONDS,
        "Time from receiving a PUBLISH to writing it to a connected subscriber on the same node, by the subscriber's QoS, in seconds. Samples the first message of each QoS in each write. Excludes messages from other nodes (whose clocks differ), messages that waited for the subscriber's in-flight window or passed through an outbox, and shared subscriptions.",
    ),
    gauge(
        INFLIGHT_MESSAGES,
        "Unacknowledged QoS 1 and 2 messages, by direction: from clients of this node (in), or to sessions in the shards that it leads (out).",
    ),
    gauge(
        QUEUED_MESSAGES,
        "Messages queued for sessions in the shards that this node leads.",
    ),
    gauge(
        QUEUED_BYTES,
        "Size of the messages queued for sessions in the shards that this node leads, in bytes.",
    ),
    gauge(
        LARGEST_QUEUE_BYTES,
        "Size of the largest queue in the shards that this node leads, in bytes.",
    ),
    gauge(
        QUEUE_DISK_SHARE_BYTES,
        "Size up to which this node's disk lets one queue grow, in bytes.",
    ),
    gauge(
        RETAINED_MESSAGES,
        "Retained messages in the shards that this node leads.",
    ),
    gauge(
        RETAINED_BYTES,
        "Size of the retained messages in the shards that this node leads, in bytes.",
    ),
    gauge(
        QOS2_PENDING,
        "QoS 2 handshakes in progress for sessions in the shards that this node leads.",
    ),
    gauge(
        PEER_RTT_SECONDS,
        "Round-trip time of the last successful heartbeat to the peer, in seconds.",
    ),
    counter(
        PEER_SENT_BYTES_TOTAL,
        "Message bytes forwarded directly to the peer (the live plane), without going through Raft.",
    ),
    counter(
        PEER_DROPPED_MESSAGES_TOTAL,
        "QoS 0 messages dropped because the queue to the peer was full.",
    ),
    gauge(
        CLUSTER_MEMBERS,
        "Cluster members as seen by this node, by state: voter, learner (joining) or leaving.",
    ),
    gauge(
        CLUSTER_VERSION,
        "Cluster version: the newest log format that every member is known to support. After it increases, nodes cannot be rolled back to an older release.",
    ),
    counter(
        MEMBER_REPLACEMENTS_TOTAL,
        "Nodes that restarted with an empty disk and were readmitted, counted by the leader of shard 0.",
    ),
    counter(
        REPLICA_CHECKS_TOTAL,
        "Shard replicas compared with those of the other nodes, counted by the shard's leader, by result: same, different or missed.",
    ),
    gauge(
        BACKUP_LAST_SUCCESS_TIMESTAMP_SECONDS,
        "Time of the last successful backup through this node, as a Unix timestamp in seconds. Absent if there has been none since the node started.",
    ),
    counter(
        MEMBERSHIP_STEPS_TOTAL,
        "Raft membership changes made by shard leaders, such as when replacing a node's lost replica, by step and result.",
    ),
    gauge(
        RAFT_SNAPSHOT_INDEX,
        "Index of the last Raft log entry covered by a snapshot on this node.",
    ),
    gauge(
        RAFT_FOLLOWER_LAG_ENTRIES,
        "Raft log entries by which the follower lags behind the leader. Reported by the leader; 0 on other nodes.",
    ),
    counter(
        RAFT_ELECTIONS_TOTAL,
        "Elections in which this node was a candidate.",
    ),
    histogram(
        RAFT_PROPOSAL_DURATION_SECONDS,
        SECONDS,
        "Time from a command batch reaching the leader until it is committed and applied, in seconds.",
    ),
    histogram(
        RAFT_SNAPSHOT_DURATION_SECONDS,
        SECONDS,
        "Time to persist a shard's state (build) or to install a received snapshot (install), in seconds.",
    ),
    histogram(
        RAFT_APPLY_DURATION_SECONDS,
        SECONDS,
        "Time to apply one Raft log entry and dispatch its effects, in seconds. Later entries of the shard wait for it.",
    ),
    gauge(
        PENDING_WORK,
        "Work that a shard continues in steps: messages being delivered (fan_out), connections of a failed node (close), windows to fill (fill), queues of ended sessions (delete), and queues moving to disk after an upgrade (migrate).",
    ),
    gauge(
        STORAGE_CACHE_BYTES,
        "Approximate memory of a shard's cached queue segments, message bodies and retained messages, including unsaved ones, in bytes.",
    ),
    counter(
        STORAGE_DISK_READS_TOTAL,
        "Reads of queue segments, message bodies and retained messages that were in no cache of the node.",
    ),
    histogram(
        STORAGE_WRITE_DURATION_SECONDS,
        SECONDS,
        "Duration of each background write to the state database, in seconds. No request waits for these writes.",
    ),
    gauge(
        ROCKSDB_PENDING_COMPACTION_BYTES,
        "Estimated bytes that RocksDB has yet to compact, by database.",
    ),
    gauge(
        ROCKSDB_WRITE_STALL,
        "1 if RocksDB is delaying or stopping writes to the database, otherwise 0.",
    ),
    counter(
        ROCKSDB_BACKGROUND_ERRORS_TOTAL,
        "Flushes and compactions that failed, for example on a full disk.",
    ),
    gauge(
        BUILD_INFO,
        "Build information in the labels. The value is always 1.",
    ),
    gauge(
        NODE_INFO,
        "Node and cluster names in the labels. The value is always 1.",
    ),
];
