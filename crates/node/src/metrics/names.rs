//! The names and labels of all metrics. `tests/tidy` reads the labels from these doc comments.

/// Open client connections. Label `listener`.
pub(crate) const CONNECTIONS: &str = "holdfast_connections";
/// Connections accepted. Label `listener`.
pub(crate) const CONNECTIONS_OPENED_TOTAL: &str = "holdfast_connections_opened_total";
/// Connections closed. Labels `listener`, `reason` (one of `CloseCause`).
pub(crate) const CONNECTIONS_CLOSED_TOTAL: &str = "holdfast_connections_closed_total";
/// Connections rejected. Labels `listener`, `reason`.
pub(crate) const CONNECTIONS_REJECTED_TOTAL: &str = "holdfast_connections_rejected_total";
/// Completed authentication attempts. Label `result`: `accepted`, `refused`, `throttled`.
pub(crate) const AUTH_ATTEMPTS_TOTAL: &str = "holdfast_auth_attempts_total";
/// Password checks. Label `method`: `hash`, `cache`, `secret`.
pub(crate) const PASSWORD_CHECKS_TOTAL: &str = "holdfast_password_checks_total";
/// Users whose password this node can check without a slow hash.
pub(crate) const VERIFIED_PASSWORDS: &str = "holdfast_verified_passwords";
/// Checks against `[[acl]]`. Labels `action` (`publish`, `subscribe`, `will`, `receive`), `result`
/// (`allow`, `deny`).
pub(crate) const ACL_CHECKS_TOTAL: &str = "holdfast_acl_checks_total";
/// Queued messages withheld after an ACL change.
pub(crate) const ACL_WITHHELD_MESSAGES_TOTAL: &str = "holdfast_acl_withheld_messages_total";
/// Withheld messages that were released.
pub(crate) const ACL_RESTORED_MESSAGES_TOTAL: &str = "holdfast_acl_restored_messages_total";
/// Failed reloads of files that control access.
pub(crate) const ACCESS_RELOAD_FAILURES_TOTAL: &str = "holdfast_access_reload_failures_total";
/// Spans that the collector accepted.
pub(crate) const OTLP_EXPORTED_SPANS_TOTAL: &str = "holdfast_otlp_exported_spans_total";
/// Sampled spans that were lost. Label `reason` (one of [`SPAN_LOSS_REASONS`]).
pub(crate) const OTLP_DROPPED_SPANS_TOTAL: &str = "holdfast_otlp_dropped_spans_total";
/// Protocol violations by clients. Label `reason` (one of [`VIOLATION_REASONS`]).
pub(crate) const PROTOCOL_VIOLATIONS_TOTAL: &str = "holdfast_protocol_violations_total";
/// In-flight messages resent on a new connection.
pub(crate) const MESSAGES_REDELIVERED_TOTAL: &str = "holdfast_messages_redelivered_total";
/// PUBLISH packets from clients. Label `qos`.
pub(crate) const PUBLISH_RECEIVED_TOTAL: &str = "holdfast_publish_received_total";
/// PUBLISH packets to clients. Label `qos`.
pub(crate) const PUBLISH_SENT_TOTAL: &str = "holdfast_publish_sent_total";
/// Messages not delivered. Label `reason` (one of `LossCause`).
pub(crate) const MESSAGES_DROPPED_TOTAL: &str = "holdfast_messages_dropped_total";
/// Acknowledgements delayed for a slow subscriber.
pub(crate) const PUBLISH_DELAYED_TOTAL: &str = "holdfast_publish_delayed_total";
/// Stalled subscribers for which acknowledgements are no longer delayed.
pub(crate) const SUBSCRIBERS_STUCK_TOTAL: &str = "holdfast_subscribers_stuck_total";
/// Connections that have made no progress for 10 s. Label `direction`.
pub(crate) const CONNECTIONS_STALLED: &str = "holdfast_connections_stalled";
/// Bytes buffered for and from clients.
pub(crate) const BUFFERS_BYTES: &str = "holdfast_buffers_bytes";
/// Pauses in reading from a client that exceeded a rate limit. Label `reason`.
pub(crate) const CLIENTS_THROTTLED_TOTAL: &str = "holdfast_clients_throttled_total";
/// Connections that the node is not reading from. Label `reason`.
pub(crate) const CONNECTIONS_BLOCKED: &str = "holdfast_connections_blocked";
/// Times that an internal threshold of delivery was reached. Label `threshold`.
pub(crate) const THRESHOLDS_REACHED_TOTAL: &str = "holdfast_thresholds_reached_total";
/// Memory in use above which the state may not grow, or 0 if unlimited.
pub(crate) const MEMORY_LIMIT_BYTES: &str = "holdfast_memory_limit_bytes";
/// Requests rejected because a resource is short. Labels `request`, `resource`.
pub(crate) const OVERLOAD_REJECTIONS_TOTAL: &str = "holdfast_overload_rejections_total";
/// 1 while requests that grow the state are rejected because a resource is short. Label `resource`.
pub(crate) const OVERLOAD_STATE: &str = "holdfast_overload_state";
/// Unix timestamp of the last successful configuration load.
pub(crate) const CONFIG_LAST_RELOAD_SUCCESS_TIMESTAMP_SECONDS: &str =
    "holdfast_config_last_reload_success_timestamp_seconds";
