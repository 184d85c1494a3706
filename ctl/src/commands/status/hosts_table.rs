//! The table of hosts in `paxosctl status -o wide`: the process, release and data on each host.

use api::format::{duration, size};
use api::messages::{Verb, message};
use deploy::discovery::facts::{Data, Facts, Identity};
use deploy::protocol::Boot;
use deploy::status::host_problems;
use hosts::{Host, Inventory};
use monitoring::health::{Problem, Relation, Severity};
use serde_json::{Value, json};

use super::Details;
use crate::cluster;
use crate::error::Result;
use crate::job::Context;
use crate::ui::{Cell, Style};

const COLUMNS: [&str; 10] = [
    "NAME",
    "PROCESS",
    "UPTIME",
    "RELEASE",
    "DATA",
    "DISK FREE",
    "AT BOOT",
    "ARCH",
    "DEPLOY DIR",
    "DATA DIR",
];

/// Reads the selected hosts over ssh. A host that cannot be read gets a warning with the reason.
pub(super) async fn read(context: &Context, inventory: &Inventory) -> Result<Details> {
    let hosts = cluster::select(context, inventory)?;
    let fleet = cluster::connect_selected(context, inventory).await?;
    let (facts, errors) = deploy::discovery::facts::survey(&fleet).await;
    let host_json = |host: &&Host| {
        let error = errors.iter().find(|error| error.host.as_deref() == Some(&host.name));
        json!({
            "name": host.name,
            "id": host.id,
            "address": host.address,
            "facts": facts.get(&host.id),
            "changed": facts.get(&host.id).and_then(Facts::modified_part).map(json_name),
            "error": error.map(ToString::to_string),
        })
    };
    let rows = hosts.iter().map(|host| row(host, facts.get(&host.id)));
    let mut problems = Vec::new();
    for error in &errors {
        let name = error.host.as_deref().unwrap_or_default();
        let problem = Problem::new(Severity::Warning, error.message()).related(Relation::Symptom);
        problems.push(problem.advise(message!(Verb::Check.on(name), " shows what to do")));
    }
    for (host, facts) in hosts.iter().filter_map(|host| Some((host, facts.get(&host.id)?))) {
        problems.extend(host_problems(host, facts, facts.status.is_none()));
    }
    Ok(Details {
        json: json!({ "hosts": hosts.iter().map(host_json).collect::<Vec<Value>>() }),
        text: format!("\n{}", context.ui.table(&COLUMNS, rows)),
        problems,
    })
}

/// Maps a modified component's name to its JSON name. The JSON output keeps the old names for
/// compatibility.
fn json_name(part: &str) -> &str {
    match part {
        "binary" => "program",
        "agent" => "watcher",
        other => other,
    }
}

/// Formats a host as a table row, in `COLUMNS` order. `facts` is its observed state, or `None` if
/// the host could not be read.
fn row(host: &Host, facts: Option<&Facts>) -> Vec<Cell> {
    let Some(facts) = facts else {
        return vec![(&host.name).into(), Cell::new("unreachable", Style::Bad)];
    };
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let warn_if = |is_bad: bool| if is_bad { Style::Warn } else { Style::Plain };
    let release = |name: Option<&String>| {
        let (mark, style) = match facts.modified_part() {
            Some(part) => (&*format!(" ({part} changed)"), Style::Bad),
            None => ("", Style::Plain),
        };
        Cell::new(or_dash(name.cloned()) + mark, style)
    };
    let (process, uptime, release) = match &facts.process {
        Some(process) => (
            // If the inventory was edited, the host's id there may differ from the id of the
            // running node.
            match facts.status.as_ref().map(|status| status.id).filter(|id| *id != host.id) {
                Some(id) => Cell::new(format!("pid {}, but node id {id}", process.pid), Style::Bad),
                None => Cell::new(format!("pid {}", process.pid), Style::Good),
            },
            duration(1_000 * process.uptime_seconds),
            release(Some(&process.release)),
        ),
        None => {
            let state = match facts.supervisor.is_agent_running {
                true => Cell::new("crashed, restarting", Style::Bad),
                false => Cell::new("stopped", Style::Warn),
            };
            (
                state,
                "-".to_owned(),
                release(facts.installed.current.as_ref().map(|current| &current.release)),
            )
        }
    };
    let boot = facts.supervisor.boot;
    vec![
        (&host.name).into(),
        process,
        uptime.into(),
        release,
        data_cell(&facts.data_dir.content),
        or_dash(facts.data_dir.disk.as_ref().map(|disk| size(disk.free_bytes))).into(),
        Cell::new(boot.to_string(), warn_if(boot == Boot::None)),
        (&facts.arch).into(),
        host.deploy_dir.display().to_string().into(),
        host.data_dir.display().to_string().into(),
    ]
}

/// Summarizes what a host's data directory holds. The cluster uuid is abbreviated.
fn data_cell(data: &Data) -> Cell {
    match data {
        Data::Blank => "none".into(),
        Data::Identity(Identity { id, cluster_uuid, .. }) => {
            format!("id {id} of {cluster_uuid:.8}").into()
        }
        Data::Unavailable { .. } => Cell::new("temporarily unreadable", Style::Warn),
        Data::Unidentified { files } => Cell::new(format!("{files} unknown files"), Style::Warn),
        Data::Broken { .. } => Cell::new("unreadable", Style::Bad),
    }
}
