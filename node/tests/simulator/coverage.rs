//! The list of rare events that the simulator must reach, such as a power failure during a write.

use std::ops::RangeInclusive;

use node::wire::{Refusal, RefusalCode};
use paxos::Note;

use super::rare::{Counters, rare};

rare! {
    Elected: "a leader was elected",
    TwoLeaders: "two nodes were leader at the same time",
    Adopted: "entries of an earlier leader were adopted",
    GapFilled: "a gap was filled with a no-op",
    AnsweredBehind: "a message was refused, because the peer lacks chosen log entries",
    Killed: "a process was killed",
    PowerCut: "the power of a machine failed",
    CutInWrite: "the power failed during a write",
    TailCut: "an incomplete record at the end of a journal was removed",
    SnapshotWritten: "a snapshot was written",
    SnapshotFailed: "a snapshot could not be written or received",
    SnapshotSyncFailed: "a sync of a snapshot failed",
    SnapshotInstalled: "a snapshot was installed from a peer",
    WritersSlowed: "writers were throttled to let a peer catch up",
    InstallInterrupted: "a process ended while it installed a snapshot",
    StorelessEnded: "a process ended after it had dropped its store for a snapshot",
    StartedFromSnapshot: "a node restarted from a snapshot",
    OlderSnapshotUsed: "a node restarted from its older snapshot",
    SentFromJournal: "evicted entries were read from the journal for a peer",
    AppliedFromJournal: "a starting node applied entries that it did not keep in memory",
    HashRecorded: "a journal recorded a confirmed state hash",
    JournalTrimmed: "a journal was trimmed",
    RotRefused: "a node refused to start on a damaged journal",
    SectorUnreadable: "a sector became unreadable",
    ForeignSegment: "a node got a segment of another node",
    ForeignSnapshot: "a node got a snapshot of another cluster",
    MajorityDamaged: "a majority of the voters had damaged files",
    StartedWithDamage: "a node started with damaged files, and lacked nothing",
    StartedWithLostSlots: "a node started with damaged files, and needed slots from a peer",
    RepairInterrupted: "the power failed during a repair",
    ScrubFoundDamage: "a running node had files to repair",
    SlotsOnNoNode: "the cluster stopped, because no node could supply lost slots",
    DiskLost: "a disk was lost",
    FormattedAgain: "a node was formatted again",
    ForeignDisk: "a node got a copy of another node's disk",
    IdentityRefused: "a node refused to start on a disk that is not its own",
    OlderCopy: "a disk lost its newest records",
    Fenced: "a node was fenced",
    NoWitness: "a node with an older disk reached no peer that knew better",
    OnlyWitnessOfThree: "the only witness among three voters fenced a node",
    OnlyWitnessOfFive: "the only witness among five voters fenced a node",
    OutsiderRefused: "a node was refused because it is not a member",
    Introduced: "two processes introduced themselves to each other",
    DiskFull: "a disk was full",
    FullRefused: "a write was refused because of a full disk",
    SyncFailed: "a node stopped after a failed sync",
    GreyNode: "a node could not accept entries because of a slow disk",
    SlowDisk: "a sync was slow because of a slow disk",
    SlowSync: "a single sync was slow",
    SlowLeaderLeft: "a leader with a slow disk stopped leading",
    FullLeaderLeft: "a leader with a full disk stopped leading",
    Stopped: "a process stopped after a signal",
    Paused: "a process was paused",
    WallClockJumped: "a wall clock jumped",
    LinksCut: "links were cut",
    OneWay: "links were cut in one direction",
    QuorumLoss: "all links were cut except those of one node",
    ConstrainedElection: "the only node with links to all others was behind",
    Chained: "the nodes formed a row, and only neighbours were connected",
    Moved: "a client was redirected",
    Overdue: "a request was refused because it had waited too long, or with `BUSY`",
    DataThreadHeld: "the data thread of a node was held up",
    BatchResent: "a node sent one of its batches again",
    BatchVoid: "a batch in the log was void",
    EntryVoid: "an entry of an earlier leader was void",
    ClosedForSnapshot: "a connection was closed because a snapshot covered its write",
    HandedOver: "a leader transferred its leadership",
    HandoverGivenUp: "a leadership transfer did not succeed in time",
    HandoverRefused: "a leadership transfer was refused",
    Leased: "a leader got a lease",
    LeasedRead: "a read was served under a lease",
    LeaseRefused: "a read arrived while the leader had no lease",
    RoundRead: "a read was served after a quorum round, or in a batch",
    FollowerRead: "a follower served a read",
    Queued: "a higher ballot had to wait for the end of a lease",
    TransactionDone: "a transaction was executed",
    TransactionAborted: "a transaction was aborted because a watched key had changed",
    TransactionRefused: "a transaction was refused because one of its commands was refused",
    EncodedDone: "a checked command on another type than a string was executed",
    VariedDone: "a random command of any type, or a script, was executed",
    WokenBlpop: "a push woke a `BLPOP`",
    WokenBlmove: "a push woke a `BLMOVE`",
    WokenBzpopmin: "a push woke a `BZPOPMIN`",
    WokenXreadgroup: "a push woke an `XREADGROUP`",
    WokenFromOtherNode: "a push woke a waiter at another node",
    LostRace: "a waiter lost an element to a waiter at another node",
    SleptAgain: "a woken pop got nothing, and slept again",
    PopTimedOut: "a blocked pop timed out",
    WaiterSurvivedElection: "a waiter slept through an election, and then got an element",
    WaiterSurvivedSnapshot: "a waiter slept through a snapshot install, and then got an element",
    ChannelMessage: "a subscriber of a channel got a message",
    PatternMessage: "a subscriber of a pattern got a message",
    SubscriberSurvivedElection: "a subscriber stayed through an election, and then got a message",
    SubscriberClosedForSnapshot: "a subscriber was closed because its node got a snapshot",
    SingleFaultHidden: "no client of a gateway noticed a single fault",
    GatewayFollowedMembers: "gateways followed the replacement of a member",
    ChunkOfSeveral: "a chunk of several commands was executed",
    ChunkCut: "a node ended a chunk before its last command",
    SharedChunk: "the writes of several clients were executed as one chunk",
    SharedTransaction: "a transaction was executed on a shared link",
    SharedPop: "a blocking pop got its element on a shared link",
    SharedRead: "a read was answered on a shared link",
    LeftSharedChunk: "a gateway closed a shared link with an open chunk",
    LeftInFrame: "a gateway left a node in the middle of a frame",
    LeftInChunk: "a gateway left a node with a partly answered chunk",
    LeftBlocked: "a gateway left a node with a blocked command",
    LeftInSettle: "a gateway left a node that was settling a chunk",
    SettledExecuted: "a chunk was settled as executed",
    SettledVoid: "a chunk was settled as void",
    LateCopyVoid: "the late copy of a settled chunk was not executed",
    MissedMessageResumed: "a moved subscriber got a message that it had missed",
    ResumedInsideMessage: "a subscriber moved between two frames of one message",
    ChunkDeclined: "a node declined a chunk that began with a transaction or a pop",
    LeftInSharedTransaction: "a gateway closed a shared link with a partly answered transaction",
    SettledSharedPipeline: "a client settled a shared chunk, and got several replies",
    SettledUnknown: "a node did not know the replies of a chunk",
    ClosedInDoubt: "a gateway closed a client because no node knew its outcome",
    ClosedBeforeGap: "a gateway closed a subscriber because no node had its messages",
    ClosedWithoutService: "a gateway closed a client because no node served in time",
    GatewayCrashed: "a gateway crashed",
    MemberAdded: "a new learner was requested",
    LearnerPromoted: "the promotion of a learner was requested",
    MembersSwapped: "the replacement of members was requested",
    MemberRemoved: "the removal of a member was requested",
    LeaderRemoved: "the removal of the leader was requested",
    ChangeRefused: "a configuration change was refused",
    SettingsAsked: "new cluster settings were requested",
    LostReplaced: "a voter that had lost its disk was replaced",
    LeaseChanged: "new lease settings were chosen",
    VersionRaised: "a newer store version was chosen",
    ConfigurationKnown: "a node learned a new configuration",
    ConfigurationAdopted: "a new leader found a configuration that was not chosen yet",
    StaleTally: "a newer configuration ended a ballot that already had votes",
    UnknownConfiguration: "a message was ignored because of its unknown configuration",
    Tombstone: "a removed node wrote its tombstone",
    ExperimentSlowLeader: "experiment: another node led while the leader's disk was slow",
    ExperimentFullLeader: "experiment: another node led while the leader's disk was full",
    ExperimentFullDisks: "experiment: a deletion succeeded while all disks were full",
    ExperimentStopLeader: "experiment: another node led when the leader was told to stop",
    ExperimentQuorumLoss: "experiment: the only node with all its links led",
    ExperimentConstrainedElection: "experiment: the only node with all its links led although it was behind",
    ExperimentChained: "experiment: a node with a quorum led in a row of nodes",
    ExperimentMuteLeader: "experiment: another node led when no node received the leader's messages",
    ExperimentDeafLeader: "experiment: another node led when the leader received no messages",
    ExperimentOlderCopy: "experiment: the peers refused an older copy of a disk",
    ExperimentLostDisk: "experiment: a node without its disk was replaced by a new node",
    ExperimentDamagedMajority: "experiment: all nodes but one were damaged, all crashed, and the cluster served",
    ClosedUnanswered: "a connection closed while requests had no reply",
    ImpatientLongScript: "a client with a short timeout sent a long script",
    ClientGaveUp: "a client gave up waiting",
    Expired: "a key with a time to live had expired",
    NotYetExpired: "a key with a time to live still existed",
}