/// Log lines that were not written. Label `reason`: `rate_limit`, `output`, `audit_output`.
pub(crate) const LOG_LINES_DROPPED_TOTAL: &str = "holdfast_log_lines_dropped_total";
/// 1 while this node is drained.
pub(crate) const DRAINING: &str = "holdfast_draining";
/// 1 while this node does not participate in its cluster. Label `reason`: `waits`, `stays_out`.
pub(crate) const NODE_IDLE: &str = "holdfast_node_idle";
/// Peers whose cluster history differs from this node's.
pub(crate) const HISTORY_CONFLICTS: &str = "holdfast_history_conflicts";
/// Directed links on which one running member cannot reach another.
pub(crate) const BROKEN_LINKS: &str = "holdfast_broken_links";
/// 1 while a shard would lose its majority without this node.
pub(crate) const QUORUM_CRITICAL: &str = "holdfast_quorum_critical";
/// Free bytes on the disk of the data directory.
pub(crate) const STORAGE_FREE_BYTES: &str = "holdfast_storage_free_bytes";
/// The effective `storage.min_free_disk`, in bytes.
pub(crate) const STORAGE_FREE_LIMIT_BYTES: &str = "holdfast_storage_free_limit_bytes";
/// The size up to which this node's disk lets one queue grow, in bytes.
pub(crate) const QUEUE_DISK_SHARE_BYTES: &str = "holdfast_queue_disk_share_bytes";
/// The size of the largest queue in the shards that this node leads, in bytes.
pub(crate) const LARGEST_QUEUE_BYTES: &str = "holdfast_largest_queue_bytes";
/// 1 while a peer responds to heartbeats. Label `peer`.
pub(crate) const PEER_UP: &str = "holdfast_peer_up";
/// Rejected peer connections and RPCs (raft-store). Label `reason`: `tls`, `secret`, `timeout`,
/// `cluster`, `node`, `history`.
pub(crate) const PEER_REFUSED_TOTAL: &str = "holdfast_peer_refused_total";
/// 1 while a bridge is connected on this node. Labels `bridge`, `direction`.
pub(crate) const BRIDGE_UP: &str = "holdfast_bridge_up";
/// Messages that wait for a bridge's remote broker. Label `bridge`.
pub(crate) const BRIDGE_BACKLOG_MESSAGES: &str = "holdfast_bridge_backlog_messages";
/// Refusals of messages that a bridge sends again. Labels `bridge`, `direction`.
pub(crate) const BRIDGE_RETRIES_TOTAL: &str = "holdfast_bridge_retries_total";
/// Messages that came back to a bridge. Labels `bridge`, `direction`.
pub(crate) const BRIDGE_RETURNED_TOTAL: &str = "holdfast_bridge_returned_total";
/// Messages that a bridge did not forward. Labels `bridge`, `direction`.
pub(crate) const BRIDGE_DROPPED_TOTAL: &str = "holdfast_bridge_dropped_total";
/// Messages of a group that no member has acknowledged. Label `group`.
pub(crate) const SHARED_GROUP_BACKLOG_MESSAGES: &str = "holdfast_shared_group_backlog_messages";
/// Age of the oldest of those messages. Label `group`.
pub(crate) const SHARED_GROUP_OLDEST_AGE_SECONDS: &str = "holdfast_shared_group_oldest_age_seconds";
/// Messages of shared subscriptions that keep failing, and have no dead-letter topic.
pub(crate) const SHARED_JOBS_FAILING: &str = "holdfast_shared_jobs_failing";
/// Messages published to the dead-letter topic of their group.
pub(crate) const SHARED_DEAD_LETTERS_TOTAL: &str = "holdfast_shared_dead_letters_total";
/// Members of shared subscriptions on this node that have stopped acknowledging or reading.
pub(crate) const SHARED_MEMBERS_STALLED: &str = "holdfast_shared_members_stalled";
/// 1 if the sink runs on this node and its last request has succeeded, otherwise 0. Label `sink`.
pub(crate) const SINK_UP: &str = "holdfast_sink_up";
/// Messages in the queue of the sink. Label `sink`.
pub(crate) const SINK_BACKLOG_MESSAGES: &str = "holdfast_sink_backlog_messages";
/// Age of the oldest message in the queue of the sink. Label `sink`.
pub(crate) const SINK_OLDEST_AGE_SECONDS: &str = "holdfast_sink_oldest_age_seconds";
/// Share of its nearest limit that the queue of the sink uses, from 0 to 1. Label `sink`.
pub(crate) const SINK_QUEUE_USAGE_RATIO: &str = "holdfast_sink_queue_usage_ratio";
/// Messages that the destination of the sink has accepted. Label `sink`.
pub(crate) const SINK_MESSAGES_TOTAL: &str = "holdfast_sink_messages_total";
/// Queues that remain although no node has their sinks.
pub(crate) const SINKS_REMOVED: &str = "holdfast_sinks_removed";
/// Messages that the sink has moved to its rejects table or dead-letter topic. Label `sink`.
pub(crate) const SINK_REJECTED_TOTAL: &str = "holdfast_sink_rejected_total";
/// Messages forwarded by a bridge. Labels `bridge`, `direction`.
pub(crate) const BRIDGE_MESSAGES_TOTAL: &str = "holdfast_bridge_messages_total";
/// Unix timestamp at which a listener's certificate expires. Label `listener`.
pub(crate) const TLS_CERTIFICATE_EXPIRY_TIMESTAMP_SECONDS: &str =
    "holdfast_tls_certificate_expiry_timestamp_seconds";
