//! The contents of a Raft entry: puts and deletes of typed records. Each change keeps its encoded
//! form, so a record is encoded once for the log, the record store and the digest.

use std::sync::Arc;

use muster_model::curves::JobCurves;
use muster_model::routes::Routing;
use muster_model::{
    EventId, JobId, MemberId, Metric, NodeId, ObjectKey, PersonId, RecentUsage, ReplicaId,
    RequestId, StepOutputs, TokenId, Uid, UserName,
};
use serde::{Deserialize, Serialize};

use crate::accounts::NamespaceAccount;
use crate::archive::ArchivedJob;
use crate::codec::{self, CodecError, KeyCodec};
use crate::data::{DataKey, DataRecord, NodeStorage};
use crate::encryption::Encryption;
use crate::people::Person;
use crate::quorum::Quorum;
use crate::record::{
    Contents, Gang, Job, JobStatus, Member, Meta, Node, Object, ObjectEvent, Replica,
    RequestRecord, Revocation, Timer, TimerKey, Token,
};
use crate::routes::Scales;
use crate::table::{Index, Table, TableId};
use crate::training::{Timeline, Training};
use crate::usage::{Allocation, SummaryKey, UsageId, UsageRecord, UsageSummary};

/// An encoded put or delete, as log and record store hold it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    /// The table's id.
    pub table: u8,
    /// The encoded key; keys sort as their records do.
    #[serde(with = "codec::bytes")]
    pub key: Vec<u8>,
    /// The encoded record; `None` for a delete.
    #[serde(with = "codec::optional_bytes")]
    pub value: Option<Vec<u8>>,
}

