//! The rare events that the simulator must cover, such as a power failure during a write.

use std::ops::RangeInclusive;

use node::wire::{Rejection, RejectionCode};
use paxos::Note;

use super::rare::{Counters, rare};

rare! {
    Elected: "a leader was elected",
    TwoLeaders: "two nodes were leader at the same time",
    Adopted: "entries from an earlier leader were adopted",
    GapFilled: "a gap was filled with a no-op",
    RepliedBehind: "a message was rejected because the peer is missing chosen log entries",
    Killed: "a process was killed",
    PowerCut: "a machine lost power",
    CutInWrite: "the power failed during a write",
    TailCut: "a torn record at the end of a journal was removed",
    SnapshotWritten: "a snapshot was written",
    SnapshotFailed: "a snapshot could not be written or received",
    SnapshotSyncFailed: "a snapshot fsync failed",
    SnapshotInstalled: "a snapshot was installed from a peer",
    WritersSlowed: "writers were throttled to let a peer catch up",
    InstallInterrupted: "a process died while installing a snapshot",
    StorelessEnded: "a process died after dropping its store for a snapshot",
    StartedFromSnapshot: "a node restarted from a snapshot",
    OlderSnapshotUsed: "a node restarted from its older snapshot",
    SentFromJournal: "evicted entries were read from the journal for a peer",
    AppliedFromJournal: "a starting node applied entries that it did not keep in memory",
    HashRecorded: "a journal recorded a confirmed state hash",
    JournalTrimmed: "a journal was trimmed",
    RefusedCorruptJournal: "a node refused to start on a corrupt journal",
    SectorUnreadable: "a sector became unreadable",
    ForeignSegment: "a node got a segment from another node",
    ForeignSnapshot: "a node got a snapshot from another cluster",
    MajorityCorrupt: "a majority of the voters had corrupt files",
    StartedWithCorruption: "a node started with corrupt files but lost no slots",
    StartedWithLostSlots: "a node started with corrupt files and needed slots from a peer",
    RepairInterrupted: "the power failed during a repair",
    ScrubFoundCorruption: "a running node had files to repair",
    SlotsOnNoNode: "the cluster stopped because no node could supply lost slots",
    DiskLost: "a disk was lost",
    Reformatted: "a node was reformatted",
    ForeignDisk: "a node got a copy of another node's disk",
    IdentityRefused: "a node refused to start on a disk that is not its own",
    StaleDisk: "a disk lost its newest records",
    Fenced: "a node was fenced",
    NoWitness: "a node with a stale disk reached no witness",
    OnlyWitnessOfThree: "the only witness among three voters fenced a node",
    OnlyWitnessOfFive: "the only witness among five voters fenced a node",
    NonMemberRejected: "a node was rejected because it is not a member",
    Introduced: "two processes completed a handshake",
    DiskFull: "a disk was full",
    FullDiskRejected: "a write was rejected because of a full disk",
    SyncFailed: "a node stopped after a failed fsync",
    CannotAccept: "a node could not accept entries because of a slow disk",
    SlowDisk: "an fsync was slow because of a slow disk",
    SlowSync: "a single fsync was slow",
    SlowLeaderLeft: "a leader with a slow disk stepped down",
    FullLeaderLeft: "a leader with a full disk stepped down",
    Stopped: "a process stopped after a signal",
    Paused: "a process was paused",
    ClocksStopped: "a machine was paused together with its clocks",
    WallClockJumped: "a wall clock jumped",
    LinksCut: "links were cut",
    OneWay: "links were cut in one direction",
    QuorumLoss: "all links were cut except those of one node",
    ConstrainedElection: "the only node with links to all others was behind",
    Chained: "the nodes formed a chain in which only neighbors were connected",
    Moved: "a client was redirected",
    Overdue: "a request timed out or was rejected with `BUSY`",
    DataThreadStalled: "a node's data thread stalled",
    BatchResent: "a node resent one of its batches",
    BatchVoid: "a batch in the log was void",
    EntryVoid: "an entry from an earlier leader was void",
    ClosedForSnapshot: "a connection was closed because a snapshot covered its write",
    TransferredLeadership: "a leader transferred its leadership",
    TransferTimedOut: "a leadership transfer timed out",
    TransferRejected: "a leadership transfer was rejected",
    Leased: "a leader got a lease",
    LeasedRead: "a read was served under a lease",
    LeaseRejected: "a read arrived while the leader had no lease",
    RoundRead: "a read was served after a quorum round, or in a batch",
    FollowerRead: "a follower served a read",
    TentativeRead: "a leader replied to a read that its gateway confirms",
    TentativeDiscarded: "a gateway discarded tentative replies",
    Queued: "a higher ballot had to wait for a lease to expire",
    TransactionDone: "a transaction was executed",
    TransactionAborted: "a transaction was aborted because a watched key had changed",
    TransactionRejected: "a transaction was discarded because one of its commands was rejected",
    EncodedDone: "a checked command on a non-string type was executed",
    VariedDone: "a random command of any type, or a script, was executed",
    WokenBlpop: "a push woke a `BLPOP`",
    WokenBlmove: "a push woke a `BLMOVE`",
    WokenBzpopmin: "a push woke a `BZPOPMIN`",
    WokenXreadgroup: "a push woke an `XREADGROUP`",
    WokenFromOtherNode: "a push woke a waiter on another node",
    LostRace: "a waiter lost an element to a waiter on another node",
    BlockedAgain: "a woken pop got nothing and blocked again",
    PopTimedOut: "a blocked pop timed out",
    WaiterSurvivedElection: "a waiter stayed blocked through an election and then got an element",
    WaiterSurvivedSnapshot: "a waiter stayed blocked through a snapshot install and then got an element",
    ChannelMessage: "a channel subscriber got a message",
    PatternMessage: "a pattern subscriber got a message",
    SubscriberSurvivedElection: "a subscriber stayed connected through an election and then got a message",
    SubscriberClosedForSnapshot: "a subscriber was closed because its node got a snapshot",
    SingleFaultHidden: "a single fault was hidden from all gateway clients",
    GatewayFollowedMembers: "gateways followed the replacement of a member",
    ChunkOfSeveral: "a chunk of several commands was executed",
    ChunkCut: "a node ended a chunk before its last command",
    SharedChunk: "the writes of several clients were executed as one chunk",
    SharedTransaction: "a transaction was executed on a shared upstream connection",
    SharedPop: "a blocking pop got its element on a shared upstream connection",
    SharedRead: "a read was served on a shared upstream connection",
    Multicast: "several subscribers got one copy of a message",
    LeftSharedChunk: "a gateway closed a shared upstream connection with a chunk in flight",
    LeftInFrame: "a gateway disconnected from a node in the middle of a frame",
    LeftInChunk: "a gateway disconnected from a node partway through a chunk's replies",
    LeftBlocked: "a gateway disconnected from a node while a command was blocked",
    LeftInSettle: "a gateway disconnected from a node that was settling a chunk",
    SettledExecuted: "a chunk was settled as executed",
    SettledVoid: "a chunk was settled as void",
    LateCopyVoid: "the late copy of a settled chunk was not executed",
    MissedMessageResumed: "a rerouted subscriber got a message that it had missed",
    ResumedInsideMessage: "a subscriber was rerouted between two frames of one message",
    ChunkDeclined: "a node declined a chunk that began with a transaction or a pop",
    LeftInSharedTransaction: "a gateway closed a shared upstream connection partway through a transaction's replies",
    SettledSharedPipeline: "a client settled a shared chunk and got several replies",
    SettledUnknown: "a node did not have the replies to a chunk",
    ClosedInDoubt: "a gateway closed a client because no node knew its outcome",
    ClosedBeforeGap: "a gateway closed a subscriber because no node had its messages",
    ClosedWithoutService: "a gateway closed a client because no node became available in time",
    GatewayCrashed: "a gateway crashed",
    MemberAdded: "a new learner was requested",
    LearnerPromoted: "the promotion of a learner was requested",
    MembersSwapped: "the replacement of members was requested",
    MemberRemoved: "the removal of a member was requested",
    LeaderRemoved: "the removal of the leader was requested",
    ChangeRejected: "a configuration change was rejected",
    SettingsAsked: "new cluster settings were requested",
    LostReplaced: "a voter that had lost its disk was replaced",
    LeaseChanged: "new lease settings were chosen",
    VersionRaised: "a newer store version was chosen",
    ConfigurationKnown: "a node learned a new configuration",
    ConfigurationAdopted: "a new leader found a configuration that was not chosen yet",
    StaleTally: "a newer configuration ended a ballot that already had votes",
    UnknownConfiguration: "a message was ignored because of its unknown configuration",
    Tombstone: "a removed node wrote its tombstone",
    ExperimentSlowLeader: "experiment: another node became leader while the leader's disk was slow",
    ExperimentFullLeader: "experiment: another node became leader while the leader's disk was full",
    ExperimentFullDisks: "experiment: a deletion succeeded while all disks were full",
    ExperimentStopLeader: "experiment: another node became leader when the leader was told to stop",
    ExperimentQuorumLoss: "experiment: the only fully connected node became leader",
    ExperimentConstrainedElection: "experiment: the only fully connected node became leader although it was behind",
    ExperimentChained: "experiment: a node with a quorum became leader in a chain of nodes",
    ExperimentMuteLeader: "experiment: another node became leader when no node received the leader's messages",
    ExperimentDeafLeader: "experiment: another node became leader when the leader received no messages",
    ExperimentStaleDisk: "experiment: the peers rejected a stale disk",
    ExperimentLostDisk: "experiment: a node that lost its disk was replaced by a new node",
    ExperimentCorruptMajority: "experiment: the cluster recovered after all nodes crashed and all but one had corrupt \
         files",
    ClosedWithPendingRequests: "a connection closed with requests pending",
    LongScriptWithShortTimeout: "a client with a short timeout sent a long script",
    ClientTimedOut: "a client timed out",
    Expired: "a key with a TTL had expired",
    NotYetExpired: "a key with a TTL still existed",
}