/// Unix timestamp at which the first CRL of a listener expires. Label `listener`.
pub(crate) const TLS_CRL_EXPIRY_TIMESTAMP_SECONDS: &str =
    "holdfast_tls_crl_expiry_timestamp_seconds";
/// Reloads of changed certificate files. Label `result`: `reloaded`, `failed`.
pub(crate) const TLS_RELOADS_TOTAL: &str = "holdfast_tls_reloads_total";
/// Requests to `auth.jwt.jwks_url`. Label `result`.
pub(crate) const JWKS_REFRESHES_TOTAL: &str = "holdfast_jwks_refreshes_total";
/// Batches proposed (raft-store). Label `result`.
pub(crate) const RAFT_PROPOSALS_TOTAL: &str = "holdfast_raft_proposals_total";
/// Entries per log write (raft-store).
pub(crate) const RAFT_APPEND_BATCH_ENTRIES: &str = "holdfast_raft_append_batch_entries";
/// Duration of each fsync of the log (raft-store).
pub(crate) const STORAGE_FSYNC_DURATION_SECONDS: &str = "holdfast_storage_fsync_duration_seconds";
/// Completed fsyncs of the log (raft-store).
pub(crate) const STORAGE_FSYNCS_TOTAL: &str = "holdfast_storage_fsyncs_total";
/// Failed writes and fsyncs (raft-store). Each one stops the component that issued it.
pub(crate) const STORAGE_FAILURES_TOTAL: &str = "holdfast_storage_failures_total";
/// Last applied log index (raft-store). Label `shard`.
pub(crate) const RAFT_APPLIED_INDEX: &str = "holdfast_raft_applied_index";
/// Last log index that this node knows to be committed (raft-store). Label `shard`.
pub(crate) const RAFT_COMMIT_INDEX: &str = "holdfast_raft_commit_index";
/// Leader changes observed (raft-store). Label `shard`.
pub(crate) const RAFT_LEADER_CHANGES_TOTAL: &str = "holdfast_raft_leader_changes_total";
/// Current term (raft-store). Label `shard`.
pub(crate) const RAFT_TERM: &str = "holdfast_raft_term";
/// 1 for the role of this node's replica, otherwise 0 (raft-store). Labels `shard`, `role`.
pub(crate) const RAFT_ROLE: &str = "holdfast_raft_role";
/// 1 while this node knows the leader (raft-store). Label `shard`.
pub(crate) const RAFT_HAS_LEADER: &str = "holdfast_raft_has_leader";
/// Entries of a shard's log that this node keeps (raft-store). Label `shard`.
pub(crate) const RAFT_LOG_ENTRIES: &str = "holdfast_raft_log_entries";
/// Snapshots of a shard's state (raft-store). Label `event`.
pub(crate) const RAFT_SNAPSHOTS_TOTAL: &str = "holdfast_raft_snapshots_total";
/// Bytes of snapshots (raft-store). Label `direction`.
pub(crate) const RAFT_SNAPSHOT_BYTES_TOTAL: &str = "holdfast_raft_snapshot_bytes_total";
/// Bytes on disk. Label `kind`: `log`, `state`, `wal`.
pub(crate) const STORAGE_SIZE_BYTES: &str = "holdfast_storage_size_bytes";
/// Always 1. Labels `version`, `revision`, `rustc`.
pub(crate) const BUILD_INFO: &str = "holdfast_build_info";
/// Always 1. Labels `node`, `cluster`.
pub(crate) const NODE_INFO: &str = "holdfast_node_info";
/// Time from accepting a connection to CONNACK.
pub(crate) const CONNECT_DURATION_SECONDS: &str = "holdfast_connect_duration_seconds";
/// Sessions of the shards that this node leads. Label `state`: `connected`, `disconnected`.
pub(crate) const SESSIONS: &str = "holdfast_sessions";
/// Sessions created by a connection to this node.
pub(crate) const SESSIONS_CREATED_TOTAL: &str = "holdfast_sessions_created_total";
/// Sessions resumed by a connection to this node.
pub(crate) const SESSIONS_RESUMED_TOTAL: &str = "holdfast_sessions_resumed_total";
/// Connections to this node that were closed by a session takeover.
pub(crate) const SESSIONS_TAKEN_OVER_TOTAL: &str = "holdfast_sessions_taken_over_total";
/// Sessions whose expiry interval elapsed.
pub(crate) const SESSIONS_EXPIRED_TOTAL: &str = "holdfast_sessions_expired_total";
/// Sessions discarded by a Clean Start on this node.
pub(crate) const SESSIONS_DISCARDED_TOTAL: &str = "holdfast_sessions_discarded_total";
/// Subscriptions in the shards that this node leads and in its transient sessions. Label `kind`:
/// `exact`, `wildcard`, `shared`.
pub(crate) const SUBSCRIPTIONS: &str = "holdfast_subscriptions";
/// Members of shared subscriptions, with the same scope as [`SUBSCRIPTIONS`].
pub(crate) const SHARED_GROUP_MEMBERS: &str = "holdfast_shared_group_members";
/// Packets from admitted clients. Label `type`.
pub(crate) const PACKETS_RECEIVED_TOTAL: &str = "holdfast_packets_received_total";
/// Packets to admitted clients. Label `type`.
pub(crate) const PACKETS_SENT_TOTAL: &str = "holdfast_packets_sent_total";
/// Bytes from admitted clients.
pub(crate) const BYTES_RECEIVED_TOTAL: &str = "holdfast_bytes_received_total";
/// Bytes to admitted clients.
pub(crate) const BYTES_SENT_TOTAL: &str = "holdfast_bytes_sent_total";
/// Reason codes of CONNACK and DISCONNECT, and errors in other packets. Labels `packet`, `code`.
pub(crate) const REASON_CODES_SENT_TOTAL: &str = "holdfast_reason_codes_sent_total";
/// Messages delivered to clients. Label `qos`.
pub(crate) const MESSAGES_DELIVERED_TOTAL: &str = "holdfast_messages_delivered_total";
/// Time from a PUBLISH to its PUBACK or PUBREC. Label `qos`.
pub(crate) const PUBLISH_ACK_DURATION_SECONDS: &str = "holdfast_publish_ack_duration_seconds";
/// Time from receiving a PUBLISH to sending it to a subscriber. Label `qos`, of the delivery.
pub(crate) const DELIVERY_DURATION_SECONDS: &str = "holdfast_delivery_duration_seconds";
/// Unacknowledged messages. Label `direction`: `in`, `out`.
pub(crate) const INFLIGHT_MESSAGES: &str = "holdfast_inflight_messages";
/// Messages queued, but not yet in flight, in the shards that this node leads.
pub(crate) const QUEUED_MESSAGES: &str = "holdfast_queued_messages";
/// Bytes of the messages in the queues of sessions.
pub(crate) const QUEUED_BYTES: &str = "holdfast_queued_bytes";
/// Retained messages of the shards that this node leads.
pub(crate) const RETAINED_MESSAGES: &str = "holdfast_retained_messages";
/// Bytes of the retained messages.
pub(crate) const RETAINED_BYTES: &str = "holdfast_retained_bytes";
/// QoS 2 handshakes of the shards that this node leads. Label `state`: `awaiting_pubrel`,
/// `awaiting_pubcomp`.
pub(crate) const QOS2_PENDING: &str = "holdfast_qos2_pending";
/// Round-trip time of the last heartbeat to a peer. Label `peer`.
pub(crate) const PEER_RTT_SECONDS: &str = "holdfast_peer_rtt_seconds";
/// Bytes of live-plane messages sent to a peer. Label `peer`.
pub(crate) const PEER_SENT_BYTES_TOTAL: &str = "holdfast_peer_sent_bytes_total";
/// QoS 0 messages dropped because the queue to a peer was full. Label `peer`.
pub(crate) const PEER_DROPPED_MESSAGES_TOTAL: &str = "holdfast_peer_dropped_messages_total";
/// Cluster members. Label `state`: `voter`, `learner`.
pub(crate) const CLUSTER_MEMBERS: &str = "holdfast_cluster_members";
/// Newest batch format that every member is known to support, as the minimum over all shards.
pub(crate) const CLUSTER_VERSION: &str = "holdfast_cluster_version";
/// Nodes readmitted with an empty disk, counted by the leader of shard 0.
pub(crate) const MEMBER_REPLACEMENTS_TOTAL: &str = "holdfast_member_replacements_total";
/// Shard replicas compared, counted by the leader. Label `result`: `same`, `different`, `missed`.
pub(crate) const REPLICA_CHECKS_TOTAL: &str = "holdfast_replica_checks_total";
/// Unix timestamp of the last successful backup through this node.
pub(crate) const BACKUP_LAST_SUCCESS_TIMESTAMP_SECONDS: &str =
    "holdfast_backup_last_success_timestamp_seconds";