macro_rules! tables {
    ($($(#[$doc:meta])* $id:literal $field:ident: $variant:ident($key:ty => $value:ty);)*) => {
        /// All tables of the state.
        #[derive(Debug, Clone, PartialEq, Eq, Default)]
        pub struct Tables {
            $($(#[$doc])* pub $field: Table<$key, $value>,)*
        }

        /// A put (with a record) or a delete (without) of one key.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum Change {
            $($(#[$doc])* $variant($key, Option<Arc<$value>>),)*
        }

        impl Change {
            pub(crate) fn write(&self) -> Write {
                match self {
                    $(Self::$variant(key, value) => Write {
                        table: $id,
                        key: key.encode(),
                        value: value.as_deref().map(codec::encode),
                    },)*
                }
            }

            /// Decodes a change.
            ///
            /// # Errors
            /// The table is unknown, or the bytes are not one of its records.
            pub fn read(write: &Write) -> Result<Self, CodecError> {
                match write.table {
                    $($id => Ok(Self::$variant(
                        <$key>::decode(&write.key)?,
                        write.value.as_deref().map(codec::decode).transpose()?.map(Arc::new),
                    )),)*
                    other => Err(CodecError::UnknownTable(TableId(other))),
                }
            }
        }

        impl Tables {
            /// Returns every record as a put, with the index that wrote it.
            ///
            /// The iterators are boxed so that callers do not compile the encoders again.
            pub(crate) fn export(&self) -> impl Iterator<Item = (Index, Write)> + '_ {
                let tables: Vec<Box<dyn Iterator<Item = (Index, Write)> + Send + '_>> = vec![
                    $(Box::new(self.$field.rows().map(|(key, version, value)| {
                        let value = Some(codec::encode(value));
                        (version, Write { table: $id, key: key.encode(), value })
                    })),)*
                ];
                tables.into_iter().flatten()
            }
        }
    };
}

tables! {
    /// Cluster-wide counters.
    1 meta: Meta(() => Meta);
    2 nodes: Node(NodeId => Node);
    /// Jobs as submitted.
    3 jobs: Job(JobId => Job);
    /// The status of each job.
    4 statuses: Status(JobId => JobStatus);
    5 gangs: Gang(JobId => Gang);
    6 replicas: Replica(ReplicaId => Replica);
    7 timers: Timer(TimerKey => Timer);
    /// Outcomes of requests.
    8 requests: Request(RequestId => RequestRecord);
    /// Events by job and number.
    9 events: Event((JobId, EventId) => muster_model::Event);
    /// Members of the coordinator.
    10 members: Member(MemberId => Member);
    11 tokens: Token(TokenId => Token);
    /// Certificate revocations, by subject.
    12 revocations: Revocation(String => Revocation);
    /// API objects other than jobs, stored as they were submitted.
    13 objects: Object(ObjectKey => Object);
    /// The ConfigMap and Secret data of gangs that are preparing.
    14 contents: Contents(JobId => Contents);
    /// Events of API objects, by object and number.
    15 object_events: ObjectEvent((ObjectKey, EventId) => ObjectEvent);
    /// Job metrics, by the uid of the job's first owner, or by the job's own uid if it has no
    /// owner.
    16 metrics: Metrics(Uid => Vec<Metric>);
    /// Checkpoints of jobs whose programs report their steps.
    17 trainings: Training(JobId => Training);
    /// The generation history of jobs that report their steps.
    18 timelines: Timeline(JobId => Timeline);
    /// The quorums of torchft's lighthouses, by `NAMESPACE/NAME`.
    19 quorums: Quorum(String => Quorum);
    /// The outputs of jobs that are steps of pipelines.
    20 outputs: Outputs(JobId => StepOutputs);
    /// The decaying usage of each user's attempts that have ended.
    21 recent_usage: RecentUsage(UserName => RecentUsage);
    /// The attempts that hold resources: a gang under its rank 0, an array's index under itself.
    22 allocations: Allocation(ReplicaId => Allocation);
    /// The attempts that have ended and are not summarized yet.
    23 usage_records: UsageRecord(UsageId => UsageRecord);
    /// The usage of older attempts, by day.
    24 daily_usage: DailyUsage(SummaryKey => UsageSummary);
    /// The usage of older days, by month.
    25 monthly_usage: MonthlyUsage(SummaryKey => UsageSummary);
    /// The Unix id that is reserved for each namespace, by its name.
    26 namespace_accounts: NamespaceAccount(String => NamespaceAccount);
    /// Older jobs that have ended. They have no records in `jobs`, `statuses`, `gangs`, `replicas`
    /// and `events`.
    27 archive: Archived(JobId => ArchivedJob);
    /// What the gateway serves, by the object whose controller published it.
    30 routings: Routing(ObjectKey => Routing);
    /// The replica counts that the autoscaler has decided, by the same keys.
    31 scales: Scales(ObjectKey => Scales);
    /// The data on the nodes' disks.
    32 data: Data(DataKey => DataRecord);
    /// The nodes that have listed their data.
    33 storages: Storage(NodeId => NodeStorage);
    /// People, including those who have been removed.
    34 people: Person(PersonId => Person);
    /// The summaries of the curves of jobs.
    35 curves: Curves(JobId => JobCurves);
    /// The code and the software of jobs.
    36 provenances: Provenance(JobId => crate::Provenance);
    /// The values that `provenances` refer to, by their hashes.
    37 shared_values: SharedValue(String => crate::SharedValue);
    /// The highest number among the deleted runs of each `NAMESPACE/NAME`.
    39 deleted_runs: DeletedRun(String => muster_model::RunNumber);
    /// Present if Secrets are encrypted.
    40 encryption: Encryption(() => Encryption);
}

/// The id of the table that stores the outcomes of requests.
pub const REQUESTS_TABLE: u8 = 8;

/// The changes of one Raft entry, in the order in which they are applied.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Changes {
    list: Vec<(Change, Write)>,
}

impl Changes {
    /// Encodes typed changes and keeps both forms.
    pub fn new(changes: Vec<Change>) -> Self {
        let list = changes.into_iter().map(|change| {
            let write = change.write();
            (change, write)
        });
        Self { list: list.collect() }
    }

    /// Whether nothing changes.
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// How many records change.
    pub fn len(&self) -> usize {
        self.list.len()
    }

    /// The typed changes.
    pub fn iter(&self) -> impl Iterator<Item = &Change> {
        self.list.iter().map(|(change, _)| change)
    }

    /// The encoded changes.
    pub fn writes(&self) -> impl Iterator<Item = &Write> {
        self.list.iter().map(|(_, write)| write)
    }

    pub(crate) fn pairs(&self) -> impl Iterator<Item = &(Change, Write)> {
        self.list.iter()
    }

    /// Adds the changes of a later command.
    pub fn append(&mut self, mut later: Self) {
        self.list.append(&mut later.list);
    }

    /// Encodes the payload of a Raft entry.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(&self.writes().collect::<Vec<_>>())
    }

    /// Decodes the payload of a Raft entry.
    ///
    /// # Errors
    /// The bytes are malformed, or a newer version wrote a table that this version does not know.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let writes: Vec<Write> = codec::decode(bytes)?;
        let list = writes.into_iter().map(|write| Ok((Change::read(&write)?, write)));
        Ok(Self { list: list.collect::<Result<_, CodecError>>()? })
    }
}
