mod limits;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use ::bench::greedy::{Greedy, KINDS, Measurement};
use ::bench::groups::confine;
use api::format::group_digits;
use monitoring::metrics::{LOOP_CPU_TIME_MAX, TICK_DELAY_MAX};
use serde_json::{Value, json};

use ctl::cli::duration;
use ctl::error::{Error, Kind, Result};
use ctl::job::Context;
use ctl::local::setup::{self, NodeBinary};
use ctl::local::{self, ChildProcess, LocalCluster, Spec};
use ctl::ui::{Cell, Style};

use crate::bench::processes::{paxosctl_gateway, start_proxy};
use crate::bench::usage::peak_bytes;

/// Measure how much greedy clients slow down other clients, using a local cluster.
///
/// Each kind of greedy client is measured separately. It requests as much as the protocol allows,
/// or never reads its replies. Meanwhile, one normal client reads a short value and another writes
/// it.
///
/// The table also shows the longest heartbeat delay and the most CPU time spent in one consensus
/// thread iteration. Three nodes and the clients share this machine, so any thread occasionally
/// wakes up late. For comparison, the table shows the same delay for threads that only sleep.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Duration of the measurement for each kind of greedy client.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "10s")]
    duration: Duration,
    /// Measure only the kinds of greedy client whose name contains this text.
    ///
    /// `limits` prints a different table: how long other clients wait while a script runs into each
    /// limit. Add words to select its rows, as in `limits steps EVAL direct`.
    #[arg(long, value_name = "TEXT", default_value = "")]
    only: String,
    /// Connect all clients through one gateway, and show its peak memory.
    #[arg(long)]
    gateway: bool,
    /// Directory for the nodes' data.
    #[arg(long, value_name = "DIR", default_value = ".run/greedy")]
    dir: PathBuf,
    /// First port of the first node. Each node uses three ports, and the next one starts 10 ports
    /// higher.
    #[arg(long, value_name = "PORT", default_value_t = 8679)]
    base_port: u16,
    #[command(flatten)]
    binary: NodeBinary,
    /// The binary that runs the gateway [default: the paxosctl next to this executable].
    #[arg(long, value_name = "FILE")]
    paxosctl: Option<PathBuf>,
}

impl Args {
    /// Removes the previous cluster's data and returns a spec for a new one.
    fn prepare_cluster(&self) -> Result<Spec> {
        let dir = setup::per_account_dir(&self.dir);
        let spec =
            Spec { base_port: self.base_port, ..Spec::new(MEMBERS, &dir, self.binary.path()?) };
        setup::prepare(&spec, false)?;
        Ok(spec)
    }

    fn gateway_address(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.base_port + 99))
    }

    fn gateway_http(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.base_port + 98))
    }

    async fn start_gateway(&self, leader: &str, dir: &Path) -> Result<ChildProcess> {
        let sibling = std::env::current_exe().unwrap_or_default().with_file_name("paxosctl");
        let paxosctl = self.paxosctl.as_ref().unwrap_or(&sibling);
        let mut command = paxosctl_gateway(paxosctl, self.gateway_address(), leader);
        command.arg(format!("--http={}", self.gateway_http()));
        start_proxy(command, self.gateway_address(), dir).await
    }
}

const MEMBERS: u32 = 3;
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a busy node checks its timers.
const TICK: Duration = Duration::from_millis(5);

struct Outcome {
    measured: Measurement,
    /// The longest timer delay in any node's consensus thread.
    late_ms: f64,
    /// The longest timer delay in control threads that only sleep, for comparison with `late_ms`.
    idle_late_ms: f64,
    /// The most CPU time spent in one event-loop iteration on any node.
    work_ms: f64,
    elections: u64,
    gateway_mib: Option<u64>,
}

pub async fn run(args: Args, context: &Context) -> Result<()> {
    if cfg!(debug_assertions) {
        crate::workspace::reexec_optimized(&[])?;
    }
    let only = &args.only;
    if let Some(words) = only.strip_prefix("limits") {
        return limits::run(&args, words, context).await;
    }
    // A gateway connects to the leader, so skip the kinds that target a follower.
    let is_chosen = |kind: &Greedy| kind.name.contains(only) && !(args.gateway && kind.at_follower);
    let chosen: Vec<Greedy> = KINDS.into_iter().filter(is_chosen).collect();
    if chosen.is_empty() {
        let names = KINDS.map(|kind| format!("`{}`", kind.name)).join(", ");
        return Err(Error::usage(format!("`--only {only}` matches no kind of greedy client"))
            .hint(format!("the kinds are {names}; `limits` selects the limits table")));
    }
    let mut items = Vec::new();
    for greedy in chosen {
        context.ui.step("greedy", greedy.name);
        let mut spec = args.prepare_cluster()?;
        let groups = greedy.node_mib.map(|mib| confine(&spec.dir, &mut spec.binary, MEMBERS, mib));
        if let Some(Err(why)) = &groups {
            context.ui.step("greedy", &format!("skipped: {why}"));
            continue;
        }
        items.push(row(greedy, &measure(greedy, spec, &args).await?));
        context.ui.step("greedy", "done");
    }
    let head = [
        "greedy clients",
        "requests",
        "GET p50 ms",
        "p99 ms",
        "max ms",
        "SET max ms",
        "heartbeat late ms",
        "idle thread late ms",
        "consensus CPU ms",
        "elections",
        "gateway MiB",
    ];
    context.print_list("clients", &head, items);
    Ok(())
}