pub type Coverage = Counters<Rare>;

/// Events that this simulator reaches only once in thousands of runs. The `paxos` crate's simulator
/// must cover them instead.
pub const LEFT_TO_PROTOCOL: &[Rare] = &[Rare::StaleTally];

/// Blocked-client and subscriber events. Even a quick run must cover them.
pub const ACTOR_EVENTS: RangeInclusive<Rare> = Rare::WokenBlpop..=Rare::SubscriberClosedForSnapshot;

/// Disk corruption events that a few runs must cover.
pub const CORRUPTION_EVENTS: RangeInclusive<Rare> =
    Rare::RefusedCorruptJournal..=Rare::ScrubFoundCorruption;

/// Stale-disk and fencing events that a few runs must cover.
pub const FENCING_EVENTS: RangeInclusive<Rare> = Rare::StaleDisk..=Rare::OnlyWitnessOfFive;

/// Gateway events that a few single-fault runs must cover.
pub const GATEWAY_EVENTS: RangeInclusive<Rare> =
    Rare::SingleFaultHidden..=Rare::MissedMessageResumed;

impl Coverage {
    pub fn refused(&mut self, rejection: &Rejection) {
        self.add(Rare::NonMemberRejected, u64::from(rejection.code == RejectionCode::NotAMember));
    }

    pub fn note(&mut self, note: &Note) {
        match note {
            Note::Elected { adopted, noops, .. } => {
                self.count(Rare::Elected);
                self.add(Rare::Adopted, *adopted);
                self.add(Rare::GapFilled, *noops);
            }
            Note::RepliedBehind { .. } => self.count(Rare::RepliedBehind),
            Note::ConfigurationKnown { .. } => self.count(Rare::ConfigurationKnown),
            Note::ConfigurationAdopted { .. } => self.count(Rare::ConfigurationAdopted),
            Note::TallyVoided { .. } => self.count(Rare::StaleTally),
            Note::UnknownConfiguration { .. } => self.count(Rare::UnknownConfiguration),
            Note::Released { .. } => self.count(Rare::TransferredLeadership),
            Note::TransferTimedOut { .. } => self.count(Rare::TransferTimedOut),
            Note::Leased { .. } => self.count(Rare::Leased),
            Note::Queued { .. } => self.count(Rare::Queued),
            _ => {}
        }
    }
}
