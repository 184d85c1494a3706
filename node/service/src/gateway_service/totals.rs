//! Adds the metrics of a gateway's sibling processes to its `/metrics` output. Applications may
//! stay connected to a draining process for weeks, and alerts must still see their errors.

use std::collections::BTreeMap;

use monitoring::metrics::Kind;
use monitoring::metrics::gateway::{CLIENTS, RECENT_CRASHES, REROUTING_CLIENTS, TABLE};

/// What the gateway's other processes contribute to each metric series.
#[derive(Default)]
pub(super) struct Totals(BTreeMap<String, f64>);

impl Totals {
    /// Adds the counter increases between two consecutive `/metrics` outputs of another gateway
    /// process. Counts from before the first output are omitted, because Prometheus would mistake
    /// them for new events.
    pub(super) fn add_increases(&mut self, before: &str, now: &str) {
        let before = BTreeMap::from_iter(before.lines().filter_map(parse_sample));
        for (series, value) in now.lines().filter_map(parse_sample) {
            let name = series.split('{').next();
            let is_counter =
                TABLE.iter().any(|it| Some(it.name) == name && matches!(it.kind, Kind::Counter));
            if is_counter && let Some(previous) = before.get(series) {
                *self.0.entry(series.to_owned()).or_default() += value - previous;
            }
        }
    }

    /// Sums the client gauges across the other gateway processes' `/metrics` outputs.
    pub(super) fn set_gauges<'a>(&mut self, outputs: impl Iterator<Item = &'a str>) {
        let samples = Vec::from_iter(outputs.flat_map(str::lines).filter_map(parse_sample));
        for name in [CLIENTS.name, REROUTING_CLIENTS.name] {
            let matching = samples.iter().filter(|(series, _)| *series == name);
            self.0.insert(name.to_owned(), matching.map(|(_, value)| value).sum());
        }
    }

    pub(super) fn set_recent_crashes(&mut self, count: u32) {
        self.0.insert(RECENT_CRASHES.name.to_owned(), count.into());
    }

    pub(super) fn add_to(&self, own_metrics: &str) -> String {
        let total = |line| {
            let (series, own) = parse_sample(line)?;
            Some(format!("{series} {}\n", own + self.0.get(series)?))
        };
        own_metrics.lines().map(|line| total(line).unwrap_or_else(|| format!("{line}\n"))).collect()
    }
}

/// Splits a line of `/metrics` output into its series and value.
fn parse_sample(line: &str) -> Option<(&str, f64)> {
    let (series, value) = line.rsplit_once(' ')?;
    Some((series, value.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn draining_process_adds_only_new_events_and_they_persist_after_it_exits() {
        let metrics = |clients: u32, closed: u32| {
            format!(
                "paxos_gateway_serving_nodes 3\npaxos_gateway_clients {clients}\n\
                 paxos_gateway_closed_clients_total{{reason=\"memory\"}} {closed}\n"
            )
        };
        let mut totals = Totals::default();
        totals.add_increases("", &metrics(9, 50));
        totals.add_increases(&metrics(9, 50), &metrics(7, 52));
        totals.set_gauges([metrics(7, 52).as_str()].into_iter());
        assert_eq!(totals.add_to(&metrics(1, 1)), metrics(8, 3));
        totals.set_gauges(std::iter::empty());
        assert_eq!(totals.add_to(&metrics(1, 1)), metrics(1, 3));
    }
}
