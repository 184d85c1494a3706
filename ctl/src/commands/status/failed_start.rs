//! The hint for a node that cannot start.

use api::messages::message;
use api::start_error::Reason;
use deploy::discovery::facts::Facts;
use deploy::discovery::start_failure::{DataState, StartFailure};
use hosts::Host;
use monitoring::health::{ClusterStatus, Hint, State};

pub(super) struct FailedStart<'a> {
    host: &'a Host,
    hint: Hint,
    /// True if another hint already describes this problem: peers report a fenced node, and a
    /// modified installation triggers a security warning.
    is_reported: bool,
}

impl<'a> FailedStart<'a> {
    /// Returns why the node on `host` failed to start, if it did. Call this only for a node whose
    /// status could not be read, because a running node reports its own problems. The presence of a
    /// node process does not mean that the start succeeded, because the host keeps restarting a
    /// failing node.
    pub(super) fn of(host: &'a Host, facts: &Facts) -> Option<FailedStart<'a>> {
        let failure = StartFailure::of(host, facts)?;
        if let (StartFailure::Installation { .. }, Some(warning)) =
            (&failure, facts.modification_warning(&host.name))
        {
            return Some(FailedStart { host, hint: warning.hint(), is_reported: true });
        }
        let (headline, repair) = (failure.headline(host), failure.repair(host, facts));
        // Mark the repair steps as removable, so that they are dropped if a majority or the whole
        // cluster turns out to be lost. They would not work then: a rebuild needs a quorum, and a
        // start needs an installed node.
        let hint = match failure.data() == DataState::Lost || facts.current.is_none() {
            true => Hint::with_up_or_start(headline, repair),
            false => message!(headline, ": ", repair).into(),
        };
        Some(FailedStart { host, hint, is_reported: failure.reason() == Some(Reason::Fenced) })
    }

    /// Returns true if this start failure explains the host's directory problems, so that they need
    /// no separate hints.
    pub(super) fn explains_directory_problems(&self) -> bool {
        !self.is_reported
    }

    /// Adds this hint to `status`, replacing the hints that only describe symptoms of the failed
    /// start.
    pub(super) fn add_to(self, status: &mut ClusterStatus) {
        let row = status.rows.iter().find(|row| row.id == self.host.id);
        match row.map(|row| row.state) {
            _ if self.is_reported => status.replace_start_hint(&self.host.name, self.hint),
            // Add no hint, because the recorded start error may come from an earlier run of the
            // node.
            Some(State::Loading | State::Crashing) => {}
            Some(State::NonMember) => status.hints.push(self.hint),
            _ => status.replace_hints_about(&self.host.name, self.hint),
        }
    }
}
