use clap::Subcommand;
use deploy::remote::audit;
use deploy::remote::fleet::Member;
use deploy::remote::lock::{self, LockStatus};
use monitoring::date::rfc3339;
use serde_json::json;

use crate::cluster;
use crate::error::{Error, Result};
use crate::job::Context;
use crate::ui::{Cell, Style};

/// Show or release the operator lock, which prevents concurrent changes to the cluster.
#[derive(Debug, Subcommand)]
pub enum Action {
    /// Show who holds the lock, since when, and for which command.
    Show,
    /// Release the lock, even if another operator holds it.
    ///
    /// This is rarely needed: a host releases the lock when the command exits, or 30 seconds after
    /// the connection is lost.
    Release,
}

/// Shows the operator lock, or releases it after confirmation. Releasing requires all selected
/// hosts to be reachable.
pub async fn run(action: Action, context: &Context) -> Result<()> {
    let inventory = cluster::load_inventory_quietly(context)?;
    let fleet =
        cluster::connect(context, &inventory, &cluster::select_or_nodes(context, &inventory)?)
            .await;
    let mut errors = fleet.unreachable.clone();
    let read_lock = |member: Member| async move { lock::inspect(&member).await };
    let (found, failed) = fleet.gather(read_lock).await;
    errors.extend(failed);
    if matches!(action, Action::Show) {
        show(&found, context);
        return Error::merge(errors);
    }
    Error::merge(errors)?;
    let found = found.into_iter().find_map(|(_, found)| found);
    let Some(LockStatus { holder, .. }) = found else {
        context.ui.say("no operator holds the lock, so there is nothing to release");
        return Ok(());
    };
    context.ui.confirm(&format!(
        "{} has held the operator lock for {:?} since {}. Release the lock?",
        holder.who, holder.what, holder.since
    ))?;
    let release = |member: Member| async move { lock::force_release(&member).await };
    fleet.all(|_| true, release).await?;
    let entry = audit::Entry {
        id: cluster::random_hex(6)?,
        time: rfc3339(std::time::SystemTime::now()),
        who: audit::operator(),
        cluster: inventory.cluster.name.clone(),
        what: format!("debug lock release (of {} for {})", holder.who, holder.what),
        result: "ok".to_owned(),
        duration_ms: 0,
    };
    audit::append(&fleet, &entry).await;
    context.ui.say(format!("released the lock (audit log entry {})", entry.id));
    Ok(())
}

fn show(locks: &[(Member, Option<LockStatus>)], context: &Context) {
    let items = locks.iter().map(|(member, held)| {
        let (name, live) = (&member.host.name, held.as_ref().is_some_and(|held| !held.is_ending));
        (json!({ "node": name, "lock": held, "live": live }), row(name, held.as_ref()))
    });
    context.print_list("locks", &["NODE", "LOCK", "WHO", "WHAT", "SINCE"], items);
}

/// Returns the table row for the operator lock on the host `name`.
fn row(name: &str, held: Option<&LockStatus>) -> Vec<Cell> {
    let Some(LockStatus { holder, is_ending }) = held else {
        return vec![name.into(), "free".into()];
    };
    vec![
        name.into(),
        if *is_ending { "ending".into() } else { Cell::new("held", Style::Warn) },
        (&holder.who).into(),
        (&holder.what).into(),
        (&holder.since).into(),
    ]
}
