//! `paxosctl import FILE`: recovers keys from a backup. A private node on this machine serves the
//! backup, and is the source of the migration.

use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::time::Duration;

use api::format::{pluralize, printable, sanitize_text};
use deploy::artifacts::release::default_binary;
use deploy::status::StatusReader;
use hosts::Inventory;
use migration::{
    Conflict, Effect, Endpoint, ExistingKeys, Operator, Plan, Recovered, Recovery, Side, Summary,
};
use serde_json::{Value, json};

use super::operator::Terminal;
use super::{Options, errors, open_cluster};
use crate::cluster::{self, discovery};
use crate::commands::from_backup::{self, OpenBackup};
use crate::error::{Error, Result};
use crate::job::Context;
use crate::local::{LocalCluster, Spec, ports};

const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The private node's ports are below those that Linux uses for outgoing connections.
const PORTS: std::ops::Range<u16> = 20_000..32_000;

/// Whether the argument names a backup file rather than a server. A mistyped file name counts too,
/// so that its error names the real cause.
pub(super) fn is_file(source: &Path) -> bool {
    let text = source.to_string_lossy();
    match source.metadata() {
        Ok(found) => !found.file_type().is_socket(),
        Err(_) if text.contains("://") => false,
        Err(_) if [".paxos", ".rdb", ".aof"].iter().any(|it| text.ends_with(it)) => true,
        Err(_) => !(text.starts_with('/') || text.contains(':')),
    }
}

pub(super) async fn import(
    options: &Options,
    conflict: Option<Conflict>,
    terminal: &Terminal<'_>,
    context: &Context,
) -> Result<()> {
    if options.follow || options.delete {
        return Err(Error::usage("--follow and --delete need a Redis server as the source")
            .hint("to replace all data with a backup, use `paxosctl restore`"));
    }
    let open_both = async {
        Result::Ok((
            open_cluster(options, None, context).await?,
            serve(options.url.as_ref(), context).await?,
        ))
    };
    let ((_gateway, target), (node, backup)) = tokio::select! {
        opened = Box::pin(open_both) => opened?,
        () = terminal.cancelled() => return Err(errors::interrupted()),
    };
    let source = Endpoint {
        name: "the backup".to_owned(),
        address: node.client_addresses().remove(0),
        tls: None,
        tls_name: None,
        auth_args: vec![discovery::USER.into(), backup.password.clone().into()],
        cli_options: Vec::new(),
        database: None,
    };
    let recovery = Recovery {
        backup_id: format!("{:.16}", backup.facts.state_hash),
        key_count: backup.facts.keys,
        run_id: cluster::random_hex(4)?,
        conflict: conflict.unwrap_or(if options.replace {
            Conflict::Replace
        } else {
            Conflict::Keep
        }),
        is_dry_run: context.global.dry_run,
    };
    let plan =
        Plan { recovery: Some(recovery), ..options.plan(source, target, ExistingKeys::Keep) };
    let recovery = plan.recovery.as_ref().expect("it was just set");
    let recovered = migration::recover(&plan, recovery, terminal).await;
    // The node must exit before its files are removed.
    drop(node);
    let summary = recovered.map_err(|error| {
        let error = terminal
            .take_prompt_error()
            .unwrap_or_else(|| errors::explain(error, &plan, Side::Target));
        terminal.add_state_hints(error)
    })?;
    show_summary(&summary, recovery, context);
    Ok(())
}

/// Fails if a node says that it belongs to another cluster than the inventory's.
pub(super) async fn ensure_same_name(inventory: &Inventory, context: &Context) -> Result<()> {
    let with_ssh = !cluster::is_run_dir(&context.global);
    let samples = StatusReader::new(inventory, with_ssh).await.samples().await;
    let mut statuses = samples.iter().flat_map(|sample| &sample.outcome).map(|it| &it.status);
    statuses.try_for_each(|it| {
        deploy::manage::backup::ensure_same_name(
            inventory,
            &it.name,
            &it.cluster,
            "import the backup",
        )
    })
}

