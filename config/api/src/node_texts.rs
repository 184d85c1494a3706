//! Derives a [`Reason`] from the error messages of release 0.3, which has no `paxos-node diagnose`.
//!
//! No other code may classify a node's error by its message. Delete this module when support for
//! release 0.3 nodes is dropped.

use crate::crash::DataRejection;
use crate::start_error::{Reason, StartError};

/// A distinctive phrase from each message, and the reason it indicates. The first match wins.
const PHRASES: [(&str, Reason); 12] = [
    ("is fenced, because", Reason::Fenced),
    ("computes other data from the log", Reason::ReplayMismatch),
    ("differs from the data of the other members", Reason::Diverged),
    ("belongs to node", Reason::Foreign),
    ("(os error 13)", Reason::Permissions),
    ("(os error 1)", Reason::Permissions),
    ("can be read by other users", Reason::Permissions),
    ("was written by a newer release", Reason::UnsupportedFormat),
    ("but this release reads only version", Reason::UnsupportedFormat),
    (" is damaged: ", Reason::Corrupt),
    // The wording of newer nodes, for the case that their `diagnose` fails.
    (" is corrupt: ", Reason::Corrupt),
    ("cannot load the list of members in", Reason::Corrupt),
];

/// Classifies the output of a failed process. Unrecognized output yields [`Reason::Other`].
pub fn reason_in(output: &str) -> Reason {
    let found = PHRASES.iter().find(|(phrase, _)| output.contains(phrase));
    found.map_or(Reason::Other, |(_, reason)| *reason)
}

/// Converts a data rejection reported by `paxos-node crashes` into a start error.
pub fn from_rejection(rejection: &DataRejection) -> StartError {
    let reason = match reason_in(&rejection.reason) {
        Reason::Other if rejection.is_corruption => Reason::Corrupt,
        reason => reason,
    };
    StartError::new(reason, &rejection.reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_0_3_messages_are_classified() {
        let recorded = [
            (
                "error: cannot open /d/identity   caused by: Permission denied (os error 13)",
                Reason::Permissions,
            ),
            (
                "error: cannot load the list of members in /d. If the file is damaged, replace the \
                 node   caused by: Permission denied (os error 13)",
                Reason::Permissions,
            ),
            ("/d/identity can be read by other users (mode 0644): run", Reason::Permissions),
            ("/d/identity is damaged: its checksum does not match. Nothing", Reason::Corrupt),
            ("/d/identity belongs to node n3 of cluster c0, but the settings", Reason::Foreign),
            ("/d/identity was written by a newer release (schema 2,", Reason::UnsupportedFormat),
            (
                "/d/skipped has version 2, but this release reads only version 1; nothing was \
                 changed. If no other release has run here, the file is damaged: run",
                Reason::UnsupportedFormat,
            ),
            ("n1 is fenced, because its data folder lacks votes that it has", Reason::Fenced),
            ("the data of n2 differs from the data of the other members: n1", Reason::Diverged),
            ("this release computes other data from the log than the", Reason::ReplayMismatch),
            ("cannot read /d/identity: Too many open files (os error 24)", Reason::Other),
        ];
        for (output, reason) in recorded {
            assert_eq!(reason_in(output), reason, "{output}");
        }
    }

    #[test]
    fn corruption_is_also_recognized_in_the_wording_of_newer_nodes() {
        let output = "/d/identity is corrupt: its checksum does not match";
        assert_eq!(reason_in(output), Reason::Corrupt);
    }
}
