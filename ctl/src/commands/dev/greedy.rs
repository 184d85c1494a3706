use std::path::PathBuf;
use std::time::Duration;

use monitoring::format::grouped;
use monitoring::metrics::{LOOP_LONGEST, LOOP_MOST_WORK};
use proof::greedy::{Greedy, KINDS, Measurement};
use serde_json::{Value, json};

use crate::cli::duration;
use crate::common::Context;
use crate::error::{Error, Kind, Result};
use crate::local::{self, LocalCluster, Spec};
use crate::local_setup::{self, NodeProgram};
use crate::ui::{Cell, Style};

/// Measure how much greedy clients slow down other clients, with a cluster on this machine.
///
/// Each kind of greedy client is measured alone. It requests as much as the protocol allows, or
/// does not read the replies. Meanwhile, a normal client reads a short value.
///
/// The table shows the processor time that the event loop of a node needed for one iteration, and
/// how long an iteration took. An iteration also waits while all processors are busy, because three
/// nodes and the clients share this machine.
///
/// On a virtual machine, the processor time also contains the time for which the host has stopped
/// the machine. So a result above 10 ms is measured up to three times, and the table shows the best
/// result.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Duration of the measurement for each kind of greedy client.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "10s")]
    duration: Duration,
    /// Measure only the kinds of greedy clients whose name contains this text.
    #[arg(long, value_name = "TEXT", default_value = "")]
    only: String,
    /// Folder for the data of the nodes.
    #[arg(long, value_name = "DIR", default_value = ".run/greedy")]
    dir: PathBuf,
    /// First port of the first node. A node uses three ports, and the next node starts 10 ports
    /// higher.
    #[arg(long, value_name = "PORT", default_value_t = 8679)]
    base_port: u16,
    #[command(flatten)]
    program: NodeProgram,
}

const MEMBERS: u32 = 3;
const START_WITHIN: Duration = Duration::from_secs(60);
/// The table marks an iteration of the event loop as bad if it needs more processor time than this.
const WORK_MS_MAX: f64 = 10.0;
/// How often a kind of greedy clients is measured if an iteration needs more than `WORK_MS_MAX`.
const TRIES_MAX: usize = 3;

struct Outcome {
    measured: Measurement,
    /// The longest iteration of the event loop, over all nodes.
    longest_ms: f64,
    /// The maximum processor time that an iteration needed, over all nodes.
    work_ms: f64,
    elections: u64,
}

pub async fn run(args: Args, context: &Context) -> Result<()> {
    let only = &args.only;
    let chosen: Vec<Greedy> = KINDS.into_iter().filter(|kind| kind.name.contains(only)).collect();
    if chosen.is_empty() {
        let names = KINDS.map(|kind| format!("`{}`", kind.name)).join(", ");
        return Err(Error::usage(format!("`--only {only}` matches no kind of greedy clients"))
            .hint(format!("the kinds are {names}")));
    }
    let mut items = Vec::new();
    for greedy in chosen {
        context.ui.step("greedy", greedy.name);
        let mut best = measure(greedy, &args).await?;
        for _ in 1..TRIES_MAX {
            if best.work_ms <= WORK_MS_MAX {
                break;
            }
            let again = measure(greedy, &args).await?;
            let elections = best.elections + again.elections;
            let better = if again.work_ms < best.work_ms { again } else { best };
            best = Outcome { elections, ..better };
        }
        items.push(row(greedy, &best));
        context.ui.step("greedy", "done");
    }
    let head = [
        "greedy clients",
        "requests",
        "GET p50 ms",
        "p99 ms",
        "max ms",
        "iteration max processor ms",
        "iteration max ms",
        "elections",
    ];
    context.print_list("clients", &head, items);
    Ok(())
}

/// Measures one kind of greedy clients. Starts a new cluster each time, so that earlier
/// measurements cannot affect the result.
async fn measure(greedy: Greedy, args: &Args) -> Result<Outcome> {
    let spec =
        Spec { base_port: args.base_port, ..Spec::new(MEMBERS, &args.dir, args.program.path()?) };
    local_setup::prepare(&spec, false)?;
    let mut cluster = LocalCluster::start(spec)?;
    let leader = cluster.wait_until_caught_up(START_WITHIN).await?;
    let leader_address = cluster.node(leader).listen.client.to_string();
    let follower = cluster.node(leader % MEMBERS + 1).listen.client.to_string();
    let before = rounds(&cluster).await;
    let lasts = args.duration;
    let measure = move || proof::greedy::measure(greedy, &leader_address, &follower, lasts);
    let measured = tokio::task::spawn_blocking(measure).await;
    let measured = measured.expect("no measurement panics");
    let measured = measured.map_err(|error| {
        let name = greedy.name;
        let doing = format!("cannot measure a normal client while greedy clients run ({name})");
        Error::new(Kind::Unavailable, doing).because(error)
    })?;
    // Each election raises the round of the ballot. So the difference is the number of elections.
    let elections = rounds(&cluster).await.saturating_sub(before);
    let mut outcome = Outcome { measured, longest_ms: 0.0, work_ms: 0.0, elections };
    for node in &cluster.nodes {
        let Outcome { longest_ms, work_ms, .. } = &mut outcome;
        for (max_ms, metric) in [(longest_ms, LOOP_LONGEST), (work_ms, LOOP_MOST_WORK)] {
            let seconds = local::metric(node.listen.http, metric.name).await;
            *max_ms = max_ms.max(seconds.unwrap_or(f64::INFINITY) * 1e3);
        }
    }
    Ok(outcome)
}

fn row(greedy: Greedy, outcome: &Outcome) -> (Value, Vec<Cell>) {
    let &Outcome { longest_ms, work_ms, elections, .. } = outcome;
    let Measurement { requests, latencies } = &outcome.measured;
    let [p50, p99, max] =
        [50.0, 99.0, 100.0].map(|percent| latencies.percentile(percent).as_secs_f64() * 1e3);
    let json = json!({
        "greedy": greedy.name,
        "requests": requests,
        "get_p50_ms": p50,
        "get_p99_ms": p99,
        "get_max_ms": max,
        "iteration_processor_max_ms": work_ms,
        "iteration_max_ms": longest_ms,
        "elections": elections,
    });
    let style = |is_bad| if is_bad { Style::Bad } else { Style::Plain };
    let row = vec![
        greedy.name.into(),
        grouped(*requests).into(),
        format!("{p50:.2}").into(),
        format!("{p99:.2}").into(),
        format!("{max:.2}").into(),
        Cell::new(format!("{work_ms:.1}"), style(work_ms > WORK_MS_MAX)),
        format!("{longest_ms:.1}").into(),
        Cell::new(elections.to_string(), style(elections > 0)),
    ];
    (json, row)
}

async fn rounds(cluster: &LocalCluster) -> u64 {
    let statuses = cluster.statuses().await;
    statuses.iter().flatten().map(|status| status.ballot.round).max().unwrap_or(0)
}
