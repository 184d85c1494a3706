mod declared;
mod local;

use std::collections::BTreeSet;
use std::time::Duration;

use api::format::sanitize_text;
use api::messages::message;
use api::users::{ALL_PERMISSIONS, NO_USERS, User, normalize_rules};
use clap::Subcommand;
use config::validate::word;
use deploy::digest;
use deploy::discovery::cluster_state;
use deploy::manage::users::{Change, Connections, Edit, HostNode, Node, Nodes, Users};
use deploy::plan::RiskKind;
use deploy::remote::audit;
use deploy::remote::fleet::Fleet;
use deploy::remote::ssh::quote;
use hosts::Inventory;
use serde_json::json;

use crate::apply::confirm_risks;
use crate::cluster;
use crate::cluster::auth;
use crate::cluster::discovery;
use crate::error::{self, Error, Kind, Result};
use crate::job::Context;
use crate::ui::Cell;

/// Manage Redis users, passwords and permissions.
///
/// These commands are for users that the inventory does not declare with [[user]].
///
/// A change applies immediately to all nodes, including those that are currently down. It requires
/// a working majority of the nodes. Two hosts must confirm the change, unless you select only one
/// with -n.
///
/// Before removing a password, the command asks for confirmation if clients are connected with it,
/// or if a node cannot count its connections. In scripts, pass `--allow lockout`.
///
/// A new password is printed to stdout only once. To capture it in a shell variable, run:
/// PASSWORD=$(paxosctl user add app)
#[derive(Debug, Subcommand)]
pub enum Action {
    /// Add a user and print the new password.
    Add {
        /// User name: letters, digits, `.`, `_` and `-`.
        #[arg(value_parser = word)]
        name: String,
        /// The user's permissions, as Redis ACL rules, such as '~billing:* +@all -@dangerous'.
        #[arg(long, default_value = ALL_PERMISSIONS, value_parser = normalize_rules, allow_hyphen_values = true)]
        rules: String,
    },
    /// Replace all of a user's ACL rules. The password is not changed.
    Rules {
        /// User name.
        #[arg(value_parser = word)]
        name: String,
        /// Redis ACL rules as a single argument, such as '~* +@read +@connection -@dangerous'.
        #[arg(value_parser = normalize_rules, allow_hyphen_values = true)]
        rules: String,
    },
    /// Change a user's password without downtime.
    ///
    /// First run the command without --finish. It adds and prints a second password, and both
    /// passwords work. Once all clients use the new password, run the command with --finish.
    Rotate {
        /// User name.
        #[arg(value_parser = word)]
        name: String,
        /// Remove the old password, and close the connections that authenticated with it.
        #[arg(long)]
        finish: bool,
    },
    /// Remove a user and close its connections.
    Remove {
        /// User name.
        #[arg(value_parser = word)]
        name: String,
    },
    /// List the users with their connections per password and their ACL rules.
    List,
}

impl Action {
    pub fn changes_users(&self) -> bool {
        !matches!(self, Action::List)
    }
}

/// Timeout for a user change. It is long enough for several leader elections.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);
const OPEN_CLUSTER_WARNING: &str =
    "this cluster is open, so unauthenticated clients have all permissions";

/// The state of the cluster before a change.
struct CurrentState<'a, N> {
    nodes: &'a Nodes<N>,
    users: &'a Users,
    /// The names of all nodes, including those that are not selected.
    members: Vec<String>,
    is_open: bool,
}

/// A change that is ready to be sent.
struct PreparedChange {
    change: Change,
    /// The new password. The nodes receive only its digest.
    password: Option<String>,
}

