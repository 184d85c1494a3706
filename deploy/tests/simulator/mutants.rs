//! Breaks each rule of the toolkit, and checks that the simulator notices.

use std::panic::catch_unwind;

use deploy::Rule;

use super::seeded::failure_of;
use super::{members, users};

/// Searches the random histories. `first` only saves time: after a change to the histories, copy it
/// from the output.
#[expect(clippy::print_stdout)]
fn seed_fails(first: u64) -> bool {
    let Some(seed) = (first..1_000).find(|seed| failure_of(*seed).is_some()) else { return false };
    println!("seed {seed} detects the mutant");
    deploy::break_rules(&[]);
    failure_of(seed).is_none()
}

/// For the rules that few random histories need.
fn scenario_fails(scenario: fn()) -> bool {
    catch_unwind(scenario).is_err()
}

#[test]
fn each_broken_rule_is_detected() {
    for rule in Rule::ALL {
        deploy::break_rules(&[rule]);
        let is_detected = match rule {
            Rule::RemovalIsARisk | Rule::HeldNodeIsARisk | Rule::UndeclaredUsersStay => {
                seed_fails(0)
            }
            Rule::StaleInventoryIsARisk => seed_fails(1),
            Rule::StopKeepsQuorum => seed_fails(55),
            Rule::GatewaysFollowEachChange => seed_fails(89),
            Rule::RemovedIdIsNotReused => scenario_fails(members::new_host_gets_no_removed_id),
            Rule::LeftoverIsReported => {
                scenario_fails(members::up_fails_while_a_difference_remains)
            }
            Rule::LockoutOfUserIsARisk => {
                scenario_fails(users::rotation_asks_only_while_clients_use_the_old_password)
            }
        };
        assert!(is_detected, "{rule:?}");
    }
}
