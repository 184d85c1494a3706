mod crashes;
mod failed_start;
mod hosts_table;
mod members_table;
mod monitor;
mod services;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::messages::{Message, Verb, message};
use api::status::Ballot;
use clap::ValueEnum;
use deploy::discovery::facts::{self, AllFacts};
use deploy::discovery::{cluster_state, unfinished};
use deploy::plan::lost_cluster;
use deploy::remote::diagnosis;
use deploy::remote::fleet::Member;
use deploy::remote::route::{Port, Routes};
use deploy::remote::ssh::{Destination, Session, sudo};
use hosts::{Host, Inventory};
use monitoring::health::{
    self, COLUMNS, ClusterStatus, Expectations, Health, Hint, Row, State, VERSION_COLUMN,
};
use monitoring::sample::{Failure, Sample, Target};
use monitoring::scrape::{self, Deadlines, Fallback};
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::timeout_at;

use self::failed_start::FailedStart;
use self::services::Services;
use crate::cli::{self, Format};
use crate::cluster;
use crate::cluster::discovery;
use crate::error::{Error, Result};
use crate::job::{self, Context};
use crate::ui::{Cell, Style, View};

/// Show cluster health and suggest next steps.
///
/// The first line shows how many more failures the cluster can survive. `-o wide` adds the members
/// with their addresses, the cluster settings, and the process, release and data on each host.
/// `-o wide-json` prints the same as JSON. On a narrow terminal, only `-o wide` shows all columns.
///
/// If neither -i nor PAXOS_INVENTORY is set, the command first looks for a running `make ssh_up`
/// cluster, then for a `paxosctl run` cluster on this machine. So do `logs`, `call`, `user` and
/// `start`. To choose among several, pass its directory to -i.
///
/// Gateways and the monitor are listed below the nodes. The cluster counts as degraded if a gateway
/// cannot serve or a critical alert is firing. A gateway whose machine is off, or that does not
/// respond in time, counts only if there are several gateways and all of them are in that state.
///
/// Exit codes: 0 if healthy; 12 if degraded (serving requests, but with reduced redundancy,
/// rejecting writes, slow, or unreachable for some applications); 5 if unavailable; 6 if the nodes
/// have diverged; 11 if unknown, because too few nodes could be read.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Keep refreshing the status until Ctrl-C.
    #[arg(short, long)]
    watch: bool,
    /// Polling interval for --watch and --wait.
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = cli::duration)]
    every: Duration,
    /// Wait until the cluster reaches this state, or until --timeout expires [default: 60s].
    #[arg(long, value_name = "STATE", conflicts_with = "watch")]
    wait: Option<TargetState>,
    /// Do not fall back to ssh for nodes whose HTTP port is unreachable.
    #[arg(long)]
    no_ssh: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum TargetState {
    /// All voters are healthy, and no gateway or alert degrades the cluster.
    Healthy,
    /// The cluster serves requests, with or without full redundancy.
    Available,
}

impl TargetState {
    fn is_met_by(self, status: &ClusterStatus) -> bool {
        match self {
            TargetState::Healthy => status.verdict == Health::Healthy,
            TargetState::Available => matches!(status.verdict, Health::Healthy | Health::Degraded),
        }
    }
}

const WAIT_DEFAULT: Duration = Duration::from_secs(60);
/// Timeout for polling all nodes once. Only a slow ssh login takes this long.
const READ_TIMEOUT: Duration = Duration::from_secs(15);
/// Stop polling this long before the command's deadline, to leave time to show the result.
const OUTPUT_MARGIN: Duration = Duration::from_millis(200);
/// Safety margin for `--wait`: another poll starts only if it is expected to finish this long
/// before the deadline. A poll is assumed to take as long as the previous one.
const SPARE_TIME: Duration = Duration::from_millis(500);
/// Timeout for sshd to accept a connection, which a running host does immediately.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay between ssh attempts, because sshd blocks clients that connect too often.
const SSH_RETRY_DELAY: Duration = Duration::from_secs(10);
/// Columns to drop on a narrow terminal, in this order.
const OPTIONAL_COLUMNS: [&str; 8] =
    [VERSION_COLUMN, "RTT", "APPLIED", "FSYNC p99", "BALLOT", "CHOSEN", "DISK", "HOST"];

