mod hosts_table;
mod members_table;
pub(super) mod view;
mod watch;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use deploy::remote::fleet::Fleet;
use deploy::remote::ssh::sudo;
use deploy::status::{READ_TIMEOUT, StatusReader, is_incomplete};
use hosts::Inventory;
use monitoring::health::{ClusterStatus, Health, Observations, Problem};
use serde_json::Value;

use self::view::Extras;
use crate::cli::{self, Format};
use crate::cluster;
use crate::cluster::discovery;
use crate::error::{Error, Result};
use crate::job::{self, Context};
use crate::ui::View;

/// Show cluster health and suggest next steps.
///
/// The first line gives the verdict and its reason. Each problem is listed with its root cause and
/// at most one next command. LAG is the number of chosen slots that a follower is missing.
///
/// `-o wide` adds ballots and slots, the gateways' clients, the members with their addresses, the
/// cluster settings, and the process, release and data on each host. `-o wide-json` prints the same
/// as JSON.
///
/// If neither -i nor PAXOS_INVENTORY is set, the command first looks for a running `make ssh_up`
/// cluster, then for a `paxosctl run` cluster on this machine. So do `logs`, `call`, `user` and
/// `start`. To choose among several, pass its directory to -i.
///
/// A problem with a gateway or the monitor makes the cluster degraded, but never unavailable. A
/// gateway whose machine is off counts only if no gateway responds.
///
/// Exit codes: 0 if healthy; 12 if degraded (serving requests, but with reduced redundancy,
/// rejecting writes, slow, unreachable for some applications, or without working alerts); 5 if
/// unavailable; 6 if the nodes have diverged; 11 if unknown, because too few nodes could be read.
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
    /// All voters, the gateways and the monitor are healthy, and no critical alert is firing.
    Healthy,
    /// The nodes serve requests. The gateways and the monitor are not checked.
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
/// Timeout for reading the status at the end of another command.
const SUMMARY_TIMEOUT: Duration = Duration::from_secs(5);
/// Safety margin for `--wait`: another poll starts only if it is expected to finish this long
/// before the deadline. A poll is assumed to take as long as the previous one.
const SPARE_TIME: Duration = Duration::from_millis(500);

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
    if args.watch {
        return Ok(watch::run(args.every, context, &reader).await);
    }
    let mut observed = match args.wait {
        Some(target_state) => wait(&args, target_state, context, &reader).await,
        None => reader.observe(context.global.timeout.unwrap_or(READ_TIMEOUT)).await,
    };
    // If the user was prompted for a sudo password, the first poll has probably timed out while
    // they typed it, so poll again.
    if args.wait.is_none() && sudo::was_password_entered().await {
        let with_ssh = true;
        reader = StatusReader::new(&inventory, with_ssh).await;
        observed = reader.observe(READ_TIMEOUT).await;
    }
    let mut details = Details::default();
    if is_wide {
        details = read_details(&args, context, &reader.inventory(), &reader).await?;
        observed.from_hosts.append(&mut details.problems);
    }
    let status = reader.evaluate(&observed);
    if context.is_json() {
        context.ui.json(&job::merge(view::json(&status), details.json));
    } else {
        let node_names = inventory.hosts.iter().map(|it| (it.client_endpoint(), it.name.clone()));
        let wide = is_wide.then(|| (&*details.text, node_names.collect()));
        let view = view::view(&context.ui, &status, &Extras { activity: &[], wide });
        context.ui.data(context.ui.fit(&view));
    }
    if status.verdict == Health::Healthy && has_run_out_of_time(&args, &observed) {
        return Ok(Health::Unknown.exit_code().into());
    }
    let has_wanted_state = args.wait.is_some_and(|target_state| target_state.is_met_by(&status));
    Ok(if has_wanted_state { ExitCode::SUCCESS } else { status.verdict.exit_code().into() })
}

/// Whether `--wait healthy` could not ask all services, so that it must not report success.
fn has_run_out_of_time(args: &Args, observed: &Observations) -> bool {
    args.wait == Some(TargetState::Healthy) && !args.no_ssh && is_incomplete(&observed.services)
}

/// Prints `status` as `paxosctl status` does.
pub fn show(context: &Context, status: &ClusterStatus) {
    context.ui.data(context.ui.fit(&view::view(&context.ui, status, &Extras::default())));
}

/// Reads the cluster's health at the end of a command that has connected to the nodes in `fleet`.
pub async fn read_after_change(inventory: &Inventory, fleet: &Fleet) -> ClusterStatus {
    StatusReader::with_fleet(inventory, fleet).await.read(SUMMARY_TIMEOUT).await
}

/// Prints the verdict and the problems behind it to stderr, without the table and the warnings.
pub fn say_summary(context: &Context, status: &ClusterStatus) {
    let mut view = View::default();
    view.text("", view::headline(status));
    context.ui.add_problems(&mut view, status.problems.iter().filter(|it| !it.is_warning()));
    context.ui.say_view(&view);
}

/// What the wide output adds to the status.
#[derive(Default)]
struct Details {
    /// A JSON object with additional status fields, or null.
    json: Value,
    text: String,
    problems: Vec<Problem>,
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
        problems: [members.problems, hosts.problems].concat(),
    })
}

/// Polls the cluster until it reaches the `target_state` or the timeout expires. Returns the last
/// observations.
async fn wait(
    args: &Args,
    target_state: TargetState,
    context: &Context,
    reader: &StatusReader,
) -> Observations {
    let time_limit = context.global.timeout.unwrap_or(WAIT_DEFAULT);
    let deadline = Instant::now() + time_limit;
    let mut shown_line = String::new();
    loop {
        let poll_start = Instant::now();
        let time_left = deadline.saturating_duration_since(poll_start);
        let mut observed = reader.observe_nodes(time_left.min(READ_TIMEOUT)).await;
        // Read the gateways and the monitor only once the nodes are healthy, because they can only
        // change the verdict from healthy to degraded.
        if target_state == TargetState::Healthy
            && target_state.is_met_by(&reader.evaluate(&observed))
        {
            let within = deadline.saturating_duration_since(Instant::now()).min(READ_TIMEOUT);
            observed.services = reader.read_services(within).await;
        }
        let status = reader.evaluate(&observed);
        let has_wanted_state =
            target_state.is_met_by(&status) && !has_run_out_of_time(args, &observed);
        // Also stop if the nodes have diverged, because waiting does not fix that.
        let is_over = has_wanted_state
            || context.interrupt.is_requested()
            || status.verdict == Health::Divergent;
        let took = poll_start.elapsed();
        let pause = next_poll_delay(args.every, time_left.saturating_sub(took), took);
        let Some(pause) = pause.filter(|_| !is_over) else { return observed };
        let cause = status.problems.first().map(|problem| problem.cause.to_string());
        let line = format!("{}: {}", status.verdict, cause.unwrap_or_else(|| status.explanation()));
        if line != shown_line {
            context.ui.say(&line);
            shown_line = line;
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

#[cfg(test)]
mod tests {
    use super::*;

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
