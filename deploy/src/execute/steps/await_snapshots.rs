//! Waits until the nodes have replaced their snapshots from an older store version. The nodes do
//! this automatically, so it is safe to interrupt this step.

use api::messages::{Verb, message};

use crate::discovery::cluster_state;
use crate::error::{Error, Kind, Result};
use crate::execute::run::Run;
use crate::plan::Step;
use crate::remote::fleet::Member;

/// Waits until the node has no snapshot older than `store_version`.
pub(crate) async fn run(run: &Run<'_>, member: &Member, store_version: u32) -> Result<()> {
    let name = &member.host.name;
    let poll = cluster_state::poll(run.catch_up_timeout);
    loop {
        run.fail_if_stopped(&Step::AwaitSnapshots { store_version }.describe(run.plan.role).title)?;
        let report = cluster_state::read_one(member.clone()).await?;
        let obstacle = match report.status() {
            Some(status) if status.store_version_on_disk >= store_version => break,
            Some(_) => "the node still has an older snapshot",
            None => "the node is not responding",
        };
        run.progress.tick(name, obstacle);
        if !poll.next_try().await {
            return Err(Error::new(Kind::Unavailable, "the new snapshots are not complete")
                .on(&**name)
                .because(format!("after {:?}: {obstacle}", run.catch_up_timeout))
                .hint(message!(Verb::Logs.on(name), " shows the reason")));
        }
    }
    run.progress.step(name, format!("its data on disk now uses store version {store_version}"));
    Ok(())
}
