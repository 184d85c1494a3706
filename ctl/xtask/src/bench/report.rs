//! The `bench` report: one HTML file with all tables and plots. Each plot is also written as an SVG
//! file.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::SystemTime;

use ::bench::floor::Floor;
use api::format::group_digits;
use maud::{Markup, html};
use monitoring::date::rfc3339;

use super::Args;
use super::curves::{CURVES, Curve};
use super::plot::{Line, Plot, Point, Scale, format_compact};
use super::rows::{Table, or_dash};
use super::servers::{GATEWAY, PAXOS, REPLICATED};
use super::session::{Load, Results, distinct};
use super::summary;
use super::tables::MAIN;
use ctl::error::Result;
use ctl::files::write_atomically;

pub(super) struct Report<'a> {
    pub(super) args: &'a Args,
    pub(super) started: SystemTime,
    pub(super) floor: Floor,
    pub(super) versions: BTreeMap<&'static str, String>,
    pub(super) tables: Vec<Table>,
    pub(super) results: Results,
}

impl Report<'_> {
    /// Writes the report and returns the path of the HTML file.
    pub(super) fn write(&self) -> Result<PathBuf> {
        for curve in &CURVES {
            for (number, plot) in (1..).zip(self.plots(curve)) {
                let name = curve.name.replace(':', "").replace(' ', "-");
                let path = self.args.dir.join(format!("{name}-{number}.svg"));
                write_atomically(&path, plot.svg().into_string())?;
            }
        }
        let content = html! {
            (self.head())
            @for curve in &CURVES { (self.curve(curve)) }
            @for it in &self.tables { (table(it)) }
            (self.how_to_reproduce())
        };
        let page = ctl::ui::page::page("Benchmark", "", include_str!("report.css"), content);
        let path = self.args.dir.join("report.html");
        write_atomically(&path, page).map(|()| path)
    }

    pub(super) fn machine(&self) -> String {
        format!(
            "Servers and clients shared {} cores. An fsync takes {} µs and a loopback round trip \
             {} µs (medians).",
            std::thread::available_parallelism().map_or(1, usize::from),
            self.floor.sync.as_micros(),
            self.floor.round_trip.as_micros(),
        )
    }

    pub(super) fn servers(&self) -> String {
        let versions = self.versions.iter().map(|(name, version)| format!("{name} {version}"));
        let mut text = format!("Server versions: {}.", Vec::from_iter(versions).join(", "));
        if let Ok(node) = self.args.binary.path() {
            text += &format!(" The nodes and their gateway ran {}.", node.display());
        }
        if let Some(node) = &self.args.baseline {
            text += &format!(" The baseline ran {}.", node.display());
        }
        text
    }

    fn head(&self) -> Markup {
        let ratio = |name| summary::ratio(&self.results.loads, name, GATEWAY.name, REPLICATED.name);
        let ratios = Vec::from_iter(MAIN.iter().filter_map(|(it, _)| Some((it, ratio(it)?))));
        html! {
            header {
                p.mark { time { (rfc3339(self.started).replace('T', " ").replace('Z', " UTC")) } }
                h1 { "What does a durable write cost?" }
                p.lead {
                    "This cluster acknowledges a write once a majority of its nodes have it on \
                    disk. It was measured against other servers, one at a time, with the same \
                    clients. " (self.machine())
                    @if !ratios.is_empty() {
                        " The numbers below compare the throughput of three nodes and a gateway \
                        with that of three Redis processes that fsync every write."
                    }
                }
                dl {
                    @for (name, ratio) in &ratios {
                        div.bad[ratio.median < 1.0] {
                            dt { (name) br; (format!("{:.2} to {:.2}", ratio.min, ratio.max)) }
                            dd { (format!("{:.2} ×", ratio.median)) }
                        }
                    }
                }
                @for failure in &self.results.failures { p.failures { "Failed: " (failure) } }
            }
        }
    }

    fn loads_of(&self, curve: &Curve) -> impl Iterator<Item = &Load> + Clone {
        self.results.loads.iter().filter(|load| load.name == curve.name)
    }

    fn plots(&self, curve: &Curve) -> Vec<Plot> {
        let mut servers = distinct(self.loads_of(curve).map(|load| load.server));
        servers.sort_by_key(|server| *server != PAXOS.name);
        let mut plots = Vec::new();
        for panel in curve.panels.iter().filter(|_| !servers.is_empty()) {
            let mut lines = Vec::new();
            for &name in &servers {
                let mut points = Vec::new();
                for load in
                    self.loads_of(curve).filter(|it| it.server == name && it.label == panel.label)
                {
                    let point = |(x, y)| Point { x, y, is_hollow: load.is_overloaded };
                    points.extend((panel.points)(load).into_iter().map(point));
                    // End the line at the first overloaded point. Beyond it, the server only queues
                    // more requests.
                    if load.is_overloaded {
                        break;
                    }
                }
                // A measurement too short to get any reply yields 0, which a log scale cannot show.
                points.retain(|point| point.y > 0.0 || panel.scale == Scale::Linear);
                lines.push(Line { name, points });
            }
            plots.push(Plot { title: panel.title, x: curve.x, y: panel.scale, lines });
        }
        plots
    }

    fn curve(&self, curve: &Curve) -> Markup {
        let plots = self.plots(curve);
        let head = [
            "server",
            "load",
            curve.x.0,
            "writes/s",
            "p50 ms",
            "p99 ms",
            "p99.9 ms",
            "CPU µs",
            "leader µs",
            "waits with",
        ];
        html! {
            @if !plots.is_empty() {
                h2 { (curve.title) }
                p.note { (curve.text) }
                div.plots { @for plot in &plots { (plot.svg()) } }
                details {
                    summary { "Data" }
                    div.table { table {
                        tr { @for title in head { th { (title) } } }
                        @for it in self.loads_of(curve) {
                            tr {
                                td { (it.server) } td { (it.label) }
                                td { (group_digits(it.x as u64)) } td { (group_digits(it.per_second as u64)) }
                                @for number in [it.p50_ms, it.p99_ms, it.p999_ms, it.cpu_us, it.leader_us] {
                                    td { (format_compact(number)) }
                                }
                                td { (or_dash(it.wait.clone())) }
                            }
                        }
                    } }
                }
            }
        }
    }

    fn how_to_reproduce(&self) -> Markup {
        let Args { duration, rounds, only, .. } = self.args;
        let only = if only.is_empty() { String::new() } else { format!(" --only '{only}'") };
        html! {
            h2 { "Reproduce these results" }
            pre { code { "cargo xtask bench --duration " (duration.as_millis()) "ms --rounds " (rounds) (only) } }
            p { (self.servers()) }
            p { "On your own machines, " code { "paxosctl bench" } " runs the same clients against the cluster." }
        }
    }
}

fn table(table: &Table) -> Markup {
    html! {
        h2 { (table.title) }
        div.table { table {
            tr { @for title in table.head { th { (title) } } }
            @for row in &table.rows {
                tr.first[!row.cells[0].is_empty()].ours[row.cells[1] == PAXOS.name || row.cells[1] == GATEWAY.name] {
                    @for cell in &row.cells { td { (cell) } }
                }
            }
        } }
        @for line in table.legend { p.legend { (line) } }
    }
}