/// Measures one kind of greedy client on a fresh cluster, so that earlier measurements cannot
/// affect the result.
async fn measure(greedy: Greedy, spec: Spec, args: &Args) -> Result<Outcome> {
    let idle_threads = [(); MEMBERS as usize].map(|()| start_idle_thread());
    let dir = spec.dir.clone();
    let mut cluster = LocalCluster::start(spec)?;
    let leader = cluster.wait_until_caught_up(START_TIMEOUT).await?;
    let mut leader_address = cluster.node(leader).listen.client.to_string();
    let follower = cluster.node(leader % MEMBERS + 1).listen.client.to_string();
    let mut gateway = None;
    if args.gateway {
        gateway = Some(args.start_gateway(&leader_address, &dir).await?);
        leader_address = args.gateway_address().to_string();
    }
    let duration = args.duration;
    let before = highest_ballot_round(&cluster).await;
    let measure = move || ::bench::greedy::measure(greedy, &leader_address, &follower, duration);
    let measured = tokio::task::spawn_blocking(measure).await;
    let measured = measured.expect("measurements do not panic");
    let measured = measured.map_err(|error| {
        let name = greedy.name;
        let message = format!("cannot measure a normal client while greedy clients run ({name})");
        Error::new(Kind::Unavailable, message).because(error)
    })?;
    // Each election increments the ballot round, so the difference is the number of elections.
    let elections = highest_ballot_round(&cluster).await.saturating_sub(before);
    let gateway_mib = gateway.map(|process| peak_bytes(process.0.id()) >> 20);
    let mut outcome =
        Outcome { measured, late_ms: 0.0, idle_late_ms: 0.0, work_ms: 0.0, elections, gateway_mib };
    for node in &cluster.nodes {
        let Outcome { late_ms, work_ms, .. } = &mut outcome;
        for (max_ms, metric) in [(late_ms, TICK_DELAY_MAX), (work_ms, LOOP_CPU_TIME_MAX)] {
            let seconds = local::metric(node.listen.http, metric.name).await;
            *max_ms = max_ms.max(seconds.unwrap_or(f64::INFINITY) * 1e3);
        }
    }
    let idle_late = idle_threads.map(|stop| stop()).into_iter().max().unwrap_or_default();
    Ok(Outcome { idle_late_ms: idle_late.as_secs_f64() * 1e3, ..outcome })
}

/// Starts a thread that only sleeps. The returned function stops it and returns its longest wake-up
/// delay.
fn start_idle_thread() -> impl FnOnce() -> Duration {
    let (running, stopped) = channel::<()>();
    let thread = std::thread::spawn(move || {
        let (mut longest_delay, mut sleep_start) = (Duration::ZERO, Instant::now());
        while stopped.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
            longest_delay = longest_delay.max(sleep_start.elapsed().saturating_sub(TICK));
            sleep_start = Instant::now();
        }
        longest_delay
    });
    move || {
        drop(running);
        thread.join().expect("the thread does not panic")
    }
}

fn row(greedy: Greedy, outcome: &Outcome) -> (Value, Vec<Cell>) {
    let &Outcome { late_ms, idle_late_ms, work_ms, elections, gateway_mib, .. } = outcome;
    let Measurement { requests, latencies, slowest_write } = &outcome.measured;
    let write_ms = slowest_write.as_secs_f64() * 1e3;
    let [p50, p99, max] =
        [50.0, 99.0, 100.0].map(|percent| latencies.percentile(percent).as_secs_f64() * 1e3);
    let json = json!({
        "greedy": greedy.name,
        "requests": requests,
        "get_p50_ms": p50,
        "get_p99_ms": p99,
        "get_max_ms": max,
        "set_max_ms": write_ms,
        "heartbeat_late_max_ms": late_ms,
        "idle_thread_late_max_ms": idle_late_ms,
        "consensus_processor_max_ms": work_ms,
        "elections": elections,
        "gateway_peak_mib": gateway_mib,
    });
    let style = |is_bad| if is_bad { Style::Bad } else { Style::Plain };
    let row = vec![
        greedy.name.into(),
        group_digits(*requests).into(),
        format!("{p50:.2}").into(),
        format!("{p99:.2}").into(),
        format!("{max:.2}").into(),
        format!("{write_ms:.2}").into(),
        Cell::new(format!("{late_ms:.1}"), style(late_ms > 2.0 * idle_late_ms)),
        format!("{idle_late_ms:.1}").into(),
        format!("{work_ms:.1}").into(),
        Cell::new(elections.to_string(), style(elections > 0)),
        gateway_mib.map_or("-".to_owned(), group_digits).into(),
    ];
    (json, row)
}

async fn highest_ballot_round(cluster: &LocalCluster) -> u64 {
    let statuses = cluster.statuses().await;
    statuses.iter().flatten().map(|status| status.ballot.round).max().unwrap_or(0)
}