/// Shows the status once, repeatedly (`--watch`), or after waiting for a state (`--wait`). The exit
/// code reflects the verdict.
pub async fn run(mut args: Args, context: &Context) -> Result<ExitCode> {
    let (inventory, local) = discovery::load(context, cluster::load_inventory_quietly)?;
    context.ui.set_hosts(&inventory);
    args.no_ssh |= local.is_some();
    let mut reader = StatusReader::new(&inventory, !args.no_ssh).await;
    let is_wide = matches!(context.global.output, Format::Wide | Format::WideJson);
    if args.watch && is_wide {
        return Err(Error::usage("--watch does not support wide output")
            .hint("run the command again without --watch, or without -o"));
    }
    let read_services = async |within| Services::read(&inventory, !args.no_ssh, within).await;
    if args.watch {
        let services = RefCell::default();
        let refresh_services = async {
            loop {
                services.replace(read_services(READ_TIMEOUT).await);
                tokio::time::sleep(SSH_RETRY_DELAY).await;
            }
        };
        return tokio::select! {
            code = watch(&args, context, &reader, &services) => Ok(code),
            never = refresh_services => never,
        };
    }
    let (mut status, services) = match args.wait {
        Some(target_state) => wait(&args, target_state, context, &reader).await,
        None => {
            let within = context.global.timeout.unwrap_or(READ_TIMEOUT);
            let (mut status, mut services) =
                tokio::join!(reader.read_once(within), read_services(within));
            // If the user was prompted for a sudo password, the first poll has probably timed out
            // while they typed it, so poll again.
            if sudo::was_password_entered().await {
                let with_ssh = true;
                reader = StatusReader::new(&inventory, with_ssh).await;
                (status, services) =
                    tokio::join!(reader.read_once(READ_TIMEOUT), read_services(READ_TIMEOUT));
            }
            services.evaluate(&inventory, &mut status);
            (status, services)
        }
    };
    let mut details = Details::default();
    if is_wide {
        details = read_details(&args, context, &inventory, &reader).await?;
        details
            .hints
            .retain(|hint| status.hints.iter().all(|shown| shown.to_string() != hint.to_string()));
        status.hints.extend(details.hints.drain(..).map(Hint::from));
    }
    match context.is_json() {
        true => context.ui.json(&job::merge(services.json(&status), details.json)),
        false => context.ui.data(context.ui.fit(&view(context, &status, &services, &details.text))),
    }
    let has_wanted_state = args.wait.is_some_and(|target_state| target_state.is_met_by(&status));
    Ok(if has_wanted_state { ExitCode::SUCCESS } else { status.verdict.exit_code().into() })
}

/// What the wide output adds to the status.
#[derive(Default)]
struct Details {
    /// A JSON object with additional status fields, or null.
    json: Value,
    text: String,
    hints: Vec<Message>,
}

/// Reads the extra tables for `-o wide`: the member table and, if ssh is allowed, the host table.
async fn read_details(
    args: &Args,
    context: &Context,
    inventory: &Inventory,
    reader: &StatusReader,
) -> Result<Details> {
    let hosts = async {
        match args.no_ssh {
            true => Ok(Details::default()),
            false => hosts_table::read(context, inventory).await,
        }
    };
    let (samples, hosts) = tokio::select! {
        both = async { tokio::join!(reader.samples(), hosts) } => both,
        // After Ctrl-C, show the status without the details.
        () = context.interrupt.requested() => return Ok(Details::default()),
    };
    let (members, hosts) = (members_table::describe(context, inventory, &samples), hosts?);
    Ok(Details {
        json: job::merge(members.json, hosts.json),
        text: format!("\n{}{}", members.text, hosts.text),
        hints: [members.hints, hosts.hints].concat(),
    })
}

