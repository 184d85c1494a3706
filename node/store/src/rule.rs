//! Names of the rules that the store follows. A test can break a rule on purpose, to check that other
//! tests detect it: see the crate `rules`.

rules::names! {
    SnapshotContainsSessions,
    OpenKeepsExistingSession,
    OnlyHigherNumberIsExecuted,
    SettleMakesNumberVoid,
    EmptyAttemptKeepsItsNumber,
    UnknownSessionExecutesNothing,
    UnknownSessionHasUnknownOutcome,
    ExpiryTouchesKey,
    SnapshotContainsKeyVersions,
    TouchedKeyAbortsTransaction,
    TransactionContinuesAfterError,
    StateHashIsVerified,
    ExpiredKeyNeverReturns,
    ReadWaitsForTimeMark,
    EndlessRequestsShareSteps,
    UntriedWriteIsPostponed,
    PostponedRequestsShareSteps,
    PostponedChunkKeepsItsNumber,
    TriedWriteHasLimit,
    LoginKeepsItsShareOfSessions,
    LoginGetsItsShareOfSessions,
    LimitStopsWholeRequest,
    LoginNeedsRightsToSettings,
    RightsAreCheckedAtExecution,
}