/// Raft membership change steps (raft-store). Labels `step`, `result`.
pub(crate) const MEMBERSHIP_STEPS_TOTAL: &str = "holdfast_membership_steps_total";
/// Log index up to which the state is on disk (raft-store). Label `shard`.
pub(crate) const RAFT_SNAPSHOT_INDEX: &str = "holdfast_raft_snapshot_index";
/// Entries by which a follower lags, on the leader (raft-store). Labels `shard`, `peer`.
pub(crate) const RAFT_FOLLOWER_LAG_ENTRIES: &str = "holdfast_raft_follower_lag_entries";
/// Elections started by this node (raft-store). Label `shard`.
pub(crate) const RAFT_ELECTIONS_TOTAL: &str = "holdfast_raft_elections_total";
/// Time from a batch reaching the leader to its response (raft-store).
pub(crate) const RAFT_PROPOSAL_DURATION_SECONDS: &str = "holdfast_raft_proposal_duration_seconds";
/// Duration of snapshot operations (raft-store). Label `op`: `build`, `install`.
pub(crate) const RAFT_SNAPSHOT_DURATION_SECONDS: &str = "holdfast_raft_snapshot_duration_seconds";
/// Time to apply one entry and dispatch its effects (raft-store).
pub(crate) const RAFT_APPLY_DURATION_SECONDS: &str = "holdfast_raft_apply_duration_seconds";
/// Work that waits for steps (raft-store). Labels `shard`, `kind`.
pub(crate) const PENDING_WORK: &str = "holdfast_pending_work";
/// Memory of cached segments, bodies and retained messages (raft-store). Label `shard`.
pub(crate) const STORAGE_CACHE_BYTES: &str = "holdfast_storage_cache_bytes";
/// Reads of the state database that no cache could serve (raft-store).
pub(crate) const STORAGE_DISK_READS_TOTAL: &str = "holdfast_storage_disk_reads_total";
/// Duration of writes to the state database (raft-store).
pub(crate) const STORAGE_WRITE_DURATION_SECONDS: &str = "holdfast_storage_write_duration_seconds";
/// Bytes that RocksDB has yet to compact (raft-store). Label `database`.
pub(crate) const ROCKSDB_PENDING_COMPACTION_BYTES: &str =
    "holdfast_rocksdb_pending_compaction_bytes";
