//! The implementation of openraft's state machine interface: applies entries, and builds and
//! installs snapshots.

use std::io;
use std::sync::Arc;

use futures::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::{EntryPayload, OptionalSend};
use tokio::task::spawn_blocking;

use crate::replica::Replica;
use crate::replica::snapshot::{self, Builder, SnapshotData};
use crate::storage::type_config::{LogId, StoredMembership, TypeConfig};

/// openraft's handle on a replica.
pub(crate) struct StateMachine(pub(crate) Arc<Replica>);

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok(self.0.applied_state())
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some(item) = entries.next().await {
            let (mut entry, responder) = item?;
            // The log gives openraft such an entry without its batches (`LogStore::entries_stream`).
            if matches!(entry.payload, EntryPayload::Normal(_)) {
                entry = self.0.log().committed_entry(entry.log_id)?;
            }
            let answers = if self.0.may_be_slow(&entry) {
                let replica = Arc::clone(&self.0);
                let apply = self
                    .0
                    .background
                    .spawn_blocking(move || replica.apply(entry));
                apply.await.map_err(io::Error::other)??
            } else {
                self.0.apply(entry)?
            };
            if let Some(responder) = responder {
                responder.send(answers);
            }
            self.0.prefetch();
            self.0.hash_if_due().await;
            let saving = self.0.save_in_background().await;
            saving.map_err(io::Error::other)?;
            // A run of entries that are all ready must not keep the worker from other tasks.
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder(Arc::clone(&self.0))
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMetaOf<TypeConfig>,
        snapshot: SnapshotData,
    ) -> Result<(), io::Error> {
        let received = match snapshot {
            SnapshotData::Received(received) => received,
            SnapshotData::Live(_) => {
                return Err(io::Error::other(
                    "cannot install a snapshot of the live tables",
                ));
            }
        };
        let replica = Arc::clone(&self.0);
        let installed = spawn_blocking(move || replica.install(*received)).await;
        Ok(installed.map_err(io::Error::other)??)
    }

    /// Returns the live tables, which may be newer than when they were last made durable.
    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<TypeConfig, SnapshotData>>, io::Error> {
        let saved = self.0.db().applied(self.0.shard())?;
        Ok(saved.map(|saved| Snapshot {
            meta: snapshot::meta(&saved),
            snapshot: SnapshotData::Live(Arc::clone(&self.0)),
        }))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::path::Path;

    use codec::Timestamp;
    use futures::stream;
    use openraft::storage::{IOFlushed, RaftLogStorage};
    use openraft::testing::log::{StoreBuilder, Suite};
    use openraft::type_config::TypeConfigExt;
    use openraft::vote::RaftLeaderId;
    use openraft::{RaftLogReader, StorageError};
    use tempfile::TempDir;

    use super::*;
    use crate::model::batch::{Batch, ProposerId};
    use crate::model::command::Command;
    use crate::model::encoding::Changes;
    use crate::model::ids::{NodeId, ShardId};
    use crate::proto::holdfast::raft::v1::snapshot_part::Part;
    use crate::replica::OnApplied;
    use crate::replica::consistent_view::consistent_view;
    use crate::replica::snapshot::incoming::{
        Reception, ReceptionError, SnapshotHead, head_from_wire,
    };
    use crate::replica::snapshot::outgoing::read_live;
    use crate::storage::db::{self, Owner, StateDb, StorageSizes};
    use crate::storage::entry::{
        AppliedState, EncodedBatch, Proposal, Slot, encode_entry, entry_memory_bytes,
    };
    use crate::storage::error::StoreError;
    use crate::storage::log_store::LogStore;
    use crate::storage::log_writer::{LogWriter, LogWriterThread};
    use crate::storage::type_config::{Entry, LeaderId, Vote};

    const SHARD: ShardId = ShardId(0);

    struct Storage {
        state: Arc<StateDb>,
        log_db: Arc<db::LogDb>,
        log: LogStore,
        writer: LogWriter,
        thread: Option<LogWriterThread>,
        directory: Option<TempDir>,
    }

    impl Drop for Storage {
        fn drop(&mut self) {
            tokio::task::block_in_place(|| {
                tokio::runtime::Handle::current().block_on(self.writer.stop());
                self.thread.take().unwrap().join();
            });
            drop(self.directory.take());
        }
    }

    fn owner() -> Owner {
        Owner {
            cluster: "test".to_owned(),
            node: NodeId(1),
            shards: 1,
        }
    }

    fn open(directory: &Path) -> Storage {
        let (log, state) = db::open(directory, StorageSizes::new(1 << 20), &owner()).unwrap();
        let log_db = Arc::new(log);
        let (writer, thread) = LogWriter::start(Arc::clone(&log_db)).unwrap();
        let applied = state.applied(SHARD).unwrap().map(|saved| saved.applied);
        let log = LogStore::open(SHARD, Arc::clone(&log_db), writer.clone(), applied).unwrap();
        Storage {
            state: Arc::new(state),
            log_db,
            log,
            writer,
            thread: Some(thread),
            directory: None,
        }
    }

    fn load(storage: &Storage) -> Result<Replica, StoreError> {
        let on_applied: OnApplied = Arc::new(|_, _, _| {});
        Replica::load(
            SHARD,
            Arc::clone(&storage.state),
            storage.log.clone(),
            on_applied,
        )
    }

    fn blank(index: u64) -> Entry {
        let log_id = LogId {
            leader_id: LeaderId::new(1, 1),
            index,
        };
        Entry {
            log_id,
            payload: EntryPayload::Blank,
        }
    }

    /// Adapts a replica to openraft's test suite, which transfers snapshots without a network.
    struct SuiteMachine {
        machine: StateMachine,
        /// Where entries are logged before they are applied; a snapshot reaches no further.
        log: Option<LogStore>,
    }

    impl RaftStateMachine<TypeConfig> for SuiteMachine {
        type SnapshotData = SnapshotData;
        type SnapshotBuilder = Builder;

        async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
            self.machine.applied_state().await
        }

        async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
        where
            S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
        {
            let mut items = Vec::new();
            while let Some(item) = entries.next().await {
                let (entry, responder) = item?;
                if let Some(log) = &mut self.log {
                    append(log, entry.clone()).await;
                }
                items.push(Ok((entry, responder)));
            }
            self.machine.apply(stream::iter(items)).await
        }

        async fn get_snapshot_builder(&mut self) -> Builder {
            self.machine.get_snapshot_builder().await
        }

        async fn install_snapshot(
            &mut self,
            meta: &SnapshotMetaOf<TypeConfig>,
            snapshot: SnapshotData,
        ) -> Result<(), io::Error> {
            let SnapshotData::Live(other) = snapshot else {
                panic!("it is live");
            };
            let received = transfer(other, &self.machine.0).await;
            self.machine
                .install_snapshot(meta, SnapshotData::Received(Box::new(received)))
                .await
        }

        async fn get_current_snapshot(
            &mut self,
        ) -> Result<Option<SnapshotOf<TypeConfig, SnapshotData>>, io::Error> {
            self.machine.get_current_snapshot().await
        }
    }

    /// Streams one replica's tables into the free slot of another one.
    pub(crate) async fn transfer(from: Arc<Replica>, to: &Replica) -> snapshot::ReceivedTables {
        let vote = Vote {
            leader_id: LeaderId::new(1, 1),
            committed: true,
        };
        let mut outgoing = read_live(from, vote);
        let mut reception = None;
        let received = loop {
            match outgoing.parts.next().await.unwrap().part.unwrap() {
                Part::Head(head) => {
                    let head = head_from_wire(head).unwrap();
                    reception = Some(Reception::begin(to, head).unwrap());
                }
                Part::Chunk(chunk) => reception.as_mut().unwrap().add(&chunk).unwrap(),
                Part::End(end) => break reception.take().unwrap().finish(&end).unwrap(),
            }
        };
        assert!(outgoing.read.await.unwrap().unwrap().is_some());
        received
    }

    async fn append(log: &mut LogStore, entry: Entry) {
        let (callback, waiter) = TypeConfig::oneshot();
        log.append([entry], IOFlushed::signal(callback))
            .await
            .unwrap();
        waiter.await.unwrap().unwrap();
    }

    #[derive(PartialEq)]
    enum SuiteBuilder {
        /// For cases that log what they apply.
        Plain,
        /// For cases that apply what they never logged.
        Logging,
    }

    impl StoreBuilder<TypeConfig, LogStore, SuiteMachine, Storage> for SuiteBuilder {
        async fn build(
            &self,
        ) -> Result<(Storage, LogStore, SuiteMachine), StorageError<TypeConfig>> {
            let directory = tempfile::tempdir().unwrap();
            let mut storage = open(directory.path());
            storage.directory = Some(directory);
            let machine = StateMachine(Arc::new(load(&storage).unwrap()));
            let log = storage.log.clone();
            let adapter = SuiteMachine {
                machine,
                log: (*self == Self::Logging).then(|| log.clone()),
            };
            Ok((storage, log, adapter))
        }
    }

    /// The cases of openraft's suite that are about a state machine.
    #[tokio::test(flavor = "multi_thread")]
    async fn openrafts_state_machine_cases_pass() {
        type Cases = Suite<TypeConfig, LogStore, SuiteMachine, SuiteBuilder, Storage>;
        macro_rules! check {
            ($builder:ident: $($case:ident)*) => {$(
                let (_storage, log, machine) = SuiteBuilder::$builder.build().await.unwrap();
                Cases::$case(log, machine).await.unwrap();
            )*};
        }
        check! {
            Plain:
            last_membership_in_log
            get_membership_initial
            get_membership_from_log_and_empty_sm
            get_membership_from_empty_log_and_sm
            get_membership_from_log_le_sm_last_applied
            get_membership_from_log_gt_sm_last_applied_1
            get_membership_from_log_gt_sm_last_applied_2
            get_initial_state_without_init
            last_applied_state
            apply_single
            apply_multiple
        }
        check! {
            Logging:
            snapshot_meta
            snapshot_meta_optional
        }
        let transfer = Cases::transfer_snapshot(&SuiteBuilder::Logging);
        transfer.await.unwrap();
    }

    /// Returns an entry with one command of this size, which has no effect.
    fn entry_of_size(index: u64, bytes: usize) -> Entry {
        let batch = Batch {
            proposer: ProposerId::Idempotent,
            sequence: 0,
            leader_time: Timestamp::ZERO,
            commands: vec![vec![0; bytes].into()],
        };
        let proposal = Proposal::new(Timestamp::ZERO, vec![EncodedBatch::new(batch)]);
        Entry {
            payload: EntryPayload::Normal(proposal),
            ..blank(index)
        }
    }

    /// openraft collects the whole stream before it applies the first entry.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_backlog_waits_without_its_batches_and_is_applied_with_them() {
        const ENTRIES: u64 = 40;
        const ENTRY_BYTES: usize = 500_000;
        let directory = tempfile::tempdir().unwrap();
        let mut storage = open(directory.path());
        for index in 0..ENTRIES {
            append(&mut storage.log, entry_of_size(index, ENTRY_BYTES)).await;
        }

        let stream = storage.log.entries_stream(0..ENTRIES).await;
        let backlog: Vec<Entry> = stream.map(Result::unwrap).collect().await;
        let backlog_bytes: usize = backlog.iter().map(entry_memory_bytes).sum();
        assert!(backlog_bytes < ENTRY_BYTES, "{backlog_bytes} bytes");

        let mut machine = StateMachine(Arc::new(load(&storage).unwrap()));
        let items = backlog.into_iter().map(|entry| Ok((entry, None)));
        machine.apply(stream::iter(items)).await.unwrap();
        let applied_bytes = machine.0.applied_bytes();
        assert!(applied_bytes >= ENTRIES * u64::try_from(ENTRY_BYTES).unwrap());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_entry_that_the_log_lacks_is_not_applied_as_an_empty_one() {
        let directory = tempfile::tempdir().unwrap();
        let storage = open(directory.path());
        let mut machine = StateMachine(Arc::new(load(&storage).unwrap()));
        let items = [Ok((entry_of_size(0, 0), None))];
        machine.apply(stream::iter(items)).await.unwrap_err();
        assert_eq!(machine.0.applied_state().0, None);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_save_reaches_no_further_than_the_durable_log() {
        let directory = tempfile::tempdir().unwrap();
        let mut storage = open(directory.path());
        let replica = load(&storage).unwrap();
        replica.apply(blank(0)).unwrap();
        replica.save();
        assert_eq!(storage.state.applied(SHARD).unwrap(), None);

        append(&mut storage.log, blank(0)).await;
        replica.save();
        let saved = storage.state.applied(SHARD).unwrap().unwrap();
        assert_eq!(saved.applied.index, 0);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn nothing_is_written_for_a_backup_after_a_failed_write() {
        let directory = tempfile::tempdir().unwrap();
        let storage = open(directory.path());
        let replica = Arc::new(load(&storage).unwrap());
        let take_view = || {
            let replicas = [Arc::clone(&replica)];
            consistent_view(&storage.state, &replicas, std::time::Duration::ZERO).map(drop)
        };
        append(&mut storage.log.clone(), blank(0)).await;
        replica.apply(blank(0)).unwrap();
        take_view().unwrap();
        append(&mut storage.log.clone(), blank(1)).await;
        replica.apply(blank(1)).unwrap();
        replica.fail("the disk was full".to_owned());
        assert!(take_view().is_err());
        let saved = storage.state.applied(SHARD).unwrap().unwrap();
        assert_eq!(saved.applied.index, 0);
    }

    fn at(index: u64) -> AppliedState {
        AppliedState {
            format: 1,
            leaders: Vec::new(),
            marks: crate::storage::history::Marks::default(),
            applied: blank(index).log_id,
            membership: StoredMembership::default(),
            slot: Slot::A,
            installed: None,
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn tables_that_are_ahead_of_the_log_are_refused() {
        let directory = tempfile::tempdir().unwrap();
        let storage = open(directory.path());
        storage
            .state
            .save(SHARD, &at(5), Changes::default())
            .unwrap();
        assert!(matches!(
            load(&storage),
            Err(StoreError::LostEntry { index: 0, .. })
        ));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_purged_log_without_a_state_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let mut storage = open(directory.path());
        for index in 0..10 {
            append(&mut storage.log, blank(index)).await;
        }
        storage.log.purge(blank(4).log_id).await.unwrap();
        assert!(matches!(
            load(&storage),
            Err(StoreError::LostState { purged: 4, .. })
        ));
        storage
            .state
            .save(SHARD, &at(4), Changes::default())
            .unwrap();
        load(&storage).unwrap();
    }

    /// Earlier versions could delete that entry along with the file of the entries before it.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_missing_first_entry_is_skipped_if_the_state_covers_it() {
        let directory = tempfile::tempdir().unwrap();
        {
            let storage = open(directory.path());
            let mut batch = db::LogBatch::default();
            batch.purge(SHARD, &blank(4).log_id);
            for index in 6..10 {
                batch.put_entry(SHARD, index, &encode_entry(&blank(index)));
            }
            storage.log_db.write_synced(batch).unwrap();
            storage
                .state
                .save(SHARD, &at(7), Changes::default())
                .unwrap();
            storage.state.flush().unwrap();
        }
        let verified = crate::verify(directory.path(), &owner()).unwrap();
        assert_eq!(verified[0].log, Some((7, 9)));

        let mut storage = open(directory.path());
        load(&storage).unwrap();
        let entries = storage.log.try_get_log_entries(..).await.unwrap();
        assert_eq!(entries, [7, 8, 9].map(blank));
        append(&mut storage.log, blank(10)).await;

        // The new start of the log is also stored on disk.
        let again = LogStore::open(
            SHARD,
            Arc::clone(&storage.log_db),
            storage.writer.clone(),
            None,
        );
        let state = again.unwrap().get_log_state().await.unwrap();
        assert_eq!(state.last_purged_log_id, Some(blank(6).log_id));
        assert_eq!(state.last_log_id, Some(blank(10).log_id));
    }

    /// A crash between the installation of a snapshot and what openraft then does to the log.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_log_that_ends_before_an_installed_snapshot_or_contradicts_it_starts_again() {
        let installed = AppliedState {
            installed: Some(blank(20).log_id),
            ..at(20)
        };
        // The log ends before the snapshot; ends before it with a higher term; has a conflicting
        // entry.
        let ends = [(1, 10), (2, 10), (2, 25)];
        for (term, last) in ends {
            let directory = tempfile::tempdir().unwrap();
            let mut storage = open(directory.path());
            for index in 0..=last {
                let mut entry = blank(index);
                entry.log_id.leader_id = LeaderId::new(term, 1);
                append(&mut storage.log, entry).await;
            }
            storage
                .state
                .save(SHARD, &installed, Changes::default())
                .unwrap();
            let replica = load(&storage).unwrap();
            replica.align_log().await.unwrap();
            let state = storage.log.get_log_state().await.unwrap();
            assert_eq!(state.last_log_id, Some(installed.applied));
            assert_eq!(state.last_purged_log_id, Some(installed.applied));
            append(&mut storage.log, blank(21)).await;

            let again = LogStore::open(
                SHARD,
                Arc::clone(&storage.log_db),
                storage.writer.clone(),
                None,
            );
            let state = again.unwrap().get_log_state().await.unwrap();
            assert_eq!(state.last_log_id, Some(blank(21).log_id));
            assert_eq!(state.last_purged_log_id, Some(installed.applied));
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_log_that_holds_an_installed_snapshots_last_entry_stays() {
        let directory = tempfile::tempdir().unwrap();
        let mut storage = open(directory.path());
        for index in 0..=25 {
            append(&mut storage.log, blank(index)).await;
        }
        let installed = AppliedState {
            installed: Some(blank(20).log_id),
            ..at(20)
        };
        storage
            .state
            .save(SHARD, &installed, Changes::default())
            .unwrap();
        load(&storage).unwrap().align_log().await.unwrap();
        assert_eq!(storage.log.last_log_id(), Some(blank(25).log_id));
    }

    /// A replica that has applied one session of a client, and is saved and durable.
    async fn filled(storage: &mut Storage) -> Arc<Replica> {
        let replica = Arc::new(load(storage).unwrap());
        for index in 0..20 {
            let command = crate::model::encoding::encode_command(&Command::NodeUp {
                node: NodeId(1 + u16::try_from(index).unwrap()),
                replica: None,
            });
            let batch = Batch {
                proposer: ProposerId::Idempotent,
                sequence: 0,
                leader_time: Timestamp::ZERO,
                commands: vec![command],
            };
            let proposal = Proposal::new(Timestamp::ZERO, vec![EncodedBatch::new(batch)]);
            let mut entry = blank(index);
            entry.payload = EntryPayload::Normal(proposal);
            append(&mut storage.log, entry.clone()).await;
            replica.apply(entry).unwrap();
        }
        replica.make_durable().unwrap();
        replica
    }

    fn digest(replica: &Replica) -> u64 {
        replica.with_machine(|machine| machine.digest().unwrap())
    }

    /// Simulates a crash at two points: while a snapshot is being received, and when it is complete
    /// but not yet live.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_crash_before_the_installation_leaves_the_old_state_and_an_empty_slot() {
        let source_directory = tempfile::tempdir().unwrap();
        let mut source = open(source_directory.path());
        let other = filled(&mut source).await;
        for complete in [false, true] {
            let directory = tempfile::tempdir().unwrap();
            let storage = open(directory.path());
            let replica = Arc::new(load(&storage).unwrap());
            let before = digest(&replica);
            let received = transfer(Arc::clone(&other), &replica).await;
            storage.state.flush().unwrap();
            if complete {
                std::mem::forget(received);
            } else {
                drop(received);
            }
            assert_eq!(storage.state.is_clear(SHARD, Slot::B).unwrap(), !complete);
            drop((replica, storage));

            // `forget` keeps the database open, so check a copy of what is on disk.
            let copy = tempfile::tempdir().unwrap();
            testkit::crash_copy(directory.path(), copy.path());
            let storage = open(copy.path());
            let replica = load(&storage).unwrap();
            assert_eq!(digest(&replica), before);
            assert!(storage.state.is_clear(SHARD, Slot::B).unwrap());
        }
    }

    /// A full disk fails the installation, which later becomes durable anyway.
    #[tokio::test(flavor = "multi_thread")]
    async fn after_a_failed_write_no_snapshot_comes_into_either_slot() {
        let source_directory = tempfile::tempdir().unwrap();
        let mut source = open(source_directory.path());
        let other = filled(&mut source).await;
        let directory = tempfile::tempdir().unwrap();
        let storage = open(directory.path());
        let replica = Arc::new(load(&storage).unwrap());
        let received = transfer(Arc::clone(&other), &replica).await;
        let state = received.state.clone();
        storage
            .state
            .save(SHARD, &state, Changes::default())
            .unwrap();
        drop(received.keep());
        replica.fail("no space left on device".to_owned());

        let head = SnapshotHead {
            format: 1,
            disk_bytes: 0,
            lineage: crate::storage::history::Lineage::default(),
            vote: Vote {
                leader_id: LeaderId::new(1, 1),
                committed: true,
            },
            applied: state.applied,
            membership: state.membership,
        };
        let refused = Reception::begin(&replica, head).err();
        assert!(matches!(refused, Some(ReceptionError::Stopped)));
        assert!(!storage.state.is_clear(SHARD, state.slot).unwrap());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_installed_snapshot_is_the_state_after_a_restart_and_the_old_one_is_gone() {
        let source_directory = tempfile::tempdir().unwrap();
        let mut source = open(source_directory.path());
        let other = filled(&mut source).await;
        let directory = tempfile::tempdir().unwrap();
        {
            let storage = open(directory.path());
            let replica = Arc::new(load(&storage).unwrap());
            // Install twice, so that each slot is live once.
            for live in [Slot::B, Slot::A] {
                let received = transfer(Arc::clone(&other), &replica).await;
                replica.install(received).unwrap();
                assert_eq!(replica.live_slot(), live);
                assert_eq!(digest(&replica), digest(&other));
                assert!(storage.state.is_clear(SHARD, live.other()).unwrap());
            }
            replica.reclaim();
        }
        let mut storage = open(directory.path());
        let replica = load(&storage).unwrap();
        replica.align_log().await.unwrap();
        assert_eq!(digest(&replica), digest(&other));
        let state = storage.log.get_log_state().await.unwrap();
        assert_eq!(state.last_log_id, Some(blank(19).log_id));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn what_waits_for_the_log_to_be_durable_is_saved_with_the_next_save() {
        let directory = tempfile::tempdir().unwrap();
        let mut storage = open(directory.path());
        let replica = load(&storage).unwrap();
        append(&mut storage.log, blank(0)).await;
        replica.apply(blank(0)).unwrap();
        // Committed by a quorum and applied before it is in the local log.
        replica.apply(blank(1)).unwrap();
        replica.save();
        assert_eq!(storage.state.applied(SHARD).unwrap(), None);
        replica.apply(blank(2)).unwrap();
        append(&mut storage.log, blank(1)).await;
        replica.save();
        let saved = storage.state.applied(SHARD).unwrap().unwrap();
        assert_eq!(saved.applied.index, 1);
        append(&mut storage.log, blank(2)).await;
        replica.save();
        let saved = storage.state.applied(SHARD).unwrap().unwrap();
        assert_eq!(saved.applied.index, 2);
    }
}
