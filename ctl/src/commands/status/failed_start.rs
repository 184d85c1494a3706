//! The hint for a node that cannot start.

use api::messages::message;
use api::start_error::Reason;
use deploy::learn::facts::Facts;
use deploy::learn::start_failure::{DataState, StartFailure};
use hosts::Host;
use monitoring::health::{ClusterStatus, Hint, State};

pub(super) struct FailedStart<'a> {
    host: &'a Host,
    hint: Hint,
    is_fenced: bool,
}

impl<'a> FailedStart<'a> {
    /// Returns `None` for a node that returns its status, because it reports its own problems. A
    /// process alone proves nothing: the host starts a failing node again and again.
    pub(super) fn of(host: &'a Host, facts: &Facts) -> Option<FailedStart<'a>> {
        let failure = StartFailure::of(host, facts).filter(|_| facts.status.is_none())?;
        let (headline, repair) = (failure.headline(host), failure.repair(host, facts));
        let hint = match failure.data() {
            // A rebuild needs a quorum, so the advice for a lost majority can remove this step.
            DataState::Lost => Hint::with_up_or_start(headline, repair),
            DataState::MayBeIntact | DataState::Diverged => message!(headline, ": ", repair).into(),
        };
        Some(FailedStart { host, hint, is_fenced: failure.reason() == Some(Reason::Fenced) })
    }

    /// Shows this hint instead of those about the consequences.
    pub(super) fn add_to(self, status: &mut ClusterStatus) {
        let row = status.rows.iter().find(|row| row.id == self.host.id);
        match row.map(|row| row.state) {
            // The error may be that of an earlier process.
            Some(State::Loading | State::Crashing) => {}
            // The peers may have reported the fence already.
            _ if self.is_fenced => status.replace_advice_to_start(&self.host.name, self.hint),
            _ => status.replace_hints_about(&self.host.name, self.hint),
        }
    }
}