/// 1 while RocksDB slows or stops writes (raft-store). Labels `database`, `state`: `delayed`,
/// `stopped`.
pub(crate) const ROCKSDB_WRITE_STALL: &str = "holdfast_rocksdb_write_stall";
/// Failed flushes and compactions (raft-store). Label `database`.
pub(crate) const ROCKSDB_BACKGROUND_ERRORS_TOTAL: &str = "holdfast_rocksdb_background_errors_total";

/// Values of `reason` in [`PROTOCOL_VIOLATIONS_TOTAL`], each with its reason code. Any other code
/// is counted as "other".
pub(crate) const VIOLATION_REASONS: [(u8, &str); 15] = [
    (0x81, "malformed_packet"),
    (0x82, "protocol_error"),
    (0x84, "unsupported_protocol_version"),
    (0x85, "client_identifier_not_valid"),
    (0x86, "bad_user_name_or_password"),
    (0x87, "not_authorized"),
    (0x8C, "bad_authentication_method"),
    (0x8F, "topic_filter_invalid"),
    (0x90, "topic_name_invalid"),
    (0x93, "receive_maximum_exceeded"),
    (0x94, "topic_alias_invalid"),
    (0x95, "packet_too_large"),
    (0x99, "payload_format_invalid"),
    (0x9A, "retain_not_supported"),
    (0x9B, "qos_not_supported"),
];

/// Values of `reason` in [`OTLP_DROPPED_SPANS_TOTAL`].
pub(crate) const SPAN_LOSS_REASONS: [&str; 5] = [
    "queue_full",
    "rejected",
    "shutdown",
    "unacknowledged",
    "unavailable",
];
