//! Adds the hosts' crash reports to the status when a client request keeps crashing the nodes.

use hosts::Inventory;
use monitoring::health::Problem;
use monitoring::sample::{Failure, Sample};

use crate::discovery::crashes;
use crate::discovery::facts::AllFacts;

/// Marks each crashing node's poll result as `Failure::Crashing`, and returns the problem that
/// causes the crashes. `facts` covers only the hosts that were queried over ssh.
pub(super) fn mark_crashing_nodes(
    inventory: &Inventory,
    samples: &mut [Sample],
    mut facts: AllFacts,
) -> Option<Problem> {
    for sample in samples {
        let host_facts = facts.entry(sample.target.id).or_default();
        if let Ok(reading) = &sample.outcome {
            host_facts.status.get_or_insert_with(|| reading.status.clone());
        }
        if let Some(crash) = host_facts.crashes.as_ref().and_then(|report| report.crash.as_ref()) {
            sample.outcome = Err(Failure::Crashing(crash.to_string()));
        }
    }
    Some(crashes::advice(inventory, &facts)?.problem)
}