/// Lists or changes the users. A `paxosctl run` cluster has no audit log.
pub async fn run(action: Action, context: &Context) -> Result<()> {
    let (inventory, local) = discovery::load(context, cluster::load_inventory_quietly)?;
    let hosts = cluster::select(context, &inventory)?;
    declared::ensure_may_change(&action, &inventory, context)?;
    if let Some(cluster) = local {
        let nodes = Nodes { all: local::nodes(&cluster, &hosts)?, retry_timeout: CHANGE_TIMEOUT };
        let users = unless_interrupted(nodes.read(), context).await??;
        let is_open = !inventory.requires_auth();
        if is_open {
            context.ui.warn(OPEN_CLUSTER_WARNING);
        }
        let members = Vec::from_iter(inventory.hosts.iter().map(|host| host.name.clone()));
        let state = CurrentState { nodes: &nodes, users: &users, members, is_open };
        let Some(prepared) = prepare(action, &state, context).await? else { return Ok(()) };
        return prepared.send(&nodes, &users, None, context).await;
    }
    let all = HostNode::all(&inventory, &hosts, cluster::max_parallel(context, &inventory));
    let nodes = Nodes { all, retry_timeout: CHANGE_TIMEOUT };
    let users = unless_interrupted(nodes.read(), context).await??;
    if declared::print_password(&action, &inventory, &users.list, context)? {
        return Ok(());
    }
    let (members, is_open) = (nodes.members(&users), nodes.is_open(&users));
    if is_open {
        context.ui.warn(OPEN_CLUSTER_WARNING);
        context.ui.hint(
            "to require authentication, set clients = \"auth\" in the inventory, and run \
                 `paxosctl up`",
        );
    }
    let state = CurrentState { nodes: &nodes, users: &users, members, is_open };
    let Some(prepared) = prepare(action, &state, context).await? else { return Ok(()) };
    let mut audit_entry = audit::Entry::begin(&inventory, &prepared.change.command())?;
    let outcome = prepared.send(&nodes, &users, Some(&audit_entry.id), context).await;
    audit_entry.end(&outcome, context.started_at.elapsed());
    if !nodes.audit(&users, &audit_entry).await {
        context.ui.warn("no host could write this command to its audit log");
    }
    if outcome.is_ok() && matches!(prepared.change.edit, Edit::Add { .. }) && !context.is_json() {
        context.ui.hint(auth::gateway_hint(&inventory));
    }
    outcome
}

/// Suggests adding a user if no client can use the cluster because it has no users yet.
pub async fn suggest_first_user(context: &Context, inventory: &Inventory, fleet: &Fleet) {
    if inventory.requires_auth()
        && !context.is_json()
        && let Some((_, leader)) = cluster_state::read(fleet).await.leader()
        && leader.needs_first_user()
    {
        context.ui.hint(format!("{NO_USERS}: {}", api::users::add_one()));
    }
}

async fn unless_interrupted<T>(reading: impl Future<Output = T>, context: &Context) -> Result<T> {
    tokio::select! {
        read = reading => Ok(read),
        () = context.interrupt.requested() => {
            Err(Error::new(Kind::Interrupted, "stopped by Ctrl-C or --timeout; nothing was changed"))
        }
    }
}

/// Counts client connections per password, and warns about each node that cannot count them.
async fn count_connections(
    state: &CurrentState<'_, impl Node>,
    context: &Context,
) -> Result<Connections> {
    let counting = state.nodes.count_connections(state.users, &state.members);
    let connections = unless_interrupted(counting, context).await?;
    let warnings = connections
        .uncounted
        .iter()
        .map(|(node, why)| message!("{node}: cannot count its connections: {why}").about(node));
    context.ui.warn_all(warnings);
    Ok(connections)
}

/// Prepares the requested change to a Redis user, and asks the operator to accept its risks. For
/// `user list` or a dry run, prints the result and returns `None`.
async fn prepare(
    action: Action,
    state: &CurrentState<'_, impl Node>,
    context: &Context,
) -> Result<Option<PreparedChange>> {
    let list = &state.users.list;
    let password = cluster::random_hex(32)?;
    let digest = digest::of_bytes(password.as_bytes());
    let (name, edit) = match action {
        Action::Add { name, rules } => (name, Edit::Add { digest, rules }),
        Action::Rules { name, rules } => (name, Edit::SetRules { rules }),
        Action::Rotate { name, finish: false } => (name, Edit::AddPassword { digest }),
        Action::Rotate { name, finish: true } => (name, Edit::DropOldPassword),
        Action::Remove { name } => (name, Edit::Remove),
        Action::List => {
            print_users(&list.users, &count_connections(state, context).await?, context);
            return Ok(None);
        }
    };
    let password = matches!(edit, Edit::Add { .. } | Edit::AddPassword { .. }).then_some(password);
    let change = Change::plan(&name, edit, list)?;
    if state.is_open && list.users.is_empty() {
        context.ui.warn(context.ui.complete_hint(&format!(
            "once the first user exists, a client that authenticates as `default` with any \
             password is rejected. `paxosctl user remove {name}` undoes this"
        )));
    }
    // If `--allow lockout` was passed, do not count the connections, so that an urgent removal does
    // not wait for a dead host.
    let is_lockout_allowed =
        context.global.allow.contains(&RiskKind::Lockout) && !context.global.dry_run;
    let mut risks = BTreeSet::from_iter(change.default_user_risk(list));
    if change.removes_password() && !is_lockout_allowed {
        risks.extend(count_connections(state, context).await?.risk_of(&change));
    }
    if !context.global.dry_run {
        confirm_risks(context, &risks)?;
        return Ok(Some(PreparedChange { change, password }));
    }
    let json = json!({ "result": "ok", "dry_run": true, "user": name, "risks": risks });
    if !context.print_result(json) {
        context.ui.say(format!("dry run: nothing was changed. The command would {change}"));
        for risk in risks {
            context.ui.warn(format!("it {} (--allow {})", risk.effect, risk.kind));
        }
    }
    Ok(None)
}

