//! The rules that the simulator of the toolkit breaks, to show that it detects their absence.

rules::names! {
    StopKeepsQuorum,
    RemovalIsARisk,
    StaleInventoryIsARisk,
    HeldNodeIsARisk,
    RemovedIdIsNotReused,
    GatewaysFollowEachChange,
    LeftoverIsReported,
    UndeclaredUsersStay,
    LockoutOfUserIsARisk,
}
