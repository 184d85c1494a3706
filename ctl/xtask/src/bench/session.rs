//! Runs benchmark sessions. A *session* starts one empty server, measures all cases, and removes
//! the server. This way no two servers run at once, and none leaves pending disk I/O for the next.

use bench::cases::Case;
use bench::generator;
use serde::Serialize;
use workload::speed;

use super::Args;
use super::servers::{Running, Server};
use super::usage::cpu_ns;
use ctl::error::{Result, file_error};
use ctl::job::Context;
use ctl::local::setup;
use ctl::ui::Unit;

/// The result of one case, on one server and in one round.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Sample {
    pub(super) name: String,
    pub(super) server: Server,
    pub(super) round: u16,
    pub(super) per_second: f64,
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
    /// CPU time per operation of the leader, or of the Redis master.
    pub(super) leader_us: f64,
}

#[derive(Default)]
pub(super) struct Results {
    pub(super) samples: Vec<Sample>,
    pub(super) failures: Vec<String>,
}

pub(super) async fn run_all(
    cases: &[Case],
    mut servers: Vec<Server>,
    args: &Args,
    context: &Context,
) -> Result<Results> {
    let total = cases.len() * servers.len() * usize::from(args.rounds);
    let (mut results, mut done) = (Results::default(), 0);
    for round in 0..args.rounds {
        for &server in &servers {
            let dir = setup::per_account_dir(&args.dir.join(server.to_string()));
            let running = server.start(args, &dir).await?;
            let failures_before = results.failures.len();
            for case in cases {
                let description = format!("{server}: {}", case.name);
                show_progress(&description, done, total, context);
                done += 1;
                match measure(case, &running, round, args).await {
                    Ok(sample) => results.samples.push(sample),
                    Err(error) => results.failures.push(format!("{description}: {error}")),
                }
            }
            drop(running);
            // After a failure, keep the directory for its logs until this server is next started.
            if results.failures.len() == failures_before {
                std::fs::remove_dir_all(&dir).map_err(file_error("remove", &dir))?;
            }
        }
        // This way, a gradual slowdown of the machine does not always favor the same server.
        servers.reverse();
    }
    Ok(results)
}

fn show_progress(description: &str, done: usize, total: usize, context: &Context) {
    match context.ui.stderr_is_live {
        true => context.ui.bar(
            "bench",
            &format!("{description:48.48}"),
            done as u64,
            total as u64,
            Unit::Steps,
        ),
        false => context.ui.step(&format!("{}/{total}", done + 1), description),
    }
}

async fn measure(case: &Case, running: &Running, round: u16, args: &Args) -> speed::Result<Sample> {
    let (case, subject, scripts) = (case.clone(), running.subject.clone(), args.bullmq_scripts());
    let (server, leader, duration) = (running.server, running.leader_pid, args.duration);
    let work = move || {
        generator::fill(&case, &subject)?;
        let before_ns = cpu_ns(leader);
        let measured = generator::measure(&case, &subject, &scripts, duration)?;
        let used_ns = cpu_ns(leader).saturating_sub(before_ns);
        let percentile_ms = |percent| measured.latencies.percentile(percent).as_secs_f64() * 1e3;
        Ok(Sample {
            name: case.name,
            server,
            round,
            per_second: measured.per_second,
            p50_ms: percentile_ms(50.0),
            p99_ms: percentile_ms(99.0),
            leader_us: used_ns as f64 / 1e3 / measured.completed.max(1) as f64,
        })
    };
    tokio::task::spawn_blocking(work).await.expect("measurements do not panic")
}
