//! The named rules that the journal's code enforces. In test builds, each rule can be broken
//! deliberately to verify that a test catches it. See the `rules` crate.

rules::names! {
    GroupBelongsToItsSegment,
    CorruptSyncedGroupIsError,
    ClosedSegmentIsIntact,
    RecordsBeforeCorruptionAreNotRead,
    CorruptSegmentWaitsForItsLabels,
    CorruptionStaysKnown,
    EchoOfSealStays,
    TornWriteIsDiscarded,
    UnreadableEndIsError,
    OnlyUnreadableSectorIsLost,
    UnreadableSectorIsReplaced,
    SegmentBelongsToItsOwner,
    RemovedSegmentGetsNoRecords,
    DetectedCorruptionIsReported,
    DiscardedGroupsAreErased,
    UncertainEndIsRewritten,
    SegmentNameIsSynced,
    FailedSyncIsFinal,
    FullDiskIsTemporary,
}