/// Shows the status repeatedly until Ctrl-C, and returns the exit code of the last verdict.
async fn watch(
    args: &Args,
    context: &Context,
    reader: &StatusReader,
    services: &RefCell<Services>,
) -> ExitCode {
    let is_live = context.ui.stdout_is_live && !context.is_json();
    let mut shown_hints = Vec::new();
    loop {
        let poll_start = Instant::now();
        let mut status = reader.read_once(READ_TIMEOUT).await;
        services.borrow().evaluate(&reader.logins.inventory, &mut status);
        if is_live {
            context.ui.show_live(view(context, &status, &services.borrow(), ""));
        } else if context.is_json() {
            context.ui.json(&services.borrow().json(&status));
        } else {
            context.ui.data(status.headline());
            // Print new hints regardless of the verdict: a healthy cluster can have hints too, for
            // example about a modified binary.
            let new = status.hints.iter().filter(|hint| !shown_hints.contains(*hint));
            for hint in context.ui.merge_messages(new.cloned()) {
                context.ui.hint(hint.to_string());
            }
            shown_hints.clone_from(&status.hints);
        }
        let until_next_reading = args.every.saturating_sub(poll_start.elapsed());
        tokio::select! {
            () = tokio::time::sleep(until_next_reading) => {}
            () = context.interrupt.requested() => return status.verdict.exit_code().into(),
        }
    }
}

/// Polls the cluster until it reaches the `target_state` state or the timeout expires. Returns the
/// last result.
async fn wait(
    args: &Args,
    target_state: TargetState,
    context: &Context,
    reader: &StatusReader,
) -> (ClusterStatus, Services) {
    let time_limit = context.global.timeout.unwrap_or(WAIT_DEFAULT);
    let deadline = Instant::now() + time_limit;
    let mut shown_hint = String::new();
    loop {
        let poll_start = Instant::now();
        let time_left = deadline.saturating_duration_since(poll_start);
        let mut status = reader.read_once(time_left.min(READ_TIMEOUT)).await;
        let mut services = Services::default();
        // Read the gateways and the monitor only once the nodes are healthy, because they can only
        // change the verdict from healthy to degraded.
        if target_state == TargetState::Healthy && target_state.is_met_by(&status) {
            let within = deadline.saturating_duration_since(Instant::now()).min(READ_TIMEOUT);
            services = Services::read(&reader.logins.inventory, !args.no_ssh, within).await;
            services.evaluate(&reader.logins.inventory, &mut status);
        }
        let has_wanted_state = target_state.is_met_by(&status);
        // Also stop if the nodes have diverged, because waiting does not fix that.
        let is_over = has_wanted_state
            || context.interrupt.is_requested()
            || status.verdict == Health::Divergent;
        let took = poll_start.elapsed();
        let pause = next_poll_delay(args.every, time_left.saturating_sub(took), took);
        let Some(pause) = pause.filter(|_| !is_over) else { return (status, services) };
        let first_hint = status.hints.first().map(Hint::to_string).unwrap_or_default();
        if first_hint != shown_hint {
            context.ui.say(format!(
                "{}: {}",
                status.verdict,
                context.ui.complete_hint(&first_hint)
            ));
            shown_hint = first_hint;
        }
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = context.interrupt.requested() => {}
        }
    }
}

/// Returns the delay before the next poll, which must finish within the remaining time `left`.
/// Returns `None` if there is not enough time for another poll. `took` is the duration of the last
/// poll.
fn next_poll_delay(every: Duration, left: Duration, took: Duration) -> Option<Duration> {
    let longest_pause = left.checked_sub(took + SPARE_TIME)?;
    Some(every.min(longest_pause))
}