fn print_users(users: &[User], connections: &Connections, context: &Context) {
    let is_count_complete = connections.uncounted.is_empty();
    let mut json_users = Vec::new();
    let mut rows: Vec<Vec<Cell>> = Vec::new();
    for user in users {
        let connections_by_password = connections.of(user);
        let password_count = connections_by_password.len();
        json_users.push(json!({
            "name": user.name,
            "passwords": password_count,
            "connections": connections_by_password,
            "rules": user.rules,
        }));
        rows.push(vec![
            user.name.clone().into(),
            password_count.to_string().into(),
            describe_connections(&connections_by_password, is_count_complete).into(),
            sanitize_text(&user.rules).into(),
        ]);
    }
    let uncounted_nodes = Vec::from_iter(connections.uncounted.keys());
    let json = json!({ "users": json_users, "uncounted": uncounted_nodes });
    context.print(json, context.ui.table(&["USER", "PASSWORDS", "CONNECTIONS", "RULES"], rows));
}

/// Formats a user's connection count. During `user rotate`, the user has an old and a new password.
fn describe_connections(connections_by_password: &[u64], is_count_complete: bool) -> String {
    let at_least = if is_count_complete { "" } else { "at least " };
    match connections_by_password {
        [old, new] => format!("{at_least}{old} old, {new} new"),
        _ => format!("{at_least}{}", connections_by_password.iter().sum::<u64>()),
    }
}

impl PreparedChange {
    /// Applies the change and reports it. Prints the new password even if the outcome is unknown,
    /// because the password may be valid and is not stored anywhere else.
    async fn send(
        &self,
        nodes: &Nodes<impl Node>,
        users: &Users,
        audit_id: Option<&str>,
        context: &Context,
    ) -> Result<()> {
        let PreparedChange { change, password } = self;
        let outcome = tokio::select! {
            outcome = nodes.change(users, change) => outcome,
            () = context.interrupt.requested() => {
                Err(change.unknown_outcome().because("stopped by Ctrl-C or --timeout"))
            }
        };
        let (result, password_heading) = match &outcome {
            Ok(()) => ("ok".to_owned(), "the password, which is shown only once:"),
            Err(Error { kind: Kind::Unknown, .. }) => (
                error::kind_name(Kind::Unknown),
                "keep this password, because the change may have been applied:",
            ),
            Err(_) => return outcome,
        };
        let json = json!({
            "result": result,
            "dry_run": false,
            "user": change.name,
            "password": password,
            "audit_id": audit_id,
        });
        if context.print_result(json) {
            return outcome;
        }
        if outcome.is_ok() {
            context.ui.say(context.ui.complete_hint(&success_message(change)));
        }
        if let Some(password) = password {
            context.ui.say(password_heading);
            context.ui.data(password);
        }
        outcome
    }
}

fn success_message(Change { name, edit, before }: &Change) -> String {
    match edit {
        Edit::Add { rules, .. } => format!("added user {name} with the rules {rules}"),
        Edit::SetRules { rules } => {
            let previous = before.as_ref().map_or("", |user| &user.rules);
            format!(
                "user {name} now has the rules {rules}. To undo this, run `paxosctl user rules {name} {}`",
                quote(&sanitize_text(previous))
            )
        }
        Edit::AddPassword { .. } => format!(
            "added a second password for user {name}. Once all clients use it, run \
             `paxosctl user rotate {name} --finish`"
        ),
        Edit::DropOldPassword => format!("removed the old password of user {name}"),
        Edit::Remove => format!("removed user {name}"),
    }
}
