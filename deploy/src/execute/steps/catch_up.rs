//! Waits until a new learner has caught up. The nodes are polled at slightly different times while
//! clients keep writing, so slots from the same poll cannot be compared. Instead, the learner must
//! have applied the highest slot that was chosen at the previous poll.

use std::time::Duration;

use api::messages::{Verb, message};
use tokio::time::Instant;

use crate::discovery::cluster_state::{self, NodeReport, NodeState, evaluate};
use crate::error::{Error, Kind, Result};
use crate::execute::run::Run;
use crate::execute::steps::exit::unexpected_exit_error;
use crate::plan::{HostPlan, Step};

/// Interval between progress lines when the output is not a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The step fails if the learner is found stopped more than this long after it was first found
/// stopped.
const DOWN_TIMEOUT: Duration = Duration::from_millis(250);
/// A lost ssh connection is not reestablished, so the step fails if no poll succeeds for this long.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Waits until the new learner has caught up. Fails if it exits, its status cannot be read, or the
/// wait times out.
pub(crate) async fn run(run: &Run<'_>, plan: &HostPlan) -> Result<()> {
    let began = Instant::now();
    let mut printed_at = Instant::now();
    // The highest chosen slot at the previous poll.
    let mut goal_slot = None;
    let mut stopped_at = None;
    let mut unreachable_since = None;
    let poll = cluster_state::poll(run.catch_up_timeout);
    loop {
        run.fail_if_stopped(&Step::CatchUp.describe(run.plan.role).title)?;
        let cluster = cluster_state::read(run.fleet).await;
        let chosen_slot = cluster.chosen_slot().unwrap_or(0);
        let learner = cluster.hosts.iter().find(|(member, _)| member.host.id == plan.id);
        let obstacle = match learner {
            None => "the host is unreachable over ssh".to_owned(),
            Some((member, NodeReport::Stopped)) => {
                // Do not fail immediately, because the host may restart the node after a crash.
                if stopped_at.get_or_insert_with(Instant::now).elapsed() > DOWN_TIMEOUT {
                    return Err(unexpected_exit_error(member).await);
                }
                "the node is not running".to_owned()
            }
            Some((_, NodeReport::Unresponsive)) => "the node is not responding yet".to_owned(),
            Some((_, NodeReport::Running(status)))
                if status.configuration.member(plan.id).is_none() =>
            {
                "the node does not yet know that it is a member".to_owned()
            }
            Some((_, report @ NodeReport::Running(status))) => {
                match evaluate(report, goal_slot.unwrap_or(chosen_slot), 0, true) {
                    NodeState::CaughtUp if goal_slot.is_some() => {
                        let (seconds, slot) = (began.elapsed().as_secs_f64(), status.applied_slot);
                        let text = format!("caught up after {seconds:.1} s, at slot {slot}");
                        run.progress.step(&plan.name, text);
                        return Ok(());
                    }
                    NodeState::Behind(lag) => format!("{lag} slots behind"),
                    other => format!("the node {other}"),
                }
            }
        };
        goal_slot = Some(chosen_slot);
        run.progress.tick(&plan.name, format!("catching up: {obstacle}"));
        if printed_at.elapsed() > PROGRESS_INTERVAL {
            printed_at = Instant::now();
            run.progress.step(&plan.name, format!("catching up: {obstacle}"));
        }
        let has_timed_out = !poll.next_try().await;
        if let Some(error) =
            cluster.unreachable.iter().find(|it| it.host.as_deref() == Some(&plan.name))
        {
            if has_timed_out
                || unreachable_since.get_or_insert_with(Instant::now).elapsed()
                    > UNREACHABLE_TIMEOUT
            {
                return Err(error.clone());
            }
        } else {
            unreachable_since = None;
        }
        if has_timed_out {
            let timeout = run.catch_up_timeout;
            return Err(Error::new(Kind::Unavailable, "the new node has not caught up")
                .on(&*plan.name)
                .because(format!("after {timeout:?}: {obstacle}"))
                .hint(message!(
                    Verb::Logs.on(&plan.name),
                    " shows the reason; use `--catch-up TIME` to wait longer"
                )));
        }
    }
}
