//! The rare events that the protocol simulator must reach, such as a lost batch.

use paxos::{Deposed, Note};

use super::rare::{Counters, rare};

rare! {
    Elected: "a leader was elected",
    TwoLeaders: "two nodes were leader at the same time",
    Adopted: "entries of an earlier leader were adopted",
    GapFilled: "a gap was filled with a no-op",
    ChosenByHint: "a follower learned chosen slots from the leader's report",
    ChosenByMessage: "a value was learned from a Chosen message",
    RepliedBehind: "a message was rejected because the peer is missing chosen entries",
    Rejected: "an older ballot was rejected",
    LostBatch: "a batch was not chosen because another value took its slot",
    SettledAfterDeposed: "a client of a deposed leader still got its reply",
    UnknownBatch: "the outcome of a batch stayed unknown",
    ReadServed: "a read was served",
    ReadRejected: "a read was rejected by a deposed leader",
    WindowFull: "a batch was rejected: too many slots in flight",
    Restarted: "a process was restarted",
    RestartWhilePreparing: "a candidate was restarted in phase 1",
    RestartWhileLeading: "a leader was restarted",
    RecordsLost: "a crash lost unsynced records",
    RecordsSurvived: "unsynced records survived a crash",
    SegmentRecycled: "a journal segment was recycled",
    SnapshotInstalled: "a snapshot was installed from a peer",
    InstallInterrupted: "a process died while installing a snapshot",
    SnapshotIgnored: "a late snapshot was ignored",
    OldSnapshotUsed: "a node restarted from its older snapshot",
    LogGap: "a node lost the snapshot that its trimmed log needs",
    ChunkedPromise: "a promise was sent in several parts",
    PromiseOmitted: "a promise omitted values that the candidate already has",
    Paused: "a process was paused",
    CannotAccept: "a node reported that it cannot accept entries",
    DeposedNacked: "a ballot ended: a peer promised a higher one",
    DeposedOwnPromise: "a ballot ended: its own node promised a higher one",
    DeposedSuperseded: "a ballot ended: a higher one got entries chosen",
    DeposedLostQuorum: "a ballot ended: no quorum",
    DeposedHigherId: "a ballot ended: a node with a higher id can lead",
    DeposedGaveUp: "a ballot ended: phase 1 failed",
    DeposedByTransfer: "a ballot ended: leadership was transferred",
    Leased: "a leader got a lease",
    LeasedRead: "a read was served under a lease",
    LeasedReadInSteps: "a lease was still valid when checked some time after the read",
    LeaseRejected: "the lease had expired when the read was checked",
    Queued: "a higher ballot had to wait for a lease to expire",
    FollowerRead: "a follower served a linearizable read",
    TransferTimedOut: "a leadership transfer timed out",
    DeposedConfiguration: "a leader's ballot ended: a newer configuration",
    CandidateDeposedConfiguration: "a candidate's ballot ended: a newer configuration",
    ConfigurationChosen: "a node learned a new configuration",
    ConfigurationAdopted: "a new leader found a configuration that was not chosen yet",
    UnknownConfiguration: "a message was ignored because its configuration is unknown",
    StaleTally: "a newer configuration ended a ballot that already had votes",
    ChangeRejected: "a configuration change was rejected",
    LeaseTermsOverridden: "a configuration overrode the lease terms in the settings files",
    StoreVersionRaised: "a newer store version was chosen",
    LearnerPromoted: "a node that joined empty became a voter",
    LeaderRemoved: "a leader was removed",
    Tombstone: "a removed node was allowed to stop",
}

pub type Coverage = Counters<Rare>;

impl Coverage {
    pub fn note(&mut self, note: &Note) {
        match note {
            Note::Elected { adopted, noops, .. } => {
                self.count(Rare::Elected);
                self.add(Rare::Adopted, *adopted);
                self.add(Rare::GapFilled, *noops);
            }
            Note::MarkedChosen { count } => self.add(Rare::ChosenByHint, *count),
            Note::RepliedBehind { .. } => self.count(Rare::RepliedBehind),
            Note::Rejected { .. } => self.count(Rare::Rejected),
            Note::Deposed { reason: Deposed::NewConfiguration, led, .. } => self.count(match led {
                true => Rare::DeposedConfiguration,
                false => Rare::CandidateDeposedConfiguration,
            }),
            Note::Deposed { reason, .. } => match reason {
                Deposed::Nacked => self.count(Rare::DeposedNacked),
                Deposed::OwnPromise => self.count(Rare::DeposedOwnPromise),
                Deposed::Superseded => self.count(Rare::DeposedSuperseded),
                Deposed::LostQuorum => self.count(Rare::DeposedLostQuorum),
                Deposed::HigherId => self.count(Rare::DeposedHigherId),
                Deposed::GaveUp => self.count(Rare::DeposedGaveUp),
                Deposed::TransferredLeadership => self.count(Rare::DeposedByTransfer),
                Deposed::NewConfiguration => {}
            },
            Note::Queued { .. } => self.count(Rare::Queued),
            Note::Leased { .. } => self.count(Rare::Leased),
            Note::TransferTimedOut { .. } => self.count(Rare::TransferTimedOut),
            Note::ConfigurationKnown { .. } => self.count(Rare::ConfigurationChosen),
            Note::ConfigurationAdopted { .. } => self.count(Rare::ConfigurationAdopted),
            Note::TallyVoided { .. } => self.count(Rare::StaleTally),
            Note::UnknownConfiguration { .. } => self.count(Rare::UnknownConfiguration),
            Note::Removed { .. } => self.count(Rare::Tombstone),
            Note::Preparing { .. }
            | Note::Following { .. }
            | Note::Tallied { .. }
            | Note::BetterConnected { .. }
            | Note::Slow { .. }
            | Note::Released { .. } => {}
        }
    }
}
