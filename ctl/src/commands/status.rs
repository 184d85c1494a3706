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
use deploy::learn::facts::{self, AllFacts};
use deploy::learn::{cluster_state, unfinished};
use deploy::plan::lost_cluster;
use deploy::reach::diagnosis;
use deploy::reach::fleet::Member;
use deploy::reach::route::{Port, Routes};
use deploy::reach::ssh::{Destination, Session, sudo};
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

/// Show whether the cluster is healthy, and what to do.
///
/// The first line says how many more failures the cluster can survive. With `-o wide`, the command
/// also shows the members with their addresses and shared settings, and what each host runs and
/// contains. `-o wide-json` prints the same as JSON. In a narrow terminal, only `-o wide` shows all
/// columns.
///
/// Without -i and PAXOS_INVENTORY, the command first looks for a running cluster of `make ssh_up`, and
/// then for one of `paxosctl run` on this machine. So do `logs`, `call`, `user` and `start`. To select
/// one of several, name its folder with -i.
///
/// Gateways and the monitor are listed below the nodes. A gateway that does not serve degrades the
/// cluster, unless its machine is off and it is not the last of several. So does a gateway that is
/// not read within the time limit, and a critical alert.
///
/// Exit code 0: healthy. 12: degraded, so the cluster serves requests, but lacks redundancy, refuses
/// writes, is slow, or is out of reach for some programs. 5: unavailable.
/// 6: the nodes have different data. 11: unknown, because too few
/// nodes could be read.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Show the status repeatedly until Ctrl-C.
    #[arg(short, long)]
    watch: bool,
    /// Time between two readings, for --watch and --wait.
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = cli::duration)]
    every: Duration,
    /// Wait until the cluster has this state, at most for the time of --timeout [default: 60s].
    #[arg(long, value_name = "STATE", conflicts_with = "watch")]
    wait: Option<Wanted>,
    /// Do not use ssh for nodes whose HTTP port cannot be reached.
    #[arg(long)]
    no_ssh: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Wanted {
    /// All voters are healthy, and no gateway or alert degrades the cluster.
    Healthy,
    /// The cluster serves requests, with or without full redundancy.
    Available,
}

impl Wanted {
    fn is_met_by(self, status: &ClusterStatus) -> bool {
        match self {
            Wanted::Healthy => status.verdict == Health::Healthy,
            Wanted::Available => matches!(status.verdict, Health::Healthy | Health::Degraded),
        }
    }
}

const WAIT_DEFAULT: Duration = Duration::from_secs(60);
/// Maximum time for one reading of all nodes. Only a slow ssh login takes this long.
const READ_WITHIN: Duration = Duration::from_secs(15);
/// Stop reading the nodes this long before the time limit of the command, to have time to show the
/// result.
const SHOW_WITHIN: Duration = Duration::from_millis(200);
/// `--wait` starts another reading only if this much time would be left after it. The duration of
/// the last reading is the estimate.
const SPARE_TIME: Duration = Duration::from_millis(500);
/// Maximum time until sshd accepts a connection, which a running host does immediately.
const CONNECT_WITHIN: Duration = Duration::from_secs(2);
/// Time between two ssh attempts, because sshd blocks clients that connect too often.
const SSH_RETRY_AFTER: Duration = Duration::from_secs(10);
/// A narrow terminal leaves out these columns, in this order.
const OPTIONAL_COLUMNS: [&str; 8] =
    [VERSION_COLUMN, "RTT", "APPLIED", "FSYNC p99", "BALLOT", "CHOSEN", "DISK", "HOST"];

