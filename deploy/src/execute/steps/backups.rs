//! Installs the backup settings on the hosts, and tests them by sending a backup.

use std::time::Duration;

use api::backup_job::{FailureKind, Report};
use api::messages::{Message, Verb, message};
use paxos_host::protocol::{Boot, SecretsChange, WriteBackupJob};
use tokio::time::Instant;

use crate::artifacts::{backup_job, render};
use crate::digest;
use crate::discovery::{cluster_state, facts};
use crate::error::{Kind, Result};
use crate::execute::run::Run;
use crate::plan::HostPlan;
use crate::poll::Poll;
use crate::remote::fleet::Member;

const ACTION: &str = "send a backup with the new settings";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const START_TIMEOUT: Duration = Duration::from_secs(90);
/// Maximum time to wait for a test backup. The backup job has its own, shorter timeout, so this one
/// only guards against a host that falsely reports a running job.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(48 * 3600);

/// Writes the inventory's backup settings, or removes them from the host if the inventory has none.
pub(crate) async fn write(run: &Run<'_>, member: &Member, _: &HostPlan) -> Result<()> {
    write_settings(run, member, None).await
}

/// Writes the backup settings. If `test_id` is set, the host also sends a backup immediately.
async fn write_settings(run: &Run<'_>, member: &Member, test_id: Option<String>) -> Result<()> {
    let backup = run.inventory.backup.as_ref();
    let request = WriteBackupJob {
        settings: backup.map(|backup| backup_job::settings(backup, test_id)),
        environment: backup.map_or(Ok(SecretsChange::Remove), backup_job::environment)?,
    };
    member.call("write the backup settings", request).await
}

/// Asks the host to send a backup now. The host agent starts the backup job, so this test runs in
/// the same sandbox as all later backups.
pub(crate) async fn send_test_backup(
    run: &Run<'_>,
    member: &Member,
    plan: &HostPlan,
) -> Result<()> {
    let error = || member.session.error(Kind::Remote, ACTION);
    let test_id = digest::random(6).map_err(|cause| error().because(cause))?;
    write_settings(run, member, Some(test_id.clone())).await?;
    run.progress.step(&plan.name, "sending a backup");
    let report = await_completion(run, member, &test_id).await?;
    if let Some(failure) = report.failure {
        let error = error().because(failure.reason).hint(format!(
            "fix [backup], its environment variables or the storage. Only {} received the new \
             settings",
            plan.name
        ));
        let has_sandbox =
            facts::read(member).await.is_ok_and(|it| it.supervisor.boot == Boot::System);
        if failure.kind == FailureKind::CommandFailed && has_sandbox {
            return Err(error.and_hint(sandbox_hint(run, member)));
        }
        return Err(error);
    }
    let file = report.newest.map(|newest| newest.file).unwrap_or_default();
    run.progress.notice(&plan.name, format!("sent {file}"));
    Ok(())
}

fn sandbox_hint(run: &Run<'_>, member: &Member) -> Message {
    let (name, unit) = (&member.host.name, render::setup(run.inventory, &member.host).unit);
    message!(
        "if the storage is a directory on the host: the systemd sandbox hides /home and /tmp, and \
         makes every other directory except data_dir read-only. Prefer storage on another machine. \
         To allow a directory, run `systemctl edit {unit}` as root on {name}, and add the lines \
         [Service] and ReadWritePaths=DIRECTORY. Then run ",
        Verb::Stop.on(name),
        " and ",
        Verb::Start.on(name),
        ". Repeat this for each voter"
    )
}

/// Waits for the result of the test backup `test_id`. Fails if no backup job is seen running for
/// `START_TIMEOUT`.
async fn await_completion(run: &Run<'_>, member: &Member, test_id: &str) -> Result<Report> {
    let poll = Poll::within(COMPLETION_TIMEOUT, POLL_INTERVAL);
    let mut seen_running_at = Instant::now();
    while seen_running_at.elapsed() < START_TIMEOUT && poll.next_try().await {
        run.fail_if_stopped("completion of the backup, which continues on the host")?;
        let node = cluster_state::read_one(member.clone()).await?;
        match node.status().and_then(|status| status.backup.as_ref()) {
            Some(report) if report.test_id.as_deref() == Some(test_id) => return Ok(report.clone()),
            Some(report) if report.is_running => seen_running_at = Instant::now(),
            _ => {}
        }
    }
    let error =
        member.session.error(Kind::Remote, ACTION).because("the backup job reported no result");
    Err(error.hint(message!(Verb::Logs.on(&member.host.name), " shows the reason")))
}
