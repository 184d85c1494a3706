//! Runs the command of `restart --run` on one host.

use paxos_host::protocol::{Exec, Output};

use crate::error::{Error, Kind, Result};
use crate::execute::run::Run;
use crate::plan::Step;
use crate::remote::fleet::Member;
use crate::remote::ssh::last_lines;

const LINES_IN_ERROR: usize = 12;

/// The command may bring the machine down, so it runs only if the quorum can spare its nodes.
pub(crate) async fn run(run: &Run<'_>, member: &Member, line: &str, seconds: u64) -> Result<()> {
    let name = &member.host.name;
    let on_machine = run.inventory.hosts.iter().filter(|it| it.shares_machine_with(&member.host));
    let is_rebooted = |id: &u32| {
        let mut steps = run.plan.hosts.iter().filter(|it| it.id == *id).flat_map(|it| &it.steps);
        *id == member.host.id || steps.any(|step| matches!(step, Step::Reboot { .. }))
    };
    run.check_quorum(&on_machine.map(|host| host.id).filter(is_rebooted).collect()).await?;
    run.progress.step(name, "running the command");
    let request = Exec { line: line.to_owned(), as_node: false, seconds };
    let Output { status, stdout, stderr } = member.call("run the command", request).await?;
    if status == 0 {
        run.progress.notice(name, "the command succeeded");
        return Ok(());
    }
    let output = last_lines(&(stdout + &stderr), LINES_IN_ERROR);
    Err(Error::new(
        Kind::Remote,
        "the command failed, so this host and the later ones were not restarted",
    )
    .on(&**name)
    .because(output)
    .because(format!("exit status {status}")))
}