/// Shows the status once, repeatedly (`--watch`), or after a wait. The exit code is the verdict.
pub async fn run(mut args: Args, context: &Context) -> Result<ExitCode> {
    let (inventory, local) = discovery::load(context, cluster::load_inventory_quietly)?;
    context.ui.set_hosts(&inventory);
    args.no_ssh |= local.is_some();
    let mut reader = StatusReader::new(&inventory, !args.no_ssh).await;
    let is_wide = matches!(context.global.output, Format::Wide | Format::WideJson);
    if args.watch && is_wide {
        return Err(Error::usage("--watch cannot show the wide output")
            .hint("run the command again without --watch, or without -o"));
    }
    let read_services = async |within| Services::read(&inventory, !args.no_ssh, within).await;
    if args.watch {
        let services = RefCell::default();
        let refresh_services = async {
            loop {
                services.replace(read_services(READ_WITHIN).await);
                tokio::time::sleep(SSH_RETRY_AFTER).await;
            }
        };
        return tokio::select! {
            code = watch(&args, context, &reader, &services) => Ok(code),
            never = refresh_services => never,
        };
    }
    let (mut status, services) = match args.wait {
        Some(wanted) => wait(&args, wanted, context, &reader).await,
        None => {
            let within = context.global.timeout.unwrap_or(READ_WITHIN);
            let (mut status, mut services) =
                tokio::join!(reader.once(within), read_services(within));
            // The user cannot type the password within the time limit of a reading, so read again.
            if sudo::was_typed().await {
                let with_ssh = true;
                reader = StatusReader::new(&inventory, with_ssh).await;
                (status, services) =
                    tokio::join!(reader.once(READ_WITHIN), read_services(READ_WITHIN));
            }
            services.judge(&inventory, &mut status);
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
    match context.json() {
        true => context.ui.json(&job::merge(services.json(&status), details.json)),
        false => context.ui.data(context.ui.fit(&view(context, &status, &services, &details.text))),
    }
    let has_wanted_state = args.wait.is_some_and(|wanted| wanted.is_met_by(&status));
    Ok(if has_wanted_state { ExitCode::SUCCESS } else { status.verdict.exit_code().into() })
}

/// What the wide output adds to the status.
#[derive(Default)]
struct Details {
    /// An object with more fields for the status, or null.
    json: Value,
    text: String,
    hints: Vec<Message>,
}

/// Reads the additional tables of the wide output: the members, and the hosts if ssh is allowed.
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
    let is_live = context.ui.stdout_is_live && !context.json();
    let mut shown_hints = Vec::new();
    loop {
        let began = Instant::now();
        let mut status = reader.once(READ_WITHIN).await;
        services.borrow().judge(&reader.logins.inventory, &mut status);
        if is_live {
            context.ui.show_live(view(context, &status, &services.borrow(), ""));
        } else if context.json() {
            context.ui.json(&services.borrow().json(&status));
        } else {
            context.ui.data(status.headline());
            // A healthy cluster can have hints too, for example about a changed program.
            let new = status.hints.iter().filter(|hint| !shown_hints.contains(*hint));
            for hint in context.ui.merged(new.cloned()) {
                context.ui.hint(hint.to_string());
            }
            shown_hints.clone_from(&status.hints);
        }
        let until_next_reading = args.every.saturating_sub(began.elapsed());
        tokio::select! {
            () = tokio::time::sleep(until_next_reading) => {}
            () = context.interrupt.requested() => return status.verdict.exit_code().into(),
        }
    }
}

/// Reads the cluster until it has the `wanted` state or the time is over. Returns the last reading.
async fn wait(
    args: &Args,
    wanted: Wanted,
    context: &Context,
    reader: &StatusReader,
) -> (ClusterStatus, Services) {
    let time_limit = context.global.timeout.unwrap_or(WAIT_DEFAULT);
    let deadline = Instant::now() + time_limit;
    let mut shown_hint = String::new();
    loop {
        let began = Instant::now();
        let time_left = deadline.saturating_duration_since(began);
        let mut status = reader.once(time_left.min(READ_WITHIN)).await;
        let mut services = Services::default();
        // The other hosts can only turn a healthy cluster into a degraded one.
        if wanted == Wanted::Healthy && wanted.is_met_by(&status) {
            let within = deadline.saturating_duration_since(Instant::now()).min(READ_WITHIN);
            services = Services::read(&reader.logins.inventory, !args.no_ssh, within).await;
            services.judge(&reader.logins.inventory, &mut status);
        }
        let has_wanted_state = wanted.is_met_by(&status);
        // Also stop if the nodes have different data, because waiting does not repair this.
        let is_over = has_wanted_state
            || context.interrupt.is_requested()
            || status.verdict == Health::Divergent;
        let took = began.elapsed();
        let pause = pause(args.every, time_left.saturating_sub(took), took);
        let Some(pause) = pause.filter(|_| !is_over) else { return (status, services) };
        let first_hint = status.hints.first().map(Hint::to_string).unwrap_or_default();
        if first_hint != shown_hint {
            context.ui.say(format!("{}: {}", status.verdict, context.ui.complete(&first_hint)));
            shown_hint = first_hint;
        }
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = context.interrupt.requested() => {}
        }
    }
}