/// Lays out the status: the verdict, the node table, the services and the hints. `details` holds
/// the extra tables for `-o wide`, or is empty.
fn view(context: &Context, status: &ClusterStatus, services: &Services, details: &str) -> View {
    let mut view = View::default();
    let style = match status.verdict {
        Health::Healthy => Style::Good,
        Health::Degraded | Health::Unknown => Style::Warn,
        Health::Unavailable | Health::Divergent => Style::Bad,
    };
    let verdict_word = status.verdict.to_string();
    view.facts(status.headline_segments().into_iter().chain(services.client_impact()).map(
        |fact| {
            let style = if fact == verdict_word { style } else { Style::Plain };
            Cell::new(fact, style)
        },
    ));
    let head = [&COLUMNS[..], &[VERSION_COLUMN]].concat();
    let rows = status.rows.iter().map(|row| {
        let style = if row.reason.is_some() { Style::Bad } else { Style::Plain };
        row.cells().into_iter().map(|text| Cell::new(text, style)).collect()
    });
    view.table(&head, if details.is_empty() { &OPTIONAL_COLUMNS } else { &[] }, rows);
    let leader_ballot = status.leader.as_ref().map(|leader| leader.ballot);
    view.note(legend(leader_ballot.or_else(|| status.rows.iter().find_map(|row| row.ballot))));
    let risks: Vec<&str> =
        status.insecure.iter().filter_map(|setting| describe_risk(setting)).collect();
    if !risks.is_empty() {
        view.note([format!("INSECURE = {}", risks.join("; "))]);
    }
    view.verbatim(details);
    services.show(&mut view, !details.is_empty());
    for hint in context.ui.merge_messages(status.hints.clone()) {
        view.text("hint: ", context.ui.complete_hint(&hint.to_string()));
    }
    view
}

/// Returns the legend that explains the Paxos terms below the node table, using `ballot` as the
/// example.
pub fn legend(ballot: Option<Ballot>) -> Vec<String> {
    let mut legend = Vec::new();
    if let Some(ballot @ Ballot { configuration, round, node }) = ballot {
        let configuration = match configuration {
            0 => String::new(),
            number => format!("configuration {number}, "),
        };
        legend
            .push(format!("ballot {ballot} = {configuration}election round {round}, node {node}"));
    }
    legend.push("chosen = log slots stored by a majority".to_owned());
    legend
}

/// Explains the security risk of a setting listed in [`ClusterStatus::insecure`].
fn describe_risk(setting: &str) -> Option<&'static str> {
    match setting {
        api::status::NodeStatus::OPEN_CLIENTS => Some("clients need no password"),
        api::status::NodeStatus::PLAIN_PEERS => Some("traffic between nodes is not encrypted"),
        _ => None,
    }
}

/// Inserts `hint` at the top of the list, or second if the nodes have diverged, so that the hint
/// about the divergence stays first.
fn insert_urgent_hint(status: &mut ClusterStatus, hint: Hint) {
    let index = if status.verdict == Health::Divergent { 1 } else { 0 };
    status.hints.insert(index, hint);
}

/// Polls all nodes concurrently over HTTP, falling back to ssh if the HTTP port is unreachable. The
/// ssh sessions stay open between polls.
pub struct StatusReader {
    targets: Vec<Target>,
    expectations: Expectations,
    fallback: Option<Fallback>,
    hosts: Vec<Host>,
    logins: Arc<Logins>,
}

