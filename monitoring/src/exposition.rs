//! Holds the values of the metrics defined in [`crate::metrics`], and renders them in the
//! Prometheus text format. Values are atomic, so any thread can update them.
//!
//! To get a handle to a metric, call a method such as `exposition.counter(&metrics::PREEMPTIONS)`,
//! which panics if the metric is not a counter. The call takes a lock, so hot paths should keep the
//! handle.

mod process;

pub use process::ProcessUsage;

use std::collections::BTreeMap;

use prometheus::core::{MetricVec, MetricVecBuilder};
use prometheus::process_collector::ProcessCollector;
use prometheus::{
    Counter, CounterVec, Gauge, GaugeVec, Histogram, HistogramOpts, HistogramVec, IntCounter,
    IntCounterVec, Opts, Registry, TextEncoder, proto,
};

use crate::metrics::{Kind, Metric, TABLE};

/// A metric with all its series: one for each combination of label values.
enum Family {
    Counter(IntCounterVec),
    CounterF64(CounterVec),
    Gauge(GaugeVec),
    Histogram(HistogramVec),
}

impl Family {
    /// Creates the family that matches the kind of `metric`, and adds it to `registry`.
    fn new(metric: &Metric, registry: &Registry) -> prometheus::Result<Family> {
        let Metric { name, kind, labels, help } = *metric;
        let options = Opts::new(name, help);
        Ok(match kind {
            Kind::Counter => {
                Family::Counter(register(IntCounterVec::new(options, labels)?, metric, registry)?)
            }
            Kind::CounterF64 => {
                Family::CounterF64(register(CounterVec::new(options, labels)?, metric, registry)?)
            }
            Kind::Gauge => {
                Family::Gauge(register(GaugeVec::new(options, labels)?, metric, registry)?)
            }
            Kind::Histogram(buckets) => {
                let options = HistogramOpts::from(options).buckets(buckets.to_vec());
                let histograms = HistogramVec::new(options, labels)?;
                Family::Histogram(register(histograms, metric, registry)?)
            }
        })
    }
}

/// Adds `family` to `registry`. For a metric without labels, also creates its only series, so that
/// it is exported before its first update.
fn register<T: MetricVecBuilder + 'static>(
    family: MetricVec<T>,
    metric: &Metric,
    registry: &Registry,
) -> prometheus::Result<MetricVec<T>> {
    registry.register(Box::new(family.clone()))?;
    if metric.labels.is_empty() {
        family.get_metric_with_label_values::<&str>(&[])?;
    }
    Ok(family)
}

/// All metrics of a node or gateway.
pub struct Exposition {
    registry: Registry,
    families: BTreeMap<&'static str, Family>,
}

impl Default for Exposition {
    fn default() -> Exposition {
        Exposition::new(TABLE).expect("the metrics table is valid")
    }
}

impl Exposition {
    pub fn new(table: &[Metric]) -> prometheus::Result<Exposition> {
        let registry = Registry::new();
        registry.register(Box::new(ProcessCollector::for_self()))?;
        let family = |metric: &Metric| Ok((metric.name, Family::new(metric, &registry)?));
        let families = table.iter().map(family).collect::<prometheus::Result<_>>()?;
        Ok(Exposition { registry, families })
    }

    /// Renders the process metrics, and every metric in the table that has a series, in the
    /// Prometheus text format.
    pub fn text(&self) -> String {
        let mut families = self.registry.gather();
        // The collector rounds to whole seconds, which makes a rate jump up and down.
        if let Some(cpu) = families.iter_mut().find(|it| it.name() == "process_cpu_seconds_total") {
            let (usage, mut counter) = (ProcessUsage::read(), proto::Counter::default());
            counter.set_value(usage.user_seconds + usage.system_seconds);
            cpu.mut_metric()[0].set_counter(counter);
        }
        let text = TextEncoder::new().encode_to_string(&families);
        text.expect("every family has a name and a series")
    }

    pub fn counter(&self, metric: &Metric) -> IntCounter {
        self.counter_with(metric, &[])
    }

    pub fn gauge(&self, metric: &Metric) -> Gauge {
        self.gauge_with(metric, &[])
    }