/// Starts a node that serves the backup.
async fn serve(file: &Path, context: &Context) -> Result<(LocalCluster, OpenBackup)> {
    let mut spec = Spec::new(1, Path::new("."), default_binary()?);
    spec.behaviour.history_hours = 0;
    let backup = from_backup::open(file, &mut spec, context).await?;
    // Start at a port that depends on the process, so that concurrent imports do not collide.
    let first = std::process::id() as usize % (PORTS.len() / 8);
    for base_port in PORTS.step_by(4).skip(first) {
        spec.base_port = base_port;
        if ports::describe_conflicts(&spec.addresses()).is_empty() {
            break;
        }
    }
    context.ui.step("import", "loading the backup on this machine");
    let mut node = LocalCluster::start(spec)?;
    node.wait_for_leader(START_TIMEOUT + backup.load_timeout, |_| true).await?;
    Ok((node, backup))
}

fn show_summary(summary: &Summary, recovery: &Recovery, context: &Context) {
    for line in summary.skipped.lines() {
        context.ui.warn(format!("skipped {}", sanitize_text(&line)));
    }
    for sentence in &summary.left_behind {
        context.ui.warn(sanitize_text(sentence));
    }
    let all = &summary.recovered;
    let named = all.iter().filter(|it| recovery.is_dry_run || it.effect != Effect::Added);
    let mut json = json!({ "dry_run": recovery.is_dry_run, "results": show_keys(named, context) });
    json["left_behind"] = json!(summary.left_behind);
    let mut counts = Vec::new();
    for name in ["added", "replaced", "copied", "skipped"] {
        let count = all.iter().filter(|it| describe(it.effect).0 == name).count();
        json[name] = count.into();
        counts.extend((count > 0).then(|| format!("{} {name}", pluralize(count, "key"))));
    }
    let counts = match counts.is_empty() {
        true => "the backup has no matching key that has not expired".to_owned(),
        false => counts.join(", "),
    };
    let preface = if recovery.is_dry_run { "dry run, nothing was changed: " } else { "" };
    context.print(json, format!("{preface}{counts}"));
    let has = |is_wanted: fn(Effect) -> bool| all.iter().any(|it| is_wanted(it.effect));
    if has(|it| matches!(it, Effect::Skipped(_) | Effect::Repeated)) {
        context.ui.hint(match recovery.conflict {
            Conflict::CopyAs(_) => "for another copy, choose another suffix",
            _ => {
                "to recover skipped keys, add --replace or --copy-as SUFFIX. To keep what was \
                 written since a mistake, use `paxosctl undo` instead"
            }
        });
    }
    if let Conflict::CopyAs(suffix) = &recovery.conflict
        && has(|it| it == Effect::Copied)
    {
        context.ui.hint(format!("the name of each copy ends with {suffix}"));
    }
}

/// Prints a line for each key. With `-o json`, returns the keys instead.
pub(super) fn show_keys<'a>(keys: impl Iterator<Item = &'a Recovered>, context: &Context) -> Value {
    let (mut items, mut text) = (Vec::new(), String::new());
    for Recovered { db, key, effect } in keys {
        let (key, (name, detail)) = (printable(key), describe(*effect));
        if context.is_json() {
            items.push(json!({ "db": db, "key": key, "effect": name, "detail": detail }));
            continue;
        }
        let database = if *db > 0 { format!(" in database {db}") } else { String::new() };
        let detail = detail.map(|detail| format!(": {detail}")).unwrap_or_default();
        text += &format!("{name:8} \"{key}\"{database}{detail}\n");
    }
    context.ui.finish_progress();
    if !text.is_empty() {
        context.ui.data(text);
    }
    items.into()
}

fn describe(effect: Effect) -> (&'static str, Option<String>) {
    match effect {
        Effect::Added => ("added", None),
        Effect::Replaced => ("replaced", None),
        Effect::Copied => ("copied", None),
        Effect::Skipped(reason) => ("skipped", Some(reason.to_owned())),
        Effect::Repeated => {
            ("skipped", Some("an earlier run recovered it from this backup".to_owned()))
        }
    }
}
