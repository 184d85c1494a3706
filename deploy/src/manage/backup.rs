//! Takes backups: a node writes a snapshot, which is then downloaded to this machine.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use api::admin::Request;
use api::backup::BackupFacts;
use api::format::sanitize_word;
use api::messages::{Verb, message};
use api::status::NodeStatus;
use paxos_host::protocol::Downloaded;
use tokio::io::AsyncWrite;

use crate::discovery::facts::{self, AllFacts, Facts};
use crate::discovery::{cluster_state, crashes};
use crate::error::{Error, Kind, Result};
use crate::manage::admin;
use crate::poll::Poll;
use crate::progress::Progress;
use crate::remote::diagnosis;
use crate::remote::fleet::{Fleet, Member};

/// Initial interval between polls for snapshot progress. It doubles up to `POLL_INTERVAL_MAX`,
/// because the node logs every request.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// Maximum time to wait for a new leader to start serving requests.
const READY_TIMEOUT: Duration = Duration::from_secs(10);
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum time for a snapshot, even if the node reports progress.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(3600);
/// Maximum number of attempts to copy a snapshot. An attempt fails if the node has just replaced
/// the snapshot with a newer one.
const ATTEMPTS: usize = 3;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopiedSnapshot {
    pub node: String,
    pub facts: BackupFacts,
    pub digest: String,
}

/// Writes a backup to `out` that includes every write acknowledged before the call. The snapshot is
/// taken on a follower if possible, to reduce the load on the leader.
pub async fn take(
    inventory: &hosts::Inventory,
    fleet: &Fleet,
    out: &mut (dyn AsyncWrite + Unpin + Send),
    progress: &Progress,
) -> Result<CopiedSnapshot> {
    let action = "copy a snapshot of the cluster";
    let (all_facts, _) = facts::survey(fleet).await;
    let mut warnings = Vec::new();
    for member in &fleet.members {
        for problem in all_facts.get(&member.host.id).iter().flat_map(|facts| &facts.problems) {
            warnings.push(diagnosis::of(&member.host, problem).message());
        }
    }
    progress.warn(warnings);
    let state = cluster_state::read(fleet).await;
    for (member, report) in &state.hosts {
        if let Some(status) = report.status() {
            ensure_same_name(inventory, &member.host.name, &status.cluster, action)?;
        }
    }
    let Some((leader, status)) = state.leader() else {
        let error = state.no_leader(action);
        return Err(match crashes::advice(inventory, &all_facts) {
            Some(advice) => error.hint(advice.problem),
            None => error,
        });
    };
    let first_unchosen = first_unchosen_slot(leader, action).await?;
    let mut followers: Vec<_> = state
        .hosts
        .iter()
        .filter_map(|(member, report)| Some((member, report.status()?)))
        .filter(|(_, other)| other.id != status.id && other.leader == Some(status.id))
        .collect();
    followers.sort_by_key(|(_, other)| other.applied_slot);
    let sources = followers.into_iter().rev().map(|(member, _)| member).chain([leader]);
    // If every node's installation was modified, take the snapshot on the leader anyway: a
    // questionable backup is better than none.
    let source = first_unmodified(sources, &all_facts, progress).unwrap_or(leader);
    let mut attempt = 1;
    loop {
        let snapshot_end = write_snapshot(source, first_unchosen, progress).await?;
        let arguments = vec!["backup".to_owned(), "send".to_owned(), snapshot_end.to_string()];
        let show_progress = progress.transfer(&source.host.name, "copy");
        let has_data = AtomicBool::new(false);
        let on_received = |done, all| {
            has_data.store(true, Ordering::Relaxed);
            show_progress(done, all);
        };
        let received = source.session.download(action, arguments, out, &on_received).await;
        // Do not retry once `out` has received data, because that data would be duplicated. `out`
        // may be a pipe, so it cannot be truncated.
        let may_retry = attempt < ATTEMPTS && !has_data.load(Ordering::Relaxed);
        match received {
            Err(error) if error.kind == Kind::Remote && may_retry => {
                progress.step(&source.host.name, format!("retrying after an error: {error}"));
                attempt += 1;
            }
            received => return snapshot_metadata(action, source, received?),
        }
    }
}

