//! Measures how long other clients wait while one request runs into a limit (`cargo xtask greedy --only limits`).

mod cases;
mod clients;

use std::time::Duration;

use ::bench::groups::confine;
use rustix::process::Pid;
use serde_json::{Value, json};

use ctl::error::{Error, Kind, Result};
use ctl::job::Context;
use ctl::local::{LocalCluster, Spec};
use ctl::ui::{Cell, Style};

use super::{Args, MEMBERS, START_TIMEOUT};
use cases::{Case, Nodes, SCENARIOS, STORE_MIB};
use clients::{Measured, Servers};

/// Waits longer than this are highlighted in the table.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Measures the rows whose name contains all of `words`. A failed check is an error, but a long
/// wait is not.
pub async fn run(args: &Args, words: &str, context: &Context) -> Result<()> {
    let mut items = Vec::new();
    let mut failed_count = 0;
    for scenario in &SCENARIOS {
        let mut cases = scenario.cases();
        cases.retain(|case| case.matches(words));
        if cases.is_empty() {
            continue;
        }
        let all = measure(scenario.nodes, &cases, args, context).await?;
        for (case, measured) in cases.iter().zip(all) {
            failed_count += usize::from(!measured.failures.is_empty());
            items.push(row(case, &measured));
        }
    }
    if items.is_empty() {
        return Err(Error::usage(format!("`--only {}` matches no row", args.only))
            .hint("use words from the first three columns, as in `limits steps EVAL direct`"));
    }
    context.ui.step("greedy", "done");
    let head = ["limit", "request", "connection", "request ms", "others wait ms", "checks"];
    context.print_list("limits", &head, items);
    if failed_count > 0 {
        let message = format!("checks failed in {failed_count} of the rows");
        return Err(Error::new(Kind::Unavailable, message));
    }
    Ok(())
}

/// Measures the cases in sequence on a new cluster with a gateway.
async fn measure(
    nodes: Nodes,
    cases: &[Case<'_>],
    args: &Args,
    context: &Context,
) -> Result<Vec<Measured>> {
    let mut spec = args.prepare_cluster()?;
    set_limits(&mut spec, nodes);
    let groups = matches!(nodes, Nodes::Default)
        .then(|| confine(&spec.dir, &mut spec.binary, MEMBERS, 2_048));
    if let Some(Err(why)) = &groups {
        context.ui.warn(format!("the nodes may use more than 2 GiB: {why}"));
    }
    let mut cluster = LocalCluster::start(spec)?;
    let leader = cluster.wait_until_caught_up(START_TIMEOUT).await?;
    let seed = cluster.node(leader).listen.client.to_string();
    let gateway = args.start_gateway(&seed, &cluster.spec.dir).await?;
    let mut all = Vec::new();
    for case in cases {
        context.ui.step("greedy", &case.name());
        let leader = cluster.wait_until_caught_up(START_TIMEOUT).await?;
        let servers = Servers {
            leader: cluster.node(leader).listen.client,
            gateway: args.gateway_address(),
            gateway_http: args.gateway_http(),
            gateway_pid: Pid::from_child(&gateway.0),
        };
        all.push(clients::measure(case, &servers).await.map_err(|error| {
            Error::new(Kind::Unavailable, format!("cannot measure `{}`", case.name()))
                .because(error)
        })?);
    }
    Ok(all)
}

fn set_limits(spec: &mut Spec, nodes: Nodes) {
    match nodes {
        Nodes::Default => spec.behaviour.store_bytes_max = STORE_MIB << 20,
        Nodes::Reduced { store_mib } => {
            spec.behaviour.store_bytes_max = store_mib << 20;
            spec.behaviour.command_bytes_max = 8 << 20;
            // Lower the per-request limit on steps (units of work), but not so far that requests
            // are postponed any earlier.
            spec.behaviour.steps_max = 100_000_000;
        }
    }
}

fn row(case: &Case<'_>, measured: &Measured) -> (Value, Vec<Cell>) {
    let Measured { request_time, longest_wait, failures } = measured;
    let [limit, request, connection] = case.titles();
    let [request_ms, wait_ms] = [request_time, longest_wait].map(|time| time.as_secs_f64() * 1e3);
    let json = json!({
        "limit": limit,
        "request": request,
        "connection": connection,
        "request_ms": request_ms,
        "others_wait_max_ms": wait_ms,
        "faults": failures,
    });
    let wait_style = if *longest_wait > WAIT_MAX { Style::Bad } else { Style::Plain };
    let row = vec![
        limit.into(),
        request.into(),
        connection.into(),
        format!("{request_ms:.0}").into(),
        Cell::new(format!("{wait_ms:.0}"), wait_style),
        if failures.is_empty() { "ok".into() } else { Cell::new(failures.join("; "), Style::Bad) },
    ];
    (json, row)
}
