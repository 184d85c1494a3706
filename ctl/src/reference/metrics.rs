//! `metrics.md`: the tables of [`monitoring::metrics`].

use monitoring::metrics::{self, Kind, Metric};

use super::{assert_current, code_list, escape, table};

#[test]
fn page_is_current() {
    let mut page = "The Prometheus metrics that each process serves at `/metrics` on its \
                    `http_port`, apart from the standard `process_*` metrics.\n\n"
        .to_owned();
    for (title, metrics) in [
        ("Node", metrics::TABLE),
        ("Gateway", metrics::gateway::TABLE),
        ("Monitor", metrics::monitor::TABLE),
    ] {
        let rows = Vec::from_iter(metrics.iter().map(row));
        page += &format!("## {title}\n\n");
        page += &table(["metric", "type", "labels", "description"], &rows);
    }
    assert_current("metrics.md", "Metrics", &page);
}

fn row(metric: &Metric) -> [String; 4] {
    let kind = match metric.kind {
        Kind::Counter | Kind::CounterF64 => "counter",
        Kind::Gauge => "gauge",
        Kind::Histogram(_) => "histogram",
    };
    [code_list([metric.name]), kind.to_owned(), code_list(metric.labels), escape(metric.help)]
}