impl StatusReader {
    /// Creates a reader for all nodes in the inventory. `with_ssh` enables the ssh fallback for
    /// nodes that are unreachable over HTTP.
    pub async fn new(inventory: &Inventory, with_ssh: bool) -> StatusReader {
        let routes = Routes::find(inventory, Port::Http).await;
        let target = |host: &Host| Target {
            node: host.name.clone(),
            id: host.id,
            host: host.address.clone(),
            http: routes.to(host),
        };
        let logins = Arc::new(Logins { inventory: inventory.clone(), members: Mutex::default() });
        StatusReader {
            targets: inventory.hosts.iter().map(target).collect(),
            expectations: Expectations {
                cluster: inventory.cluster.name.clone(),
                max_lag_slots: inventory.guard.max_lag_slots,
                voters: inventory.voters().map(|host| host.id).collect(),
            },
            fallback: with_ssh.then(|| ssh_fallback(logins.clone())),
            hosts: inventory.hosts.clone(),
            logins,
        }
    }

    /// Polls all nodes once, with the timeout `within`, and returns the cluster's health.
    pub async fn read_once(&self, within: Duration) -> ClusterStatus {
        let within = within.saturating_sub(OUTPUT_MARGIN);
        let (scrape_limits, deadline) = (Deadlines::within(within), Instant::now() + within);
        let mut samples =
            scrape::scrape_all(&self.targets, scrape_limits, self.fallback.clone()).await;
        let mut status = health::evaluate(&samples, &self.expectations);
        let ((mut host_hints, facts), unfinished_hint) = tokio::join!(
            self.diagnose(&samples, status.verdict, deadline),
            timeout_at(deadline.into(), self.unfinished_command_hint(&status.rows))
        );
        let lost_data_hint = lost_cluster::advice(self.hosts.len(), &facts)
            .or_else(|| lost_cluster::advice_for_majority(&self.logins.inventory, &facts));
        let unread = self.hosts.iter().zip(&samples).filter(|(_, it)| it.outcome.is_err());
        let failed_starts = Vec::from_iter(
            unread.filter_map(|(host, _)| FailedStart::of(host, facts.get(&host.id)?)),
        );
        // The hosts may report that a request crashes their nodes. `up` or `start` would not help
        // then, so the hints must not suggest them.
        if let Some(advice) =
            crashes::mark_crashing_nodes(&self.logins.inventory, &mut samples, facts)
        {
            status = health::evaluate(&samples, &self.expectations);
            if advice.is_skip && status.leader.is_none() {
                status.hints.iter_mut().for_each(Hint::remove_up_or_start);
            }
            insert_urgent_hint(&mut status, advice.text.into());
        }
        if self.logins.inventory.backup.is_some() && status.backup.is_none() && !status.partial {
            let what = "the inventory has [backup], but no host is sending backups";
            status.hints.push(Hint::with_up_or_start(what, "`paxosctl up` sets them up"));
        }
        if status.up == 0 && failed_starts.len() == self.hosts.len() {
            status.hints.iter_mut().for_each(Hint::remove_up_or_start);
        }
        for failed_start in failed_starts {
            failed_start.add_to(&mut status);
        }
        host_hints.retain(|hint| !status.hints.contains(hint));
        status.hints.extend(host_hints);
        if let Some(hint) =
            unfinished_hint.ok().flatten().or(lost_data_hint.filter(|_| status.leader.is_none()))
        {
            status.hints.iter_mut().for_each(Hint::remove_up_or_start);
            insert_urgent_hint(&mut status, hint.into());
        }
        status
    }

