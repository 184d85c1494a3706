//! The report's chart: throughput, latency and the state of each node on a shared time axis. The
//! SVG images stretch with the page. All text is HTML, so that it stays readable on a phone.

use maud::{Markup, html};

use super::{FaultKind, Report, Sample};

/// Width and height of each image in SVG units. The page scales it to fit.
const WIDTH: f64 = 1000.0;
const HEIGHT: f64 = 100.0;
/// The bottom of the logarithmic latency axis.
const LATENCY_MS_MIN: f64 = 0.1;
const LATENCY_DECADES: f64 = 5.0;
/// Maximum number of points per line. Longer runs are downsampled.
const POINTS_MAX: usize = 400;

impl Report {
    /// Draws three panels over one time axis: requests per second, latency, and the state of each node.
    pub(super) fn chart(&self) -> Markup {
        let samples = downsample(&self.samples);
        let request_rate = |sample: &Sample| sample.writes_per_second + sample.reads_per_second;
        let highest_rate = samples.iter().map(request_rate).fold(1.0, f64::max);
        let area = |value: &dyn Fn(&Sample) -> f64| self.area_path(&samples, highest_rate, value);
        html! {
            figure {
                div.panel {
                    h3 { "Completed requests per second" }
                    span.scale style="top:0" { (format_axis_label(highest_rate)) }
                    div.numbers {
                        @for (index, fault) in self.faults.iter().enumerate() {
                            span class=(fault.kind.class()) style=(self.left_style(fault.from_s)) {
                                (index + 1)
                            }
                        }
                    }
                    svg viewBox="0 0 1000 100" preserveAspectRatio="none" role="img" {
                        title { "Requests per second over time. Faults are shaded." }
                        path.reads d=(area(&request_rate)) {}
                        path.writes d=(area(&|sample| sample.writes_per_second)) {}
                        (self.fault_bands())
                    }
                    p.key { span.writes { "writes" } span.reads { "reads" } }
                }
                div.panel {
                    h3 { "Latency (99th percentile)" }
                    @for (text, power) in [("1 s", 4.0), ("100 ms", 3.0), ("10 ms", 2.0), ("1 ms", 1.0)] {
                        span.scale style=(format!("top:{}%", 100.0 * (1.0 - power / LATENCY_DECADES))) { (text) }
                    }
                    svg viewBox="0 0 1000 100" preserveAspectRatio="none" role="img" {
                        title { "Latency over time, on a logarithmic scale. Faults are shaded." }
                        (self.fault_bands())
                        path.latency d=(self.latency_path(&samples)) {}
                    }
                }
                div.lanes {
                    h3 { "Leaders and faults by node" }
                    @for node in 0..self.nodes.len() { (self.lane(node)) }
                    div.axis {
                        @for second in self.ticks() {
                            span style=(self.left_style(second)) { (second) " s" }
                        }
                    }
                    p.key {
                        span.leads { "leader" }
                        @for kind in FaultKind::ALL { span class=(kind.class()) { (kind.label()) } }
                    }
                }
            }
        }
    }

    /// Returns the start and end of each period in which the node was the leader, in seconds.
    fn periods_as_leader(&self, node: usize) -> Vec<(f64, f64)> {
        let mut periods: Vec<(f64, f64)> = Vec::new();
        let mut previous_sample_s = 0.0;
        for sample in &self.samples {
            if sample.leader == Some(node) {
                // Extend the last period if the node was also the leader in the previous sample.
                match periods.last_mut().filter(|(_, to_s)| *to_s == previous_sample_s) {
                    Some((_, to_s)) => *to_s = sample.at_s,
                    None => periods.push((previous_sample_s, sample.at_s)),
                }
            }
            previous_sample_s = sample.at_s;
        }
        periods
    }

