//! The operator lock, which allows only one change to a cluster at a time.
//!
//! Each host has its own lock, which `paxos-host` holds on behalf of the command that started it.
//! An operator holds the cluster lock after acquiring the lock on a majority of the hosts. All
//! operators acquire the locks in host id order, so if two try at the same time, one of them fails
//! on the first host.
//!
//! A host rejects any change from a command that does not hold its lock. It releases the lock when
//! the command exits or goes silent, so a crashed laptop does not block other operators for long.

use std::time::Duration;

use api::format::sanitize_text;
use paxos_host::protocol::{
    BreakLock, ReleaseLock, RenewLock, SILENCE_MAX, STOP_TIMEOUT, ShowLock, TakeLock, TestLock,
};
pub use paxos_host::protocol::{Holder, LockStatus};
use tokio::task::JoinSet;

use crate::error::{Error, Kind, Result};
use crate::poll::Poll;
use crate::progress::Progress;
use crate::remote::fleet::{Fleet, Member};

const RENEW_INTERVAL: Duration = Duration::from_secs(5);
const _: () = assert!(RENEW_INTERVAL.as_secs() * 4 < SILENCE_MAX.as_secs());
/// How long a host may take to finish a killed `paxosctl` command's last request. The request may
/// have to stop a node, kill it, and start a new process.
const LAST_REQUEST_TIMEOUT: Duration = Duration::from_secs(STOP_TIMEOUT.as_secs() + 30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Takes the operator lock on the connected hosts, which must be a majority of `total_hosts`. The
/// returned tasks renew the lock until they are dropped. If the lock is lost on a host, `progress`
/// stops the run before its next step.
pub async fn take(
    fleet: &Fleet,
    total_hosts: usize,
    holder: &Holder,
    progress: &Progress,
) -> Result<JoinSet<()>> {
    let needed = total_hosts / 2 + 1;
    if fleet.members.len() < needed {
        let error = Error::new(Kind::Ssh, "cannot take the operator lock")
            .because(format!(
                "the lock must be acquired on at least {needed} of {total_hosts} hosts, but only \
                 {} can be reached",
                fleet.members.len()
            ))
            .hint("make the other hosts reachable, or remove them from the inventory");
        return Err(fleet.unreachable.iter().cloned().fold(error, Error::and));
    }
    let mut order: Vec<_> = fleet.members.iter().collect();
    order.sort_by_key(|member| member.host.id);
    for member in order {
        if let Err(error) = member.call("take the operator lock", TakeLock(holder.clone())).await {
            release(fleet).await;
            return Err(error);
        }
    }
    let tolerated_losses = fleet.members.len() - needed;
    Ok(spawn_renewals(fleet, tolerated_losses, progress))
}

/// Spawns tasks that keep renewing the operator lock on each host. Stops the run if a host reports
/// that the lock is lost, or if the renewal fails on more than `tolerated_losses` hosts.
fn spawn_renewals(fleet: &Fleet, tolerated_losses: usize, progress: &Progress) -> JoinSet<()> {
    let (loss_sender, mut losses) = tokio::sync::mpsc::unbounded_channel();
    let mut tasks = JoinSet::new();
    for member in fleet.members.clone() {
        let loss_sender = loss_sender.clone();
        tasks.spawn(async move { drop(loss_sender.send(renew(&member).await)) });
    }
    let progress = progress.clone();
    tasks.spawn(async move {
        let mut lost_count = 0;
        while let Some(error) = losses.recv().await {
            lost_count += 1;
            if error.kind == Kind::Lock {
                progress.stop(format!("the operator lock was lost: {error}"));
            } else if lost_count > tolerated_losses {
                progress.stop(
                    "the operator lock could not be renewed in time on a majority of the hosts",
                );
            }
        }
    });
    tasks
}

/// Keeps renewing the operator lock on one host. Returns only when a renewal fails, with that
/// error.
async fn renew(member: &Member) -> Error {
    loop {
        tokio::time::sleep(RENEW_INTERVAL).await;
        if member.session.is_busy() {
            continue;
        }
        // Run the request in its own task, so that canceling the renewal does not interrupt it.
        let member = member.clone();
        let renewed =
            tokio::spawn(async move { member.call("renew the operator lock", RenewLock).await });
        if let Ok(Err(error)) = renewed.await {
            return error;
        }
    }
}

/// Releases the operator lock on every host where this `paxosctl` command holds it. If that fails,
/// the host releases it automatically.
pub(crate) async fn release(fleet: &Fleet) {
    fleet.gather(async |member| member.call("release the operator lock", ReleaseLock).await).await;
}

/// Removes from `fleet` the hosts where the operator lock cannot be written, for example because
/// the disk is read-only or hung, and returns their errors. Such a host would make [`take`] fail,
/// so a command must skip it as if it were unreachable.
pub async fn skip_unwritable(fleet: &mut Fleet) -> Vec<Error> {
    let test = async |member: Member| member.call("write the operator lock", TestLock).await;
    let (writable, errors) = fleet.gather(test).await;
    fleet.members = writable.into_iter().map(|(member, ())| member).collect();
    fleet.unreachable.extend(errors.clone());
    errors
}

/// Returns who holds the operator lock on this host, with all strings truncated and sanitized.
/// Returns `None` if the lock is free.
pub async fn inspect(member: &Member) -> Result<Option<LockStatus>> {
    let mut held = member.call("read the operator lock", ShowLock).await?;
    if let Some(LockStatus { holder: Holder { token, who, what, since }, .. }) = &mut held {
        for text in [token, who, what, since] {
            *text = sanitize_text(&format!("{text:.200}"));
        }
    }
    Ok(held)
}

/// Returns the `paxosctl` command that holds the operator lock, or `None` if the lock is free or
/// that command has exited.
pub async fn active_holder(fleet: &Fleet) -> Option<Holder> {
    let (found, _) = fleet.gather(async |member| inspect(&member).await).await;
    let mut found = found.into_iter().filter_map(|(_, held)| held);
    found.find(|held| !held.is_ending).map(|held| held.holder)
}

/// Waits until each host has finished the last request from a `paxosctl` command that has since
/// exited, because that request may still stop a node.
pub async fn await_last_requests(fleet: &Fleet, progress: &Progress) {
    let wait = async |member: Member| {
        let poll = Poll::within(LAST_REQUEST_TIMEOUT, POLL_INTERVAL);
        let mut has_reported = false;
        while inspect(&member).await?.is_some_and(|held| held.is_ending) && poll.next_try().await {
            if !has_reported {
                has_reported = true;
                progress.notice(
                    &member.host.name,
                    "waiting for an earlier command's last request to finish",
                );
            }
        }
        Ok(())
    };
    // Ignore errors: the command's next step will fail for the same reason and report it.
    fleet.gather(wait).await;
}

/// If another `paxosctl` command is currently changing the hosts, adds it to the planning `error`
/// as the likely cause.
pub async fn explain(error: Error, fleet: &Fleet) -> Error {
    match active_holder(fleet).await {
        Some(Holder { who, what, since, .. }) => error
            .because(format!("{who} has been changing the hosts with {what:?} since {since}"))
            .hint(
                "nothing was changed. Run this command again when the other command has finished",
            ),
        None => error,
    }
}

pub async fn force_release(member: &Member) -> Result<()> {
    member.call("release the operator lock", BreakLock).await
}
