//! Bugs that tests inject into the harness code around the replica, such as the journal.

/// A bug injected into the code around the replica, which the checks must detect. The replica
/// itself is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HarnessBug {
    /// A restarted node ignores the promises in its journal.
    ForgetPromise,
    /// A restarted node ignores the accepted entries in its journal.
    ForgetAccepted,
    /// The journal reports records as durable before they are synced.
    SpeakBeforeSync,
    /// A restarted node forgets the rounds of its earlier ballots, so it can reuse a ballot.
    ReuseRounds,
    /// Log entries are trimmed before a snapshot covers them.
    TrimWithoutSnapshot,
    /// A new journal segment starts without a checkpoint, so the promises in recycled segments are
    /// lost.
    NoCheckpoint,
    /// The checkpoint at the start of a new journal segment already includes the effects of the
    /// records that follow it. The checkpoint is synced first, so a crash can keep those effects
    /// and lose the records.
    CheckpointOfWhatFollows,
    /// A received snapshot is reported to the replica before it is on disk.
    InstallBeforeSync,
    /// A restarted node reuses the incarnation number of its previous process, so it assigns the
    /// same batch ids again.
    ReuseIncarnation,
    /// The leader checks its lease before reading the store instead of after.
    LeaseCheckedBeforeRead,
    /// The lease check after a read passes under any ballot's lease, even if that ballot started
    /// after the read.
    LeaseOfAnyBallot,
    /// The leader measures its lease from 30 ms after it sent the heartbeat, so it relies on the
    /// lease for too long.
    HeartbeatStampedLate,
    /// A node measures a lease grant from 30 ms before the leader's heartbeat arrived, so the grant
    /// expires too early.
    GrantStampedEarly,
    /// A snapshot contains the cluster's initial configuration instead of the current one.
    SnapshotOfTheFirstMembers,
    /// A machine's monotonic clock stops while the machine is suspended.
    ClockSleeps,
}

impl HarnessBug {
    pub const ALL: [HarnessBug; 15] = [
        HarnessBug::ForgetPromise,
        HarnessBug::ForgetAccepted,
        HarnessBug::SpeakBeforeSync,
        HarnessBug::ReuseRounds,
        HarnessBug::TrimWithoutSnapshot,
        HarnessBug::NoCheckpoint,
        HarnessBug::CheckpointOfWhatFollows,
        HarnessBug::InstallBeforeSync,
        HarnessBug::ReuseIncarnation,
        HarnessBug::LeaseCheckedBeforeRead,
        HarnessBug::LeaseOfAnyBallot,
        HarnessBug::HeartbeatStampedLate,
        HarnessBug::GrantStampedEarly,
        HarnessBug::SnapshotOfTheFirstMembers,
        HarnessBug::ClockSleeps,
    ];
}
