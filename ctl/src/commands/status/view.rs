//! Lays out the status: one sentence, the three statistics, one table for all roles, and then the
//! problems.

use std::collections::BTreeMap;

use api::format::{duration, millis, pluralize, summarize_names};
use api::service::Role;
use api::status::StandaloneGateway;
use monitoring::health::{ClusterStatus, Health, Row, ServiceState};
use monitoring::sample::ServiceSample;
use serde_json::{Value, json};

use crate::ui::{Cell, Style, Ui, View};

const COLUMNS: [&str; 8] =
    ["NAME", "ROLE", "HOST", "STATE", "LAG", "FSYNC P99", "DISK USED", "VERSION"];
/// The columns that `-o wide` adds.
const WIDE_COLUMNS: [&str; 6] =
    ["BALLOT", "CHOSEN SLOT", "APPLIED SLOT", "ROUND TRIP", "CLIENTS", "UPSTREAM"];
/// Columns to drop on a narrow terminal, in this order.
const OPTIONAL_COLUMNS: [&str; 4] = ["VERSION", "FSYNC P99", "DISK USED", "HOST"];
/// With more gateways than this, those in the same state share a row.
const GATEWAY_ROWS_MAX: usize = 4;

/// Returns the status as JSON, with the headline and with each problem as an object.
pub(super) fn json(status: &ClusterStatus) -> Value {
    let problems = status.problems.iter().map(|problem| {
        json!({
            "severity": if problem.is_warning() { "warning" } else { "problem" },
            "host": problem.host(),
            "cause": problem.cause,
            "advice": problem.advice(),
            "command": problem.next_command().map(ToString::to_string),
        })
    });
    let mut json = json!(status);
    json["headline"] = status.headline().into();
    json["problems"] = problems.collect();
    json
}

pub fn headline(status: &ClusterStatus) -> Cell {
    let style = match status.verdict {
        Health::Healthy => Style::Good,
        Health::Degraded | Health::Unknown => Style::Warn,
        Health::Unavailable | Health::Divergent => Style::Bad,
    };
    Cell::new(status.headline(), style)
}

pub fn statistics(status: &ClusterStatus) -> [String; 3] {
    status.statistics().map(|(name, value)| format!("{name} {value}"))
}

/// What a view shows in addition to the status.
#[derive(Default)]
pub(super) struct Extras<'a> {
    /// For `--watch`: the time and the rates.
    pub(super) activity: &'a [String],
    /// For `-o wide`: the preformatted tables of members and hosts, and each node's name by its
    /// client address.
    pub(super) wide: Option<(&'a str, BTreeMap<String, String>)>,
}

pub(super) fn view(ui: &Ui, status: &ClusterStatus, extras: &Extras<'_>) -> View {
    let mut view = View::default();
    view.text("", headline(status));
    for facts in [&statistics(status)[..], extras.activity, &status.facts()] {
        view.narrow_facts(facts);
    }
    view.empty_line();
    let nodes = status.rows.iter().map(|row| node_cells(row, extras.wide.is_some()));
    let standalone = standalone_rows(&status.standalone_gateways, extras.wide.is_some());
    match &extras.wide {
        None => view.table(
            &COLUMNS,
            &OPTIONAL_COLUMNS,
            nodes.chain(service_rows(status)).chain(standalone),
        ),
        Some((details, node_names)) => {
            let services =
                status.services.samples.iter().map(|it| wide_service_cells(it, node_names));
            view.table(
                &[&COLUMNS[..], &WIDE_COLUMNS].concat(),
                &[],
                nodes.chain(services).chain(standalone),
            );
            if let Some(facts) = status.services.monitor().and_then(monitor_facts) {
                view.facts(facts);
            }
            view.verbatim(details);
        }
    }
    if !status.problems.is_empty() {
        view.empty_line();
    }
    ui.add_problems(&mut view, &status.problems);
    view
}

fn or_dash(text: Option<impl Into<String>>) -> Cell {
    text.map_or_else(|| "-".into(), Cell::from)
}

/// Returns a version such as `0.4.0+eb9f2c31aabb` without its build.
fn short_version(version: &str) -> String {
    format!("{:.30}", version.split('+').next().unwrap_or_default())
}

/// Returns the cells for [`COLUMNS`] and [`WIDE_COLUMNS`].
fn node_cells(row: &Row, is_wide: bool) -> Vec<Cell> {
    let lag = row.lag_slots.map(|slots| match row.lag_ms {
        Some(ms @ 1..) if is_wide && slots > 0 => format!("{slots} ({})", duration(ms)),
        _ => slots.to_string(),
    });
    let version = row.version.as_ref().map(|version| match is_wide || row.version_drift {
        true => version.clone(),
        false => short_version(version),
    });
    vec![
        (&row.node).into(),
        or_dash(row.role_text()),
        (&row.host).into(),
        Cell::new(row.state_text(), if row.reason.is_some() { Style::Bad } else { Style::Plain }),
        or_dash(lag),
        or_dash(row.sync_p99_us.map(millis)),
        or_dash(row.disk_used_percent.map(|percent| format!("{percent}%"))),
        or_dash(version),
        or_dash(row.ballot.map(|ballot| ballot.to_string())),
        or_dash(row.chosen_slot.as_ref()),
        or_dash(row.applied_slot.as_ref()),
        or_dash(row.rtt_us.map(millis)),
        "-".into(),
        "-".into(),
    ]
}

