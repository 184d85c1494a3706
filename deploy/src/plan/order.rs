//! The order in which every command executes its steps.

use super::Step;

/// Defines [`position`] from a list of patterns. The compiler checks that each step appears exactly
/// once.
macro_rules! execution_order {
    ($($step:pat,)+) => {
        /// Returns a step's position in the execution order.
        pub(super) fn position(step: &Step) -> usize {
            match step {
                $($step => {})+
            }
            let is_step = [$(matches!(step, $step)),+];
            is_step.iter().position(|is_step| *is_step).expect("the list is exhaustive")
        }
    };
}

execution_order! {
    // Prepare the hosts.
    Step::Claim,
    Step::Upload { .. },
    Step::SetAside,
    Step::Record,
    // Stop nodes and modify their data.
    Step::Stop,
    Step::StopPrevious { .. },
    Step::SetAsidePrevious,
    Step::CheckNotApplied { .. },
    Step::SkipRequest { .. },
    // Install the release and its settings.
    Step::SetUpSupervisor { .. },
    Step::Deploy { .. },
    Step::WriteAlertSecrets,
    Step::WriteCa,
    Step::WriteAccess { reloads: false },
    Step::WriteAccess { reloads: true },
    Step::RemoveCa,
    // Prepare all new nodes completely before starting any of them.
    Step::CopyBackup(_),
    Step::Format,
    Step::AddLearner,
    Step::WriteInitialMembers,
    Step::WriteCurrentMembers,
    // Running nodes restart only after the other nodes are up.
    Step::RunCommand { .. },
    Step::Start,
    Step::ChangeAddresses { .. },
    Step::WaitHealthy,
    Step::Confirm,
    Step::Restart { .. },
    Step::Reboot { .. },
    // A rollback does not restore a monitor's receivers, so they change after the confirmation.
    Step::ChangeReceivers,
    Step::WriteCustomFiles { .. },
    // Change the membership and the settings in the log.
    Step::CatchUp,
    Step::Promote,
    Step::ReplaceVoter { .. },
    Step::RemoveMember,
    Step::AwaitRemoval,
    Step::ChangeSettings(_),
    Step::RaiseStoreVersion { .. },
    Step::AwaitSnapshots { .. },
    Step::DeclareUsers { is_final: false, .. },
    Step::ChangeUser { .. },
    Step::DeclareUsers { is_final: true, .. },
    // The remaining steps are not needed for a healthy cluster.
    Step::CopyInventory,
    Step::TryBackup,
    Step::SetUpBackups { .. },
    Step::StopBackups,
    // Destroy the data.
    Step::BeginWipe,
    Step::Wipe { .. },
}
