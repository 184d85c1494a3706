//! Reboots one machine and waits until all nodes have caught up. This step never starts a node: the
//! host must start it at boot, as it would after a power failure.
//!
//! The machine loses its operator lock in the reboot. Meanwhile, the locks on the other hosts keep
//! other operators out.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use paxos_host::protocol::{Holder, Machine, ReadStatus, Reboot, StatusResponse, TakeLock};
use tokio::time::Instant;

use crate::discovery::{facts, machine};
use crate::error::{Error, Kind, Result};
use crate::execute::run::Run;
use crate::execute::steps::exit::unexpected_exit_error;
use crate::execute::steps::wait_healthy;
use crate::plan::{HostPlan, Step};
use crate::poll::Poll;
use crate::remote::fleet::Member;
use crate::remote::lock;
use crate::remote::ssh::SuspendedSession;

/// The delay between ssh login attempts doubles from the minimum to the maximum, because some
/// firewalls block clients that connect too often.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(120);

/// One of the hosts on the machine, with its state before the reboot.
struct RebootingHost<'a> {
    member: &'a Member,
    machine: Machine,
    holder: Holder,
    /// True for a node's host that receives the reboot request. That host stops its node before
    /// rebooting.
    stops_first: bool,
}

/// Reboots the machine that `hosts` share, and waits until all nodes are healthy again.
pub(crate) async fn run(run: &Run<'_>, hosts: &[&HostPlan]) -> Result<()> {
    let mut rebooted = Vec::new();
    for plan in hosts {
        let member = run.fleet.member(plan.id).expect("a plan contains only connected hosts");
        let holder = lock::inspect(member).await?.unwrap_or_default().holder;
        let machine = facts::read(member).await?.machine;
        let stops_first = rebooted.is_empty() && member.host.is_node();
        rebooted.push(RebootingHost { member, machine, holder, stops_first });
    }
    let ids = BTreeSet::from_iter(hosts.iter().map(|host| host.id));
    let reboot_and_wait = async {
        for RebootingHost { member, .. } in rebooted.iter().filter(|it| it.member.host.is_node()) {
            crate::execute::scrub::before_stop(run, member).await?;
        }
        run.check_quorum(&ids).await?;
        let began = Instant::now();
        reboot(run, &rebooted, began).await?;
        run.on_each(hosts, async |run, member, plan| match plan.is_excluded {
            true => Ok(()),
            false => await_node(run, member, began).await,
        })
        .await?;
        wait_healthy::wait_for_all(run, Duration::ZERO).await.map(drop)
    };
    reboot_and_wait.await.map_err(|error| with_remaining_hosts(run, hosts[0], error))
}

/// Sends the reboot request to the first host. While a host is down, a `SuspendedSession` blocks
/// other requests to that host. Returns once all hosts on the machine have booted and `paxosctl`
/// has reacquired their operator locks.
async fn reboot(run: &Run<'_>, hosts: &[RebootingHost<'_>], began: Instant) -> Result<()> {
    let mut suspended_sessions =
        join_all(hosts.iter().map(|host| host.member.session.suspend())).await;
    run.progress.step(&hosts[0].member.host.name, "rebooting");
    let request = Reboot { seconds: run.boot_timeout.min(SHUTDOWN_TIMEOUT).as_secs() };
    match suspended_sessions[0].call("reboot the host", request).await {
        Err(error) if error.kind != Kind::Ssh => return Err(error),
        // The reboot closes the connection, so an ssh error is expected.
        _ => {}
    }
    let waits = hosts
        .iter()
        .zip(suspended_sessions)
        .map(|(host, suspended_session)| await_boot(run, host, suspended_session, began));
    Error::merge(join_all(waits).await.into_iter().filter_map(Result::err).collect())
}

