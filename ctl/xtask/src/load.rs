//! `xtask load`: runs test clients. The client containers of `xtask compose` use this
//! command.

use std::time::Duration;

use redis_client::Target;
use serde_json::json;
use workload::stats::Stats;

use ctl::cli::duration;
use ctl::cluster::auth::{AuthOptions, command_rejected};
use ctl::error::{Error, Kind, Result};
use ctl::job::Context;
use ctl::verification::load::{repeat, start};

/// Run clients that read and write until Ctrl-C, and print their throughput.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Client addresses of the nodes. The password is sent only to these addresses.
    #[arg(required = true, value_name = "HOST:PORT", value_parser = endpoint)]
    nodes: Vec<String>,
    #[command(flatten)]
    auth: AuthOptions,
    /// Number of clients. Each client sends one request at a time.
    #[arg(long, value_name = "N", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=10_000))]
    clients: u16,
    /// Stop after this time, such as `20s` [default: run until Ctrl-C].
    #[arg(long, value_name = "TIME", value_parser = duration)]
    duration: Option<Duration>,
    /// Interval between lines of output.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "5s")]
    every: Duration,
}

pub async fn run(args: Args, context: &Context) -> Result<()> {
    let credentials = args.auth.credentials()?;
    let redirects = credentials.is_some().then(|| args.nodes.clone());
    let target = Target { credentials, redirects, ..Target::open(args.nodes) };
    let load = start("load", target, usize::from(args.clients));
    let stats = load.stats().clone();
    repeat(async || show(&stats, context), args.every, args.duration, context).await;
    drop(load.stop().await);
    show(&stats, context);
    let counts = stats.total();
    if counts.writes_ok + counts.reads_ok > 0 || counts.failed + counts.unknown == 0 {
        return Ok(());
    }
    // The most frequent error is the likeliest reason that no request succeeded.
    let error_code = counts.error_codes.into_iter().max_by_key(|(_, count)| *count);
    let error_code = error_code.map_or_else(String::new, |(error_code, _)| error_code);
    let unavailable = |cause: &str| {
        Error::new(Kind::Unavailable, "the cluster did not execute any request")
            .because(cause)
            .hint("`paxosctl status` shows the state of the cluster")
    };
    Err(match error_code.as_str() {
        "AUTH" => command_rejected("AUTH", "WRONGPASS the user or the password is wrong"),
        "NOAUTH" | "NOPERM" => command_rejected("GET", &error_code),
        "CONNECT" => unavailable("cannot connect to any node"),
        _ => unavailable("every request failed"),
    })
}

fn show(stats: &Stats, context: &Context) {
    let (counts, seconds) = (stats.total(), stats.elapsed().as_secs());
    let p99 = stats.interval().latencies.percentile(99.0);
    let json = json!({
        "elapsed_seconds": seconds,
        "writes": counts.writes_ok.to_string(),
        "reads": counts.reads_ok.to_string(),
        "refused": counts.failed.to_string(),
        "unknown": counts.unknown.to_string(),
        "p99_us": p99.as_micros() as u64,
    });
    let text = format!(
        "{seconds:>5}s  writes {}  reads {}  rejected {}  outcome unknown {}  p99 {:.1} ms",
        counts.writes_ok,
        counts.reads_ok,
        counts.failed,
        counts.unknown,
        p99.as_secs_f64() * 1e3
    );
    context.print(json, text);
}

fn endpoint(text: &str) -> std::result::Result<String, &'static str> {
    config::validate::endpoint(text).map_err(|_| "expected host:port, such as 127.0.0.1:6379")
}
