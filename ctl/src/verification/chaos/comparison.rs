//! Compares direct clients with clients that use the gateway.

use workload::delivery::Record;
use workload::routes::{Incident, IncidentKind, Route, Routes};

use super::report::{ComparisonRow, Problem};

/// Returns the rows of the comparison table. Each has two counts: for direct clients and for
/// gateway clients. The titles are also JSON keys.
pub(super) fn rows(routes: &Routes, record: &Record) -> Vec<ComparisonRow> {
    let tallies = Route::ALL.map(|route| routes.tally(route));
    let tallies = tallies.each_ref();
    let records = Route::ALL.map(|route| record.filter_by_route(route));
    let records = records.each_ref();
    let row = |title, counts| ComparisonRow { title, counts, is_bad: false };
    let mut rows = vec![
        row("answered requests", tallies.map(|tally| tally.reply_count)),
        row("elements received", records.map(Record::taken_count)),
        row("messages received", records.map(Record::message_count)),
    ];
    for problem in IncidentKind::ALL {
        let counts = tallies.map(|tally| tally.count(problem));
        let [_direct, behind_gateway] = counts;
        rows.push(ComparisonRow { title: problem.title(), counts, is_bad: behind_gateway > 0 });
    }
    let excused = tallies.map(|tally| tally.excused_count);
    if excused != [0, 0] {
        rows.push(row("failures without a majority", excused));
    }
    rows
}

/// Describes the first failures that gateway clients saw, if any.
pub(super) fn gateway_problem(routes: &Routes) -> Option<Problem> {
    let incidents = routes.tally(Route::Gateway).incidents;
    let time_and_text =
        |it: &Incident| (format!("{:.3} s", it.time_ns.end as f64 / 1e9), it.to_string());
    (!incidents.is_empty()).then(|| Problem {
        title: "A fault was visible to gateway clients".to_owned(),
        events: incidents.iter().take(5).map(time_and_text).collect(),
        conclusion:
            "A majority of the nodes was working, so a gateway client should have seen nothing \
                     more than a pause."
                .to_owned(),
    })
}
