//! The rules of the gateway that tests can break. `ctl/tests/rules.md` explains each of them.

rules::names! {
    ChunkIsSettledBeforeItIsRepeated,
    ChunkWaitsForEarlierReplies,
    SettledRepliesArePassedOnOnce,
    UnknownOutcomeClosesClient,
    MoveBreaksWatch,
    MoveRepeatsQueuedCommands,
    MoveInvalidatesCache,
    BlockedCommandKeepsItsIds,
    ResumptionSkipsSeenFrames,
    VoidTransactionIsQueuedAgain,
    SilentNodeGetsNoWrite,
    OnlyPlainClientShares,
    SharedLinkHasModeOfItsClients,
    ClosedSharedLinkIsSettled,
    SettleSkipsRepliesOfOthers,
    ClientSettlesOnlyItsCommand,
    HangUpVoidsPostponedChunk,
    LateInputHidesNoHangUp,
    PostponedClientIsRead,
    SettledSessionIsNotUsedAgain,
}
