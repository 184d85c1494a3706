//! The result table: one row for each case and server, summarized over the rounds.

use api::format::group_digits;
use bench::cases::Case;
use serde::Serialize;

use super::servers::Server;
use super::session::Sample;
use super::summary::Summary;

pub(super) const HEAD: [&str; 11] = [
    "load",
    "writes",
    "server",
    "operations/s",
    "vs. Redis",
    "vs. Valkey",
    "vs. baseline",
    "p50 ms",
    "p99 ms",
    "leader µs",
    "CPU vs. Redis",
];
pub(super) const LEGEND: &str = "\
Each number is the median over the rounds. A ratio compares throughput within a round, and its range follows it.
An operation is a job, a transaction or a command. leader µs: its CPU time on the leader or the Redis master,
which the last column compares.";

#[derive(Serialize)]
pub(super) struct Row<'a> {
    name: &'a str,
    writes: bool,
    server: Server,
    per_second: Summary,
    of_redis: Option<Summary>,
    /// Against the development branch if that was measured.
    of_valkey: Option<Summary>,
    of_baseline: Option<Summary>,
    p50_ms: f64,
    p99_ms: f64,
    leader_us: f64,
    leader_us_of_redis: Option<Summary>,
}

impl<'a> Row<'a> {
    /// Returns `None` if the server has no sample for this case.
    pub(super) fn of(case: &'a Case, server: Server, samples: &[Sample]) -> Option<Row<'a>> {
        let of =
            |server| samples.iter().filter(move |it| it.server == server && it.name == case.name);
        let summary = |field: fn(&Sample) -> f64| Summary::of(of(server).map(field));
        let ratio_of = |field: fn(&Sample) -> f64, rival| {
            let in_round = |own: &Sample| {
                Some(field(own) / field(of(rival).find(|it| it.round == own.round)?))
            };
            Summary::of(of(server).filter_map(in_round)).filter(|_| rival != server)
        };
        let ratio = |rival| ratio_of(|it| it.per_second, rival);
        Some(Row {
            name: &case.name,
            writes: case.writes(),
            server,
            per_second: summary(|it| it.per_second)?,
            of_redis: ratio(Server::Redis),
            of_valkey: ratio(if of(Server::ValkeyNext).count() > 0 {
                Server::ValkeyNext
            } else {
                Server::Valkey
            }),
            of_baseline: ratio(Server::Baseline),
            p50_ms: summary(|it| it.p50_ms)?.median,
            p99_ms: summary(|it| it.p99_ms)?.median,
            leader_us: summary(|it| it.leader_us)?.median,
            leader_us_of_redis: ratio_of(|it| it.leader_us, Server::Redis),
        })
    }

    pub(super) fn cells(&self) -> [String; HEAD.len()] {
        let ratio = |ratio: Option<Summary>| ratio.map_or("-".to_owned(), Summary::with_range);
        [
            self.name.to_owned(),
            if self.writes { "yes" } else { "no" }.to_owned(),
            self.server.to_string(),
            group_digits(self.per_second.median as u64),
            ratio(self.of_redis),
            ratio(self.of_valkey),
            ratio(self.of_baseline),
            format!("{:.2}", self.p50_ms),
            format!("{:.2}", self.p99_ms),
            format!("{:.1}", self.leader_us),
            ratio(self.leader_us_of_redis),
        ]
    }
}