    pub fn histogram(&self, metric: &Metric) -> Histogram {
        self.histogram_with(metric, &[])
    }

    /// Returns the series with these label values, given in the order of the metric's labels. The
    /// series is created on first use.
    pub fn counter_with(&self, metric: &Metric, label_values: &[&str]) -> IntCounter {
        let Family::Counter(counters) = self.family(metric) else { wrong_kind(metric) };
        counters.with_label_values(label_values)
    }

    pub fn counter_f64(&self, metric: &Metric) -> Counter {
        self.counter_f64_with(metric, &[])
    }

    pub fn counter_f64_with(&self, metric: &Metric, label_values: &[&str]) -> Counter {
        let Family::CounterF64(counters) = self.family(metric) else { wrong_kind(metric) };
        counters.with_label_values(label_values)
    }

    pub fn gauge_with(&self, metric: &Metric, label_values: &[&str]) -> Gauge {
        let Family::Gauge(gauges) = self.family(metric) else { wrong_kind(metric) };
        gauges.with_label_values(label_values)
    }

    pub fn histogram_with(&self, metric: &Metric, label_values: &[&str]) -> Histogram {
        let Family::Histogram(histograms) = self.family(metric) else { wrong_kind(metric) };
        histograms.with_label_values(label_values)
    }

    /// Removes a series of a gauge, if it exists.
    pub fn remove_gauge(&self, metric: &Metric, label_values: &[&str]) {
        let Family::Gauge(gauges) = self.family(metric) else { wrong_kind(metric) };
        let _ = gauges.remove_label_values(label_values);
    }

    /// Removes every series from each gauge that has this label.
    pub fn remove_gauges_with(&self, label: &str) {
        for metric in TABLE.iter().filter(|metric| metric.labels.contains(&label)) {
            if let Some(Family::Gauge(gauges)) = self.families.get(metric.name) {
                gauges.reset();
            }
        }
    }

    fn family(&self, metric: &Metric) -> &Family {
        self.families.get(metric.name).expect("the metric is in the table")
    }
}

fn wrong_kind(metric: &Metric) -> ! {
    panic!("{} is a {:?}, but is used as a different type", metric.name, metric.kind)
}

/// Returns the value of a series in `/metrics` output. `series` must be written as it appears
/// there: `name` or `name{label="value"}`.
pub fn metric_value(text: &str, series: &str) -> Option<f64> {
    let mut values = text.lines().filter_map(|line| line.strip_prefix(series));
    let value = values.find(|value| value.starts_with(char::is_whitespace))?;
    value.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_have_the_buckets_and_labels_of_the_table() {
        const REQUESTS: Metric =
            Metric { name: "m", kind: Kind::Counter, labels: &["op", "code"], help: "Help." };
        const SECONDS: Metric = Metric {
            name: "s",
            kind: Kind::Histogram(&[0.5, 2.0]),
            labels: &["peer"],
            help: "More help.",
        };
        let exposition = Exposition::new(&[REQUESTS, SECONDS]).unwrap();
        assert!(!exposition.text().contains("# TYPE m "));
        exposition.counter_with(&REQUESTS, &["read", "a\"b\\c\nd"]).inc();
        exposition.counter_with(&REQUESTS, &["read", "a\"b\\c\nd"]).inc_by(2);
        let seconds = exposition.histogram_with(&SECONDS, &["n2"]);
        for value in [0.25, 0.5, 1.0, 8.0] {
            seconds.observe(value);
        }
        let text = exposition.text();
        let lines = "# HELP m Help.\n# TYPE m counter\nm{code=\"a\\\"b\\\\c\\nd\",op=\"read\"} 3\n";
        assert!(text.contains(lines), "{text}");
        let lines = "# HELP s More help.\n# TYPE s histogram\n\
                     s_bucket{peer=\"n2\",le=\"0.5\"} 2\ns_bucket{peer=\"n2\",le=\"2\"} 3\n\
                     s_bucket{peer=\"n2\",le=\"+Inf\"} 4\ns_sum{peer=\"n2\"} 9.75\n\
                     s_count{peer=\"n2\"} 4\n";
        assert!(text.contains(lines), "{text}");
    }
}