pub type Coverage = Counters<Rare>;

/// Events that this simulator reaches only once in thousands of runs. So the simulator of the
/// protocol must reach them instead.
pub const LEFT_TO_PROTOCOL: &[Rare] = &[Rare::StaleTally];

/// The events of blocked clients and subscribers. Even a quick run must reach them.
pub const OF_ACTORS: RangeInclusive<Rare> = Rare::WokenBlpop..=Rare::SubscriberClosedForSnapshot;

/// The events of damaged disks that a few runs must reach.
pub const OF_DAMAGE: RangeInclusive<Rare> = Rare::RotRefused..=Rare::ScrubFoundDamage;

/// The events of forgetful nodes that a few runs must reach.
pub const OF_FENCING: RangeInclusive<Rare> = Rare::OlderCopy..=Rare::OnlyWitnessOfFive;

/// The events of gateways that a few runs with one fault at a time must reach.
pub const OF_GATEWAYS: RangeInclusive<Rare> = Rare::SingleFaultHidden..=Rare::MissedMessageResumed;

impl Coverage {
    pub fn refused(&mut self, refusal: &Refusal) {
        self.add(Rare::OutsiderRefused, u64::from(refusal.code == RefusalCode::NotAMember));
    }

    pub fn note(&mut self, note: &Note) {
        match note {
            Note::Elected { adopted, noops, .. } => {
                self.count(Rare::Elected);
                self.add(Rare::Adopted, *adopted);
                self.add(Rare::GapFilled, *noops);
            }
            Note::AnsweredBehind { .. } => self.count(Rare::AnsweredBehind),
            Note::ConfigurationKnown { .. } => self.count(Rare::ConfigurationKnown),
            Note::ConfigurationAdopted { .. } => self.count(Rare::ConfigurationAdopted),
            Note::TallyVoided { .. } => self.count(Rare::StaleTally),
            Note::UnknownConfiguration { .. } => self.count(Rare::UnknownConfiguration),
            Note::Released { .. } => self.count(Rare::HandedOver),
            Note::HandoverGivenUp { .. } => self.count(Rare::HandoverGivenUp),
            Note::Leased { .. } => self.count(Rare::Leased),
            Note::Queued { .. } => self.count(Rare::Queued),
            _ => {}
        }
    }
}