/// Retries the ssh login until the host has booted, then switches the run to the new connection.
async fn await_boot(
    run: &Run<'_>,
    host: &RebootingHost<'_>,
    suspended_session: SuspendedSession<'_>,
    began: Instant,
) -> Result<()> {
    let name = &host.member.host.name;
    let mut pause = BACKOFF_MIN;
    loop {
        tokio::time::sleep(pause).await;
        pause = (2 * pause).min(BACKOFF_MAX);
        run.fail_if_stopped("wait until the host has booted")?;
        let cause = match log_in(host, &suspended_session).await {
            Ok(LoginOutcome::Booted(member)) => {
                suspended_session.resume(member.session).await;
                run.progress
                    .step(name, format!("back online after {} s", began.elapsed().as_secs()));
                return Ok(());
            }
            Ok(LoginOutcome::RequestLost) => {
                return Err(Error::new(Kind::Ssh, "the host did not reboot")
                    .on(&**name)
                    .because("the connection was lost, but the node is still running")
                    .hint("check the host and the network, then run the command again"));
            }
            Err(error) => error.causes.first().map_or(error.headline.clone(), ToString::to_string),
        };
        if began.elapsed() > run.boot_timeout {
            let headline =
                format!("the host did not come back within {:?} of the reboot", run.boot_timeout);
            return Err(Error::new(Kind::Ssh, headline).on(&**name).because(cause).hint(
                "check its console. Once it boots, it starts its node automatically. For slow \
                 hosts, increase `--boot-within`",
            ));
        }
    }
}

enum LoginOutcome {
    /// The host has booted. Holds the new connection, which has reacquired the operator lock.
    Booted(Box<Member>),
    /// The node is still running, so the host never received the reboot request.
    RequestLost,
}

/// Reconnects and checks whether the host has booted. An error means that the host is not back
/// online yet.
async fn log_in(
    host: &RebootingHost<'_>,
    suspended_session: &SuspendedSession<'_>,
) -> Result<LoginOutcome> {
    let member =
        Member { host: host.member.host.clone(), session: suspended_session.connect().await? };
    // While the host is still handling the reboot request, the old connection holds the lock, so
    // this call fails.
    member.call("reacquire the operator lock", TakeLock(host.holder.clone())).await?;
    let host_facts = facts::read(&member).await?;
    if machine::has_booted(&host.machine, &host_facts.machine) {
        Ok(LoginOutcome::Booted(Box::new(member)))
    } else if host.stops_first && host_facts.process.is_some() {
        Ok(LoginOutcome::RequestLost)
    } else {
        Err(Error::new(Kind::Remote, "the host is responding but has not rebooted yet"))
    }
}

/// Waits until the booted host has started its node, which may happen after sshd starts.
async fn await_node(run: &Run<'_>, member: &Member, began: Instant) -> Result<()> {
    let poll = Poll::until(began + run.boot_timeout, POLL_INTERVAL);
    while member.call("read the node's status", ReadStatus).await? == StatusResponse::Stopped {
        run.fail_if_stopped("wait until the host has started its node")?;
        if !poll.next_try().await {
            let headline = format!("the host booted but did not start its {}", member.host.role());
            return Err(Error { headline, ..unexpected_exit_error(member).await });
        }
    }
    Ok(())
}

/// Adds a hint that lists the host `failed` and all hosts that were due to reboot after it.
fn with_remaining_hosts(run: &Run<'_>, failed: &HostPlan, error: Error) -> Error {
    let mut reboots = run.plan.schedule();
    reboots.retain(|it| matches!(it.step, Step::Reboot { .. }));
    let remaining = reboots.iter().flat_map(|it| &it.hosts).skip_while(|host| host.id != failed.id);
    let names = Vec::from_iter(remaining.map(|host| &*host.name)).join(",");
    if failed.steps.iter().any(|step| matches!(step, Step::RunCommand { .. })) {
        return error.and_hint(format!(
            "with `-n {names}`, the same command patches only the remaining hosts"
        ));
    }
    error.and_hint(format!(
        "`paxosctl restart --reboot -n {names}` reboots only the remaining hosts"
    ))
}
