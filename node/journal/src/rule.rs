//! Names of the rules that the code of the journal follows. In test builds, each rule can be
//! broken on purpose, to check that a test then fails. The crate `rules` explains this.

rules::names! {
    GroupBelongsToItsSegment,
    DamagedSyncedGroupIsError,
    ClosedSegmentIsWhole,
    RecordsBeforeDamageAreNotRead,
    DamagedSegmentWaitsForItsLabels,
    DamageStaysKnown,
    EchoOfSealStays,
    UnfinishedWriteIsCutOff,
    UnreadableEndIsError,
    OnlyUnreadableSectorIsLost,
    UnreadableSectorIsReplaced,
    SegmentBelongsToItsOwner,
    RemovedSegmentGetsNoRecords,
    SeenDamageIsReported,
    CutGroupsAreErased,
    UncertainEndIsRewritten,
    SegmentNameIsSynced,
    FailedSyncIsFinal,
    FullDiskIsTemporary,
}