/// Returns the time until the next reading, which must end before the time `left` has passed.
/// Returns `None` if there is not enough time for another reading. `took` is the duration of the
/// last reading.
fn pause(every: Duration, left: Duration, took: Duration) -> Option<Duration> {
    let longest_pause = left.checked_sub(took + SPARE_TIME)?;
    Some(every.min(longest_pause))
}

/// Lays out the status: the verdict, the table of nodes, the services, and the hints.
/// `details` has the tables of the wide output, or is empty.
fn view(context: &Context, status: &ClusterStatus, services: &Services, details: &str) -> View {
    let mut view = View::default();
    let style = match status.verdict {
        Health::Healthy => Style::Good,
        Health::Degraded | Health::Unknown => Style::Warn,
        Health::Unavailable | Health::Divergent => Style::Bad,
    };
    let verdict_word = status.verdict.to_string();
    view.facts(status.facts().into_iter().chain(services.harm()).map(|fact| {
        let style = if fact == verdict_word { style } else { Style::Plain };
        Cell::new(fact, style)
    }));
    let head = [&COLUMNS[..], &[VERSION_COLUMN]].concat();
    let rows = status.rows.iter().map(|row| {
        let style = if row.reason.is_some() { Style::Bad } else { Style::Plain };
        row.cells().into_iter().map(|text| Cell::new(text, style)).collect()
    });
    view.table(&head, if details.is_empty() { &OPTIONAL_COLUMNS } else { &[] }, rows);
    let leader_ballot = status.leader.as_ref().map(|leader| leader.ballot);
    view.note(terms(leader_ballot.or_else(|| status.rows.iter().find_map(|row| row.ballot))));
    let risks: Vec<&str> = status.insecure.iter().filter_map(|setting| risk(setting)).collect();
    if !risks.is_empty() {
        view.note([format!("INSECURE = {}", risks.join("; "))]);
    }
    view.verbatim(details);
    services.show(&mut view, !details.is_empty());
    for hint in context.ui.merged(status.hints.clone()) {
        view.text("hint: ", context.ui.complete(&hint.to_string()));
    }
    view
}

/// Explains the terms of Paxos under a table of nodes, with `ballot` as the example.
pub fn terms(ballot: Option<Ballot>) -> Vec<String> {
    let mut terms = Vec::new();
    if let Some(ballot @ Ballot { configuration, round, node }) = ballot {
        let configuration = match configuration {
            0 => String::new(),
            number => format!("configuration {number}, "),
        };
        terms.push(format!("ballot {ballot} = {configuration}election round {round}, node {node}"));
    }
    terms.push("chosen = log slots stored by a majority".to_owned());
    terms
}

/// Returns what a word of [`ClusterStatus::insecure`] means.
fn risk(setting: &str) -> Option<&'static str> {
    match setting {
        api::status::NodeStatus::OPEN_CLIENTS => Some("clients need no password"),
        api::status::NodeStatus::PLAIN_PEERS => Some("traffic between nodes is not encrypted"),
        _ => None,
    }
}

/// Puts `hint` first. Only the hint that nodes have different data stays before it.
fn insert_urgent_hint(status: &mut ClusterStatus, hint: Hint) {
    let index = if status.verdict == Health::Divergent { 1 } else { 0 };
    status.hints.insert(index, hint);
}

/// Reads all nodes at the same time, over HTTP, or through ssh if the HTTP port cannot be reached.
/// The ssh sessions stay open between two readings.
pub struct StatusReader {
    targets: Vec<Target>,
    expectations: Expectations,
    fallback: Option<Fallback>,
    hosts: Vec<Host>,
    logins: Arc<Logins>,
}

