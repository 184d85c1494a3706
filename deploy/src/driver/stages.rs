//! The stages of each operation. Nothing changes before [`Stage::Review`] has passed, and a dry run
//! ends there. A failure ends the command, unless it is that of a service.

use crate::plan::Operation;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Warn about services that have left the inventory, while the hosts' copies still have them.
    FindDepartedServices,
    /// Have the monitor validate its new rules and scrape jobs.
    CheckCustomFiles,
    /// Read all hosts, and plan the nodes.
    PlanNodes,
    PlanMembers,
    PlanUsers,
    PlanServices,
    /// Show all plans, and get the operator's consent to them and their risks.
    Review,
    Silence,
    /// Comes first, so that the users exist before the nodes require a password.
    ChangeUsers,
    /// Comes before any restart, which a failed member could prevent. The gateways follow each change.
    ChangeMembers,
    ChangeNodes,
    ChangeUsersOfStartedNodes,
    ChangeServices,
    /// Make the nodes reject plaintext, once the gateways use TLS.
    FinishEncryption,
}

#[rustfmt::skip]
pub fn of(operation: Operation<'_>) -> &'static [Stage] {
    use Operation::*;
    use Stage::*;
    match operation {
        Up { .. } => &[
            FindDepartedServices, CheckCustomFiles,
            PlanNodes, PlanMembers, PlanUsers, PlanServices, Review,
            ChangeUsers, ChangeMembers, ChangeNodes, ChangeUsersOfStartedNodes,
            ChangeServices, FinishEncryption,
        ],
        Reload | Member(_) => &[
            FindDepartedServices,
            PlanNodes, PlanServices, Review, ChangeNodes, ChangeServices, FinishEncryption,
        ],
        ReplaceCa | Restore { .. } => &[
            PlanNodes, PlanServices, Review, ChangeNodes, ChangeServices, FinishEncryption,
        ],
        Stop { .. } => &[
            PlanNodes, PlanServices, Review, Silence, ChangeNodes, ChangeServices,
        ],
        Start | Restart | Reboot { .. } | RollBack | Destroy => &[
            PlanNodes, PlanServices, Review, ChangeNodes, ChangeServices,
        ],
        Finish | Skip { .. } | RequireTls | Users => &[
            PlanNodes, Review, ChangeNodes,
        ],
    }
}
