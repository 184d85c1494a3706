//! The table of members in `paxosctl status -o wide`. It compares the members in the replicated log
//! with the inventory.

use api::format::pluralize;
use api::messages::{Command, Verb, message};
use api::status::{self, Configuration, Member, MemberRole};
use deploy::plan::cluster_settings::ClusterSettings;
use hosts::{Host, Inventory};
use monitoring::health::{Problem, Severity};
use monitoring::sample::Sample;
use serde_json::{Value, json};

use super::Details;
use crate::job::Context;
use crate::ui::{Cell, Style, View};

const COLUMNS: [&str; 7] = ["NAME", "ID", "MEMBER", "INVENTORY", "PEER", "CLIENT", "HTTP"];

/// Returns the members and settings of the newest configuration that any node reports, side by side
/// with the inventory.
pub(super) fn describe(context: &Context, inventory: &Inventory, samples: &[Sample]) -> Details {
    let statuses =
        || samples.iter().filter_map(|sample| Some(&sample.outcome.as_ref().ok()?.status));
    let Some(live) = status::newest_configuration(statuses()) else {
        let json = json!({ "configuration": null, "members": [] });
        let text = "the members are unknown, because no node is responding\n".to_owned();
        return Details { json, text, problems: Vec::new() };
    };
    // List the inventory's hosts first, then any members that are missing from the inventory.
    let hosts = inventory.hosts.iter().map(|host| (host.id, Some(host)));
    let unlisted = live.members.iter().filter(|member| inventory.host_by_id(member.id).is_none());
    let nodes = hosts.chain(unlisted.map(|member| (member.id, None)));
    let (members, rows): (Vec<Value>, Vec<Vec<Cell>>) =
        nodes.map(|(id, host)| row(id, host, live)).unzip();
    let leader = status::leader(statuses());
    let configuration = json!({
        "number": live.number,
        "change_under_way": leader.is_some_and(|leader| leader.configuration.change_in_progress),
        "removed": live.removed,
        "lease_ms": live.lease_ms,
        "drift_percent": live.drift_percent,
        "store_version": live.store_version,
    });
    let (number, voters) = (live.number, live.voters().count());
    let (quorum_size, voters, settings) =
        (voters / 2 + 1, pluralize(voters, "voter"), describe_settings(live));
    let mut view = View::default();
    view.facts([
        format!("configuration {number}"),
        format!("{voters}, {quorum_size} needed for a quorum"),
    ]);
    view.text("settings: ", settings);
    view.table(&COLUMNS, &[], rows);
    // The main status already reports mismatched members and roles.
    let problems =
        inventory.hosts.iter().filter_map(|host| address_mismatch(host, live.member(host.id)?));
    Details {
        json: json!({ "configuration": configuration, "members": members }),
        text: context.ui.fit(&view),
        problems: problems.collect(),
    }
}

fn describe_settings(live: &Configuration) -> String {
    let &Configuration { lease_ms, drift_percent, store_version, .. } = live;
    let leases = match lease_ms {
        Some(_) => ClusterSettings { lease_ms, drift_percent }.to_string(),
        None => "each node uses lease_ms and drift_percent from its own node.toml".to_owned(),
    };
    format!("{leases}, store version {store_version}")
}

/// Describes one table row, as JSON and as cells. The node may be in the inventory, in the
/// replicated log, or in both.
fn row(id: u32, host: Option<&Host>, live: &Configuration) -> (Value, Vec<Cell>) {
    let member = live.member(id);
    let membership = match member.map(|member| member.role) {
        Some(MemberRole::Voter) => "voter",
        Some(MemberRole::Learner) => "learner",
        None if live.removed.contains(&id) => "removed",
        None => "not a member",
    };
    let inventory_role = host.map(|host| host.member_role.to_string());
    let style =
        if inventory_role.as_deref() == Some(membership) { Style::Plain } else { Style::Warn };
    let member_field = |field: fn(&Member) -> &String| member.map(|member| field(member).clone());
    let json = json!({
        "name": host.map(|host| host.name.clone()).or_else(|| member_field(|member| &member.name)),
        "id": id,
        "membership": membership,
        "inventory": inventory_role,
        "peer": member_field(|member| &member.peer).or_else(|| Some(host?.peer_endpoint())),
        "client": member_field(|member| &member.client).or_else(|| Some(host?.client_endpoint())),
        "http": member_field(|member| &member.http).or_else(|| Some(host?.http_endpoint())),
    });
    let columns = ["name", "id", "membership", "inventory", "peer", "client", "http"];
    let cells = columns.map(|name| match &json[name] {
        Value::Null => Cell::new("-", style),
        Value::String(text) => Cell::new(text, style),
        other => Cell::new(other.to_string(), style),
    });
    (json, cells.to_vec())
}

/// Returns a warning if one of the member's addresses in the replicated log differs from the
/// inventory.
fn address_mismatch(host: &Host, member: &Member) -> Option<Problem> {
    let in_inventory = [host.peer_endpoint(), host.client_endpoint(), host.http_endpoint()];
    let pairs = [&member.peer, &member.client, &member.http].into_iter().zip(in_inventory);
    let (in_log, in_inventory) = pairs
        .into_iter()
        .find(|(in_log, in_inventory)| !in_log.is_empty() && *in_log != in_inventory)?;
    let name = &host.name;
    let cause = format!("{name} has the address {in_log}, but {in_inventory} in the inventory");
    let advice = message!(Command::from(Verb::Up), " changes the address");
    Some(Problem::new(Severity::Warning, cause).about(name).advise(advice))
}
