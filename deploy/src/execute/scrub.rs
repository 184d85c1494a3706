//! Triggers a scrub, in which a running node verifies and repairs its files. This is done before
//! stopping a node, because a stopped node can no longer repair them.

use std::fmt;
use std::time::Duration;

use api::admin::Request;
use api::format::pluralize;
use api::messages::{Verb, message};
use api::status::ScrubStatus;

use crate::discovery::cluster_state;
use crate::discovery::preflight::{Finding, Outcome};
use crate::error::{Error, Kind, Result};
use crate::execute::run::Run;
use crate::manage::admin;
use crate::poll::Poll;
use crate::remote::fleet::{Fleet, Member};

/// Maximum time to wait for a scrub. `--settle` can raise it.
const SCRUB_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The result of a scrub. The numbers are file counts.
enum ScrubOutcome {
    Intact,
    Repaired(u64),
    Corrupt(u64),
    Unfinished,
}

impl fmt::Display for ScrubOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let files = |count: &u64| pluralize(*count as usize, "corrupt file");
        match self {
            ScrubOutcome::Intact => write!(f, "all of the node's files are intact"),
            ScrubOutcome::Repaired(count) => {
                write!(f, "the node repaired {}; this disk may fail again", files(count))
            }
            ScrubOutcome::Corrupt(count) => {
                write!(f, "the node has not repaired {} yet", files(count))
            }
            ScrubOutcome::Unfinished => write!(f, "the node has not finished checking its files"),
        }
    }
}

/// Scrubs (verifies and repairs) the files of each running node on the connected hosts, and returns
/// one check result per scrub.
pub async fn scrub_all(fleet: &Fleet) -> Vec<Finding> {
    // Ignore host errors, which the other checks report.
    let (found, _) = fleet.gather(async |member| scrub(&member, SCRUB_TIMEOUT).await).await;
    let mut findings = Vec::new();
    for (member, outcome) in found {
        let Some(outcome) = outcome else { continue };
        let result = match outcome {
            ScrubOutcome::Intact => Outcome::Pass,
            ScrubOutcome::Repaired(_) | ScrubOutcome::Unfinished => Outcome::Warn,
            ScrubOutcome::Corrupt(_) => Outcome::Fail,
        };
        findings.push(Finding::new(&member.host.name, "scrub", result, outcome.to_string()));
    }
    findings
}

/// Asks the node to verify and repair its files. Fails if corruption remains or the scrub times
/// out.
pub(crate) async fn before_stop(run: &Run<'_>, member: &Member) -> Result<()> {
    let name = &member.host.name;
    match scrub(member, run.health_timeout.max(SCRUB_TIMEOUT)).await? {
        Some(ScrubOutcome::Intact) | None => {}
        Some(repaired @ ScrubOutcome::Repaired(_)) => {
            run.progress.warn(vec![message!("{name}: {repaired}").about(name)])
        }
        Some(why) => {
            let error = Error::new(
                Kind::Guard,
                "the node was left running because it might fail to restart",
            );
            return Err(error.on(&**name).because(why).hint(message!(
                "`--settle 10m` allows more time. A repair also needs a leader and free disk \
                 space. To continue without the repair, run ",
                Verb::Stop.on(name),
                " first"
            )));
        }
    }
    Ok(())
}

/// Requests a scrub of all files, and waits for it and any repairs to finish.
/// Returns `None` if the node cannot scrub: it is down or frozen, crashes, or has no data directory.
async fn scrub(member: &Member, timeout: Duration) -> Result<Option<ScrubOutcome>> {
    let poll = Poll::within(timeout, POLL_INTERVAL);
    let Some(before) = read_scrub_status(member).await? else { return Ok(None) };
    let response = admin::request(member, &Request::Scrub).await?.ok();
    let Some(awaited_count) = response.and_then(|it| it["finished_count"].as_u64()) else {
        return Ok(None);
    };
    let mut latest = before;
    while latest.finished_count < awaited_count || latest.corrupt_count > 0 {
        if !poll.next_try().await {
            let count = latest.corrupt_count;
            return Ok(Some(if count > 0 {
                ScrubOutcome::Corrupt(count)
            } else {
                ScrubOutcome::Unfinished
            }));
        }
        match read_scrub_status(member).await? {
            // The counters went backward, so the node restarted, and the new process never received
            // the scrub request.
            Some(now)
                if (now.finished_count, now.age_ms) < (latest.finished_count, latest.age_ms) =>
            {
                return Ok(None);
            }
            Some(now) => latest = now,
            None if latest.corrupt_count == 0 => return Ok(None),
            None => {}
        }
    }
    let count = latest.repaired_count.saturating_sub(before.repaired_count);
    Ok(Some(if count > 0 { ScrubOutcome::Repaired(count) } else { ScrubOutcome::Intact }))
}

async fn read_scrub_status(member: &Member) -> Result<Option<ScrubStatus>> {
    let report = cluster_state::read_one(member.clone()).await?;
    Ok(report.status().filter(|it| !it.is_stuck()).map(|it| it.scrub))
}
