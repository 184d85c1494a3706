//! Lets a running node check and repair its files now. After a stop, it could no longer repair them.

use std::time::{Duration, Instant};

use monitoring::format::counted;
use monitoring::status::ScrubStatus;

use crate::error::{Error, Kind, Result};
use crate::fleet::{Fleet, Member};
use crate::preflight::{Finding, Outcome};
use crate::run::Run;
use crate::{admin, cluster_state};

const CHECK_WITHIN: Duration = Duration::from_secs(120);
const BETWEEN_READINGS: Duration = Duration::from_millis(200);

/// Scrubs all connected nodes that run.
pub async fn findings(fleet: &Fleet) -> Vec<Finding> {
    // The other checks report a host that fails.
    let (found, _) = fleet.gather(async |member| scrub(&member, CHECK_WITHIN).await).await;
    let finding = |(member, found): (Member, Option<_>)| {
        let (result, message) = found?;
        Some(Finding { node: member.host.name.clone(), check: "scrub", result, message })
    };
    found.into_iter().filter_map(finding).collect()
}

/// Fails if the node has damage that it does not repair in time.
pub(crate) async fn before_stop(run: &Run<'_>, member: &Member) -> Result<()> {
    let name = &member.host.name;
    match scrub(member, run.healthy_within).await? {
        Some((Outcome::Fail, why)) => {
            let error =
                Error::new(Kind::Guard, "did not stop the node, because it may not start again");
            return Err(error.on(&**name).because(why).hint("`paxosctl status` says what to do"));
        }
        Some((Outcome::Warn, why)) => run.progress.warn(vec![format!("{name}: {why}")]),
        Some((Outcome::Pass, _)) | None => {}
    }
    Ok(())
}

/// Returns `None` if the node cannot scrub: it is down or frozen, has no data folder, or runs release 0.1.
async fn scrub(member: &Member, within: Duration) -> Result<Option<(Outcome, String)>> {
    let deadline = Instant::now() + within;
    let Some(before) = read(member).await? else { return Ok(None) };
    let answer = admin::request(member, &["scrub"]).await?.ok();
    let Some(awaited_count) = answer.and_then(|it| it["finished_count"].as_u64()) else {
        return Ok(None);
    };
    let files = |count| counted(count as usize, "damaged file");
    loop {
        tokio::time::sleep(BETWEEN_READINGS).await;
        let Some(now) = read(member).await? else { return Ok(None) };
        let is_done = now.finished_count >= awaited_count && now.damaged_count == 0;
        if !is_done && Instant::now() < deadline {
            continue;
        }
        let repaired_count = now.repaired_count.saturating_sub(before.repaired_count);
        return Ok(Some(if now.damaged_count > 0 {
            (
                Outcome::Fail,
                format!("the node has not repaired {} within {within:?}", files(now.damaged_count)),
            )
        } else if !is_done {
            (Outcome::Warn, format!("the node has not checked all its files within {within:?}"))
        } else if repaired_count > 0 {
            (
                Outcome::Warn,
                format!(
                    "the node has repaired {}; this disk may fail again",
                    files(repaired_count)
                ),
            )
        } else {
            (Outcome::Pass, "all files of the node are whole".to_owned())
        }));
    }
}

async fn read(member: &Member) -> Result<Option<ScrubStatus>> {
    let report = cluster_state::read_one(member.clone()).await?;
    Ok(report.status().filter(|it| !it.is_stuck()).and_then(|it| it.scrub))
}