    /// Inspects hosts over ssh, and returns hints about their problems along with their observed
    /// state. A host is inspected if its node requests a check, or if the node is down or frozen. A
    /// running node reports a modified binary itself. If the cluster is unavailable, hosts with
    /// running nodes are inspected too, because those nodes may be between two crashes.
    ///
    /// Hosts are chosen by their own poll result rather than by their status table row, because the
    /// row also depends on other hosts, which may be compromised.
    async fn diagnose(
        &self,
        samples: &[Sample],
        verdict: Health,
        deadline: Instant,
    ) -> (Vec<Hint>, AllFacts) {
        use Failure::{LoginFailed, NoResponse, Unreachable};
        let mut reads = JoinSet::new();
        for (host, sample) in self.hosts.iter().zip(samples).filter(|_| self.fallback.is_some()) {
            let has_reported_change = match &sample.outcome {
                Ok(reading)
                    if reading.status.needs_host_check || verdict == Health::Unavailable =>
                {
                    reading.status.has_changed_binary
                }
                // Skip a node that needs no check. Also skip a host to which ssh has just failed,
                // instead of retrying it.
                Ok(_) | Err(NoResponse(_) | Unreachable(_) | LoginFailed(_)) => continue,
                Err(_) => false,
            };
            let (id, logins) = (host.id, self.logins.clone());
            let is_unread = sample.outcome.is_err();
            // A slow host can use up the shared deadline before this host is checked. Report that
            // instead of silently skipping the check.
            let timeout_hint = Message::from(format!(
                "ran out of time to check the node binary on {}: `paxosctl status -o wide` checks \
                 it",
                host.name
            ))
            .about(&host.name);
            let check = async move {
                let member = logins.member(id).await.ok()?;
                let found = facts::read(&member).await.ok()?;
                let corruption_hint = found
                    .modification_warning(&member.host.name)
                    .filter(|_| !has_reported_change)
                    .map(|it| it.hint());
                let hint = |problem| Hint::from(diagnosis::of(&member.host, problem).message());
                let failed_start = FailedStart::of(&member.host, &found).filter(|_| is_unread);
                let is_explained = failed_start.is_some_and(|it| it.explains_directory_problems());
                let problems = found.problems.iter().filter(|_| !is_explained);
                let hints = Vec::from_iter(problems.map(hint).chain(corruption_hint));
                Some((hints, Some((id, found))))
            };
            reads.spawn(async move {
                timeout_at(deadline.into(), check)
                    .await
                    .unwrap_or(Some((vec![timeout_hint.into()], None)))
            });
        }
        let (mut hints, mut facts) = (Vec::new(), AllFacts::new());
        for (host_hints, found) in reads.join_all().await.into_iter().flatten() {
            hints.extend(host_hints);
            facts.extend(found);
        }
        for sample in samples.iter().filter(|sample| !facts.contains_key(&sample.target.id)) {
            if sample.outcome.as_ref().is_ok_and(|reading| reading.status.needs_host_check) {
                let name = &sample.target.node;
                let text = message!(
                    "the files of {name} are corrupt or unsafe: ",
                    Verb::Check.on(name),
                    " shows why"
                );
                hints.push(text.into());
            }
        }
        hints.sort_by_key(Hint::to_string);
        (hints, facts)
    }

    /// Returns a hint if the node states in `rows` are the result of an interrupted `restore`,
    /// `up`, `member replace` or `rollback`.
    async fn unfinished_command_hint(&self, rows: &[Row]) -> Option<String> {
        // The records of an interrupted command are on the hosts and can only be read over ssh.
        // `fallback` is `None` if ssh is disabled.
        self.fallback.as_ref()?;
        let has_drift = rows.iter().any(|row| row.version_drift);
        for (host, row) in self.hosts.iter().zip(rows) {
            let is_down = row.state == State::Down;
            let has_other_role =
                row.state == State::NonMember || row.state == State::Learner && host.is_voter();
            let may_roll_back = has_drift && row.via.is_some();
            if !(is_down || has_other_role || may_roll_back) {
                continue;
            }
            let Ok(member) = self.logins.member(host.id).await else { continue };
            if is_down && let Ok(Some(hint)) = unfinished::restore_hint(&member).await {
                return Some(hint);
            }
            if is_down && let Ok(Some(hint)) = unfinished::up_hint(&member).await {
                return Some(hint);
            }
            // A node that is down may be the new member of an interrupted `member replace` that had
            // not started it yet.
            if (is_down || has_other_role)
                && let Ok(Some(hint)) = unfinished::replacement_hint(&member).await
            {
                return Some(hint);
            }
            if may_roll_back && let Ok(Some(hint)) = unfinished::rollback_hint(&member).await {
                return Some(hint);
            }
        }
        None
    }

