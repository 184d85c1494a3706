//! `paxosctl status --watch`.

use std::cell::RefCell;
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime};

use api::format::{group_digits, size};
use deploy::status::{READ_TIMEOUT, SSH_RETRY_DELAY, StatusReader};
use monitoring::date::rfc3339;
use monitoring::health::{ClusterStatus, Health};
use monitoring::sample::ServiceSample;

use super::view::{self, Extras};
use crate::job::Context;
use crate::ui::View;

/// Shows the status at the interval `every` until Ctrl-C, and returns the exit code of the last
/// verdict.
pub(super) async fn run(every: Duration, context: &Context, reader: &StatusReader) -> ExitCode {
    // The services are read separately and less often, because each read may need an ssh login.
    let services = tokio::select! {
        services = reader.read_services(READ_TIMEOUT) => RefCell::new(services),
        () = context.interrupt.requested() => return Health::Unknown.exit_code().into(),
    };
    let refresh_services = async {
        loop {
            tokio::time::sleep(SSH_RETRY_DELAY.max(every)).await;
            services.replace(reader.read_services(READ_TIMEOUT).await);
        }
    };
    tokio::select! {
        code = show_repeatedly(every, context, reader, &services) => code,
        never = refresh_services => never,
    }
}

async fn show_repeatedly(
    every: Duration,
    context: &Context,
    reader: &StatusReader,
    services: &RefCell<Vec<ServiceSample>>,
) -> ExitCode {
    let mut previous: Option<(Instant, ClusterStatus)> = None;
    loop {
        let poll_start = Instant::now();
        let mut observed = reader.observe_nodes(READ_TIMEOUT).await;
        observed.services.clone_from(&services.borrow());
        let status = reader.evaluate(&observed);
        let mut activity = vec![rfc3339(SystemTime::now())];
        if let Some((read_at, before)) = &previous {
            activity.extend(rates(before, &status, poll_start - *read_at));
        }
        if context.is_json() {
            context.ui.json(&view::json(&status));
        } else if context.ui.stdout_is_live {
            let extras = Extras { activity: &activity, wide: None };
            context.ui.show_live(view::view(&context.ui, &status, &extras));
        } else {
            log(context, &status, activity, previous.as_ref().map(|(_, before)| before));
        }
        tokio::select! {
            () = tokio::time::sleep(every.saturating_sub(poll_start.elapsed())) => {}
            () = context.interrupt.requested() => return status.verdict.exit_code().into(),
        }
        previous = Some((poll_start, status));
    }
}

/// Prints one line per poll to a file or pipe, and each problem when it first appears.
fn log(
    context: &Context,
    status: &ClusterStatus,
    mut line: Vec<String>,
    before: Option<&ClusterStatus>,
) {
    line.insert(1, status.headline());
    line.extend(view::statistics(status));
    context.ui.data(line.join("   "));
    let is_new = |problem: &&_| before.is_none_or(|before| !before.problems.contains(problem));
    let mut view = View::default();
    context.ui.add_problems(&mut view, status.problems.iter().filter(is_new));
    context.ui.say_view(&view);
}

/// Returns how fast the log and the data grew between two polls. Returns nothing unless both polls
/// saw a leader, because the numbers may otherwise come from a node that is behind.
pub(super) fn rates(before: &ClusterStatus, now: &ClusterStatus, elapsed: Duration) -> Vec<String> {
    if before.leader.is_none() || now.leader.is_none() {
        return Vec::new();
    }
    let per_second = |change: u64| (change as f64 / elapsed.as_secs_f64()).round() as u64;
    let slots = per_second(now.chosen_slot.saturating_sub(before.chosen_slot));
    let bytes = per_second(now.store_bytes.abs_diff(before.store_bytes));
    let sign = if now.store_bytes < before.store_bytes { '-' } else { '+' };
    vec![format!("{} slots/s", group_digits(slots)), format!("data {sign}{}/s", size(bytes))]
}