/// Returns the cells for [`COLUMNS`].
fn service_cells(service: &ServiceSample) -> Vec<Cell> {
    let style = match service.state() {
        ServiceState::Ready => Style::Plain,
        ServiceState::Unknown => Style::Warn,
        _ => Style::Bad,
    };
    let mut cells = vec![
        (&service.name).into(),
        service.role.to_string().into(),
        (&service.host).into(),
        Cell::new(service.state_text(), style),
    ];
    cells.resize(COLUMNS.len() - 1, "-".into());
    cells.push(or_dash(service.status().map(|status| short_version(&status.release))));
    cells
}

/// Returns one row per service. If there are many gateways, those that differ only in their name
/// and host share a row.
fn service_rows(status: &ClusterStatus) -> Vec<Vec<Cell>> {
    let shares_rows = status.services.gateways().count() > GATEWAY_ROWS_MAX;
    let mut rows: Vec<(Vec<Cell>, usize)> = Vec::new();
    for service in &status.services.samples {
        let cells = service_cells(service);
        let is_alike = |(other, _): &&mut (Vec<Cell>, usize)| {
            shares_rows && other[1] == cells[1] && other[3..] == cells[3..]
        };
        match rows.iter_mut().find(is_alike) {
            Some((shared, count)) => {
                *count += 1;
                (shared[0], shared[2]) = (pluralize(*count, "gateway").into(), "-".into());
            }
            None => rows.push((cells, 1)),
        }
    }
    rows.into_iter().map(|(cells, _)| cells).collect()
}

/// Returns one row per machine, or one per release if there are many machines.
fn standalone_rows(gateways: &[StandaloneGateway], is_wide: bool) -> Vec<Vec<Cell>> {
    let shares_rows = gateways.len() > GATEWAY_ROWS_MAX && !is_wide;
    let mut counts: BTreeMap<(&str, &str, &str), usize> = BTreeMap::new();
    for StandaloneGateway { host, release, count, obstacle } in gateways {
        let state = if obstacle.is_some() { "not ready" } else { "connected" };
        let key =
            (if shares_rows { "-" } else { host }, release.as_deref().unwrap_or("0.4"), state);
        let total = counts.entry(key).or_default();
        *total = total.saturating_add(*count);
    }
    let row = |((host, release, state), count): ((&str, &str, &str), usize)| {
        let name = if count == 1 { "standalone".to_owned() } else { format!("{count} standalone") };
        let mut cells =
            vec![name.into(), "gateway".into(), format!("{host:.47}").into(), state.into()];
        cells.resize(COLUMNS.len() - 1, "-".into());
        cells.push(short_version(release).into());
        cells.resize(COLUMNS.len() + WIDE_COLUMNS.len(), "-".into());
        cells
    };
    counts.into_iter().map(row).collect()
}

/// Returns the cells for [`COLUMNS`] and [`WIDE_COLUMNS`].
fn wide_service_cells(service: &ServiceSample, node_names: &BTreeMap<String, String>) -> Vec<Cell> {
    let mut cells = service_cells(service);
    cells[COLUMNS.len() - 1] = or_dash(service.status().map(|it| format!("{:.30}", it.release)));
    cells.resize(COLUMNS.len() + WIDE_COLUMNS.len() - 2, "-".into());
    let gateway = service.status().filter(|_| service.role == Role::Gateway);
    let upstream = gateway.and_then(|status| status.nodes.first());
    cells.push(or_dash(gateway.map(|status| status.client_count.to_string())));
    cells.push(or_dash(upstream.map(|it| format!("{:.60}", node_names.get(it).unwrap_or(it)))));
    cells
}

/// Returns what a running monitor scrapes and which components it has.
fn monitor_facts(monitor: &ServiceSample) -> Option<Vec<String>> {
    let status = monitor.status()?;
    let scraped = status.target_count.saturating_sub(status.down_target_count);
    let targets = pluralize(status.target_count, "target");
    let mut facts = vec![format!("{} scrapes {scraped} of {targets}", monitor.name)];
    for (verb, names) in [("runs", &status.components), ("is missing", &status.missing_components)]
    {
        if !names.is_empty() {
            facts.push(format!("{verb} {:.100}", summarize_names(names, names.len())));
        }
    }
    if let Some(count @ 1..) = status.alerts.as_ref().map(|alerts| alerts.failed_count) {
        facts.push(format!("failed deliveries: {count}"));
    }
    Some(facts)
}

#[cfg(test)]
mod tests;