/// Fails if the cluster that a host reports is not the inventory's.
pub fn ensure_same_name(
    inventory: &hosts::Inventory,
    host: &str,
    reported: &str,
    action: &str,
) -> Result<()> {
    let (expected, reported) = (&inventory.cluster.name, sanitize_word(reported));
    if *expected == reported {
        return Ok(());
    }
    Err(Error::new(Kind::Guard, format!("cannot {action}"))
        .on(host)
        .because(format!(
            "the host runs the cluster {reported:.64}, but the inventory describes {expected}"
        ))
        .hint("check that you selected the right inventory, and that its addresses are current"))
}

/// Returns the first host whose node installation has not been modified since `up` created it.
/// Warns about each host that it skips.
fn first_unmodified<'a>(
    members: impl Iterator<Item = &'a Member>,
    all_facts: &AllFacts,
    progress: &Progress,
) -> Option<&'a Member> {
    for member in members {
        let part = all_facts.get(&member.host.id).and_then(Facts::modified_part);
        let Some(part) = part else { return Some(member) };
        let text = format!("warning: the node {part} was modified or deleted after installation");
        progress.step(&member.host.name, text);
    }
    None
}

/// Builds the metadata for a downloaded snapshot.
pub(crate) fn snapshot_metadata(
    action: &str,
    source: &Member,
    Downloaded { head, digest }: Downloaded,
) -> Result<CopiedSnapshot> {
    Ok(CopiedSnapshot {
        node: source.host.name.clone(),
        facts: source.parse(action, &head)?,
        digest,
    })
}

/// Returns the first log slot that is not yet chosen. All acknowledged writes are in lower slots. A
/// new leader does not yet know which entries are chosen, so this first waits until it is serving
/// requests.
pub(super) async fn first_unchosen_slot(leader: &Member, action: &str) -> Result<u64> {
    let error = |kind| leader.session.error(kind, action);
    let poll = Poll::within(READY_TIMEOUT, POLL_INTERVAL);
    loop {
        // Query the admin socket, because the status endpoint may be out of date.
        let response = admin::request(leader, &Request::Status).await?;
        let response =
            response.map_err(|rejection| error(Kind::Remote).because(rejection.message))?;
        let status: NodeStatus = leader.parse(action, &response.to_string())?;
        if status.leader == Some(status.id) && status.is_ready_to_serve {
            return Ok(status.first_unchosen);
        }
        if !poll.next_try().await {
            return Err(error(Kind::Unavailable)
                .because("this node was the leader, but is not serving requests now")
                .hint(
                    "run the command again when the cluster has a leader; `paxosctl status` shows \
                     the current leader",
                ));
        }
    }
}

/// Asks a node to write a snapshot that covers all slots before `below`, and waits until it is
/// complete. Returns the first slot after the snapshot, which may be higher than `below`.
async fn write_snapshot(source: &Member, below: u64, progress: &Progress) -> Result<u64> {
    let error = || source.session.error(Kind::Remote, "write a snapshot");
    let name = &source.host.name;
    let mut last_percent = None;
    let mut pause = POLL_INTERVAL;
    let (began, mut progressed_at) = (Instant::now(), Instant::now());
    loop {
        let (percent, why_unfinished) = match admin::request(source, &Request::Snapshot { below })
            .await?
        {
            Ok(response) => {
                let snapshot_end = response["below"].as_u64().unwrap_or(0);
                if snapshot_end >= below {
                    return Ok(snapshot_end);
                }
                let percent = response["percent"].as_u64().unwrap_or(0);
                progress.tick(name, format!("write a snapshot {percent} %"));
                (percent, "the node has not finished the snapshot; its disk may be full".to_owned())
            }
            Err(rejection) if rejection.is_final => {
                return Err(error()
                    .because(rejection.message)
                    .hint("`paxosctl logs` shows the node's log file"));
            }
            Err(rejection) => (0, rejection.message),
        };
        if last_percent != Some(percent) && began.elapsed() < SNAPSHOT_TIMEOUT {
            progressed_at = Instant::now();
        }
        last_percent = Some(percent);
        if progressed_at.elapsed() > STALL_TIMEOUT {
            return Err(error()
                .because(why_unfinished)
                .because(format!("no progress for {STALL_TIMEOUT:?}"))
                .hint(message!(Verb::Logs.on(name), " shows the reason")));
        }
        tokio::time::sleep(pause).await;
        pause = (2 * pause).min(POLL_INTERVAL_MAX);
    }
}