impl StatusReader {
    /// Prepares to read all nodes of the inventory. `with_ssh` allows ssh for nodes that HTTP does not reach.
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
            fallback: with_ssh.then(|| through_ssh(logins.clone())),
            hosts: inventory.hosts.clone(),
            logins,
        }
    }

    /// Reads all nodes in at most the time `within`, and returns the health of the cluster.
    pub async fn once(&self, within: Duration) -> ClusterStatus {
        let within = within.saturating_sub(SHOW_WITHIN);
        let (scrape_limits, deadline) = (Deadlines::within(within), Instant::now() + within);
        let mut samples =
            scrape::scrape_all(&self.targets, scrape_limits, self.fallback.clone()).await;
        let mut status = health::judge(&samples, &self.expectations);
        let ((mut host_hints, facts), unfinished_hint) = tokio::join!(
            self.diagnose(&samples, status.verdict, deadline),
            timeout_at(deadline.into(), self.unfinished(&status.rows))
        );
        let lost_data_hint = lost_cluster::advice(self.hosts.len(), &facts)
            .or_else(|| lost_cluster::advice_for_majority(&self.logins.inventory, &facts));
        let unread = self.hosts.iter().zip(&samples).filter(|(_, it)| it.outcome.is_err());
        let failed_starts = Vec::from_iter(
            unread.filter_map(|(host, _)| FailedStart::of(host, facts.get(&host.id)?)),
        );
        // The hosts may show that `up` or `start` would not help. Then the hints must not suggest them.
        if let Some(advice) = crashes::mark(&self.logins.inventory, &mut samples, facts) {
            status = health::judge(&samples, &self.expectations);
            if advice.is_skip && status.leader.is_none() {
                status.hints.iter_mut().for_each(Hint::remove_up_or_start);
            }
            insert_urgent_hint(&mut status, advice.text.into());
        }
        if self.logins.inventory.backup.is_some() && status.backup.is_none() && !status.partial {
            let what = "the inventory has [backup], but no host sends backups";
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

    /// Asks the hosts what is wrong with their installations: those whose node asks for this, or
    /// gives no status because it is down or frozen. Other nodes report a changed program themselves.
    /// This depends only on the sample of the host. Its row also depends on other hosts, which may lie.
    /// In an unavailable cluster, running nodes are asked too, because they may be between two crashes.
    async fn diagnose(
        &self,
        samples: &[Sample],
        verdict: Health,
        deadline: Instant,
    ) -> (Vec<Hint>, AllFacts) {
        use Failure::{NoLogin, Silent, Unreachable};
        let mut reads = JoinSet::new();
        for (host, sample) in self.hosts.iter().zip(samples).filter(|_| self.fallback.is_some()) {
            let has_reported_change = match &sample.outcome {
                Ok(reading)
                    if reading.status.needs_host_check || verdict == Health::Unavailable =>
                {
                    reading.status.has_changed_program
                }
                // After these failures, ssh has not worked just now.
                Ok(_) | Err(Silent(_) | Unreachable(_) | NoLogin(_)) => continue,
                Err(_) => false,
            };
            let (id, logins) = (host.id, self.logins.clone());
            let is_unread = sample.outcome.is_err();
            // Another host can use up the time, so do not stay silent then.
            let timeout_hint = Message::from(format!(
                "no time was left to check the node program on {}: `paxosctl status -o wide` does it",
                host.name
            )).about(&host.name);
            let check = async move {
                let member = logins.member(id).await.ok()?;
                let found = facts::read(&member).await.ok()?;
                let damage_hint = found
                    .damage(&member.host.name)
                    .filter(|_| !has_reported_change)
                    .map(|it| it.hint());
                let hint = |trouble| Hint::from(diagnosis::of(&member.host, trouble).message());
                let failed_start = FailedStart::of(&member.host, &found).filter(|_| is_unread);
                let is_explained = failed_start.is_some_and(|it| it.explains_directories());
                let troubles = found.troubles.iter().filter(|_| !is_explained);
                let hints = Vec::from_iter(troubles.map(hint).chain(damage_hint));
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
                    "the files of {name} are damaged or unsafe: ",
                    Verb::Check.on(name),
                    " says why"
                );
                hints.push(text.into());
            }
        }
        hints.sort_by_key(Hint::to_string);
        (hints, facts)
    }

    /// Returns a hint if an interrupted command has left the nodes in this state.
    async fn unfinished(&self, rows: &[Row]) -> Option<String> {
        // Only ssh can read the traces of a command, and without ssh there is no fallback.
        self.fallback.as_ref()?;
        let has_drift = rows.iter().any(|row| row.version_drift);
        for (host, row) in self.hosts.iter().zip(rows) {
            let is_down = row.state == State::Down;
            let has_other_role =
                row.state == State::NonMember || row.state == State::Learner && host.votes();
            let may_roll_back = has_drift && row.via.is_some();
            if !(is_down || has_other_role || may_roll_back) {
                continue;
            }
            let Ok(member) = self.logins.member(host.id).await else { continue };
            if is_down && let Ok(Some(hint)) = unfinished::restore(&member).await {
                return Some(hint);
            }
            if is_down && let Ok(Some(hint)) = unfinished::up(&member).await {
                return Some(hint);
            }
            // A new member is down until the replacement starts it.
            if (is_down || has_other_role)
                && let Ok(Some(hint)) = unfinished::replacement(&member).await
            {
                return Some(hint);
            }
            if may_roll_back && let Ok(Some(hint)) = unfinished::rollback(&member).await {
                return Some(hint);
            }
        }
        None
    }

    /// Reads all nodes. Returns one result for each host, in the order of the inventory.
    pub async fn samples(&self) -> Vec<Sample> {
        scrape::scrape_all(&self.targets, Deadlines::within(READ_WITHIN), self.fallback.clone())
            .await
    }
}