    /// Polls all nodes. Returns one result per host, in inventory order.
    pub async fn samples(&self) -> Vec<Sample> {
        scrape::scrape_all(&self.targets, Deadlines::within(READ_TIMEOUT), self.fallback.clone())
            .await
    }
}

/// The result of an ssh login. A failure carries the time at which it occurred.
type Login = Result<Member, (Instant, Failure)>;

/// The ssh connections to the hosts. Each one is opened on first use.
struct Logins {
    inventory: Inventory,
    /// Keyed by host id.
    members: Mutex<BTreeMap<u32, Login>>,
}

/// Returns a function that reads a node's status over ssh. If a session stops responding, the next
/// call logs in again.
fn ssh_fallback(logins: Arc<Logins>) -> Fallback {
    Arc::new(move |target: Target| {
        let logins = logins.clone();
        Box::pin(async move {
            let read = cluster_state::status_over_ssh(&logins.member(target.id).await?).await;
            if matches!(read, Err(Failure::NoResponse(_))) {
                logins.members.lock().await.remove(&target.id);
            }
            read
        })
    })
}

/// Opens an ssh session to a host. Errors are converted to the form that the status displays.
async fn log_in(inventory: &Inventory, host: &Host) -> Result<Member, Failure> {
    let mut destination = Destination::of(inventory, host);
    // Connecting through a jump host takes longer because it includes the login there, so use the
    // short timeout only without a jump host.
    let ssh = &mut destination.ssh;
    if ssh.jump.is_empty() {
        ssh.connect_timeout = ssh.connect_timeout.min(CONNECT_TIMEOUT);
    }
    // Log in from a separate task, so that a poll timeout does not cancel the login while the user
    // is typing a password.
    tokio::spawn(async move { Session::connect(&destination).await })
        .await
        .map_err(|ended| Failure::NoResponse(ended.to_string()))?
        .map(|session| Member { host: Arc::new(host.clone()), session })
        .map_err(|error| cluster_state::classify_login_failure(&error))
}

impl Logins {
    /// Returns the connection to a host, logging in if necessary. A recent failure is not retried.
    async fn member(&self, id: u32) -> Result<Member, Failure> {
        match self.members.lock().await.get(&id) {
            Some(Ok(member)) => return Ok(member.clone()),
            Some(Err((failed_at, failure))) if failed_at.elapsed() < SSH_RETRY_DELAY => {
                return Err(failure.clone());
            }
            _ => {}
        }
        let host = self.inventory.host_by_id(id).expect("each target is a host in the inventory");
        let connected =
            log_in(&self.inventory, host).await.map_err(|failure| (Instant::now(), failure));
        self.members.lock().await.insert(id, connected.clone());
        connected.map_err(|(_, failure)| failure)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_part_of_a_ballot_is_explained() {
        let explained = |configuration| legend(Some(Ballot { configuration, round: 6, node: 3 }));
        assert_eq!(explained(0)[0], "ballot 6.3 = election round 6, node 3");
        assert_eq!(explained(2)[0], "ballot c2/6.3 = configuration 2, election round 6, node 3");
    }

    #[test]
    fn wait_keeps_polling_until_the_deadline() {
        let pause = |every, left| {
            let [every, left] = [every, left].map(Duration::from_millis);
            next_poll_delay(every, left, Duration::from_millis(100)).map(|pause| pause.as_millis())
        };
        assert_eq!(pause(1_000, 60_000), Some(1_000));
        assert_eq!(pause(1_000, 1_900), Some(1_000), "--timeout 2s");
        assert_eq!(pause(30_000, 59_900), Some(30_000), "--every 30s");
        assert_eq!(pause(30_000, 29_800), Some(29_200), "the last poll starts early");
        assert_eq!(pause(1_000, 500), None);
    }
}