    /// Draws one node's timeline, which shows when it was the leader and which faults affected it.
    fn lane(&self, node: usize) -> Markup {
        let leader_periods = self.periods_as_leader(node);
        let name = &self.nodes[node];
        html! {
            div.lane {
                span { (name) }
                svg viewBox="0 0 1000 100" preserveAspectRatio="none" role="img" {
                    title { (name) }
                    @for (from_s, to_s) in leader_periods {
                        rect.leads x=(self.x(from_s)) width=(self.x(to_s - from_s)) height="100" {
                            title { (name) " was the leader" }
                        }
                    }
                    @for fault in self.faults.iter().filter(|fault| fault.nodes.contains(&node)) {
                        rect class=(fault.kind.class()) x=(self.x(fault.from_s))
                            width=(self.x(fault.to_s - fault.from_s)) height="100" {
                            title { (fault.what) }
                        }
                    }
                }
            }
        }
    }

    /// Draws a full-height shaded band for each fault.
    fn fault_bands(&self) -> Markup {
        html! {
            @for fault in &self.faults {
                rect.shade.(fault.kind.class()) x=(self.x(fault.from_s))
                    width=(self.x(fault.to_s - fault.from_s)) height="100" {
                    title { (fault.what) }
                }
            }
        }
    }

    /// Returns the SVG path of the area below the curve of `value`. `highest` is at the top edge.
    fn area_path(
        &self,
        samples: &[Sample],
        highest: f64,
        value: &dyn Fn(&Sample) -> f64,
    ) -> String {
        let point = |sample: &Sample| {
            let y = HEIGHT * (1.0 - value(sample) / highest);
            format!("L{} {y:.1}", self.x(sample.at_s))
        };
        let points: String = samples.iter().map(point).collect();
        let end = samples.last().map_or(0.0, |sample| sample.at_s);
        format!("M0 100{points}L{} 100Z", self.x(end))
    }

    /// Returns the SVG path of the latency curve, with gaps where no request completed. In a path,
    /// `M` moves without drawing, and `L` draws a line.
    fn latency_path(&self, samples: &[Sample]) -> String {
        let mut path = String::new();
        let mut svg_command = 'M';
        for sample in samples {
            let Some(ms) = sample.p99_ms else {
                svg_command = 'M';
                continue;
            };
            let powers_above_min = (ms / LATENCY_MS_MIN).log10().clamp(0.0, LATENCY_DECADES);
            let y = HEIGHT * (1.0 - powers_above_min / LATENCY_DECADES);
            path += &format!("{svg_command}{} {y:.1}", self.x(sample.at_s));
            svg_command = 'L';
        }
        path
    }

    /// Returns the tick positions of the time axis, in seconds: at most seven, at round numbers.
    fn ticks(&self) -> impl Iterator<Item = f64> {
        let steps = [1.0, 2.0, 5.0, 10.0, 20.0, 60.0, 120.0, 300.0, 600.0, 1800.0, 3600.0];
        let seconds = self.seconds;
        let step = steps.into_iter().find(|step| seconds / step <= 7.0).unwrap_or(seconds / 7.0);
        (0..=7).map(move |count| step * f64::from(count)).filter(move |at| *at <= seconds)
    }

    /// Converts a time in seconds to an x coordinate, in SVG units.
    fn x(&self, seconds: f64) -> String {
        format!("{:.1}", WIDTH * seconds / self.seconds)
    }

    /// Returns the CSS that positions a label at `seconds` on the time axis.
    fn left_style(&self, seconds: f64) -> String {
        format!("left:{:.2}%", 100.0 * seconds / self.seconds)
    }
}

/// Downsamples a long run by merging adjacent samples, using their mean throughput and their
/// highest latency.
fn downsample(samples: &[Sample]) -> Vec<Sample> {
    let samples_per_point = samples.len().div_ceil(POINTS_MAX).max(1);
    let join = |samples: &[Sample]| {
        let mean = |value: fn(&Sample) -> f64| {
            samples.iter().map(value).sum::<f64>() / samples.len() as f64
        };
        Sample {
            writes_per_second: mean(|sample| sample.writes_per_second),
            reads_per_second: mean(|sample| sample.reads_per_second),
            p99_ms: samples.iter().filter_map(|sample| sample.p99_ms).reduce(f64::max),
            ..samples[samples.len() - 1].clone()
        }
    };
    samples.chunks(samples_per_point).map(join).collect()
}

/// Shortens a number for the axis, such as `12 k`.
fn format_axis_label(number: f64) -> String {
    if number >= 10_000.0 { format!("{:.0} k", number / 1e3) } else { format!("{number:.0}") }
}