/// A failed login has its time.
type Login = Result<Member, (Instant, Failure)>;

/// The connections to the hosts. Each is made when it is first needed.
struct Logins {
    inventory: Inventory,
    /// By host id.
    members: Mutex<BTreeMap<u32, Login>>,
}

/// Returns a function that reads a node through ssh. After a silent session, it logs in again.
fn through_ssh(logins: Arc<Logins>) -> Fallback {
    Arc::new(move |target: Target| {
        let logins = logins.clone();
        Box::pin(async move {
            let read = cluster_state::page_through_ssh(&logins.member(target.id).await?).await;
            if matches!(read, Err(Failure::Silent(_))) {
                logins.members.lock().await.remove(&target.id);
            }
            read
        })
    })
}

/// Opens an ssh session to a host. An error has the form in which the status shows it.
async fn log_in(inventory: &Inventory, host: &Host) -> Result<Member, Failure> {
    let mut destination = Destination::of(inventory, host);
    // Connecting through a jump host takes longer, because it includes the login there. So use the
    // short limit only without a jump host.
    let ssh = &mut destination.ssh;
    if ssh.jump.is_empty() {
        ssh.connect_timeout = ssh.connect_timeout.min(CONNECT_WITHIN);
    }
    // The login outlives the time limit of a reading, because the user may be typing a password.
    tokio::spawn(async move { Session::connect(&destination).await })
        .await
        .map_err(|ended| Failure::Silent(ended.to_string()))?
        .map(|session| Member { host: Arc::new(host.clone()), session })
        .map_err(|error| cluster_state::failed_login(&error))
}

impl Logins {
    /// Returns the connection to a host, and logs in if necessary. A recent failure is not tried again.
    async fn member(&self, id: u32) -> Result<Member, Failure> {
        match self.members.lock().await.get(&id) {
            Some(Ok(member)) => return Ok(member.clone()),
            Some(Err((failed_at, failure))) if failed_at.elapsed() < SSH_RETRY_AFTER => {
                return Err(failure.clone());
            }
            _ => {}
        }
        let host = self.inventory.host_by_id(id).expect("each target is a host of the inventory");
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
        let explained = |configuration| terms(Some(Ballot { configuration, round: 6, node: 3 }));
        assert_eq!(explained(0)[0], "ballot 6.3 = election round 6, node 3");
        assert_eq!(explained(2)[0], "ballot c2/6.3 = configuration 2, election round 6, node 3");
    }

    #[test]
    fn wait_reads_again_until_the_time_limit() {
        let pause = |every, left| {
            let [every, left] = [every, left].map(Duration::from_millis);
            pause(every, left, Duration::from_millis(100)).map(|pause| pause.as_millis())
        };
        assert_eq!(pause(1_000, 60_000), Some(1_000));
        assert_eq!(pause(1_000, 1_900), Some(1_000), "--timeout 2s");
        assert_eq!(pause(30_000, 59_900), Some(30_000), "--every 30s");
        assert_eq!(pause(30_000, 29_800), Some(29_200), "the last reading is earlier");
        assert_eq!(pause(1_000, 500), None);
    }
}
