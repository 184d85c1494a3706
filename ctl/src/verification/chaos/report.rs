//! The report of `paxosctl run --chaos`: a single self-contained HTML file without scripts, written
//! for readers who do not know this project. `maud` escapes all text.

mod chart;

use api::format::group_digits;
use maud::{Markup, html};

/// The kind of fault that was injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultKind {
    Killed,
    Frozen,
    Partitioned,
    SlowDisk,
    CorruptDisk,
}

impl FaultKind {
    const ALL: [FaultKind; 5] = [
        FaultKind::Killed,
        FaultKind::Frozen,
        FaultKind::Partitioned,
        FaultKind::SlowDisk,
        FaultKind::CorruptDisk,
    ];

    /// The label in the chart legend.
    pub(super) fn label(self) -> &'static str {
        match self {
            FaultKind::Killed => "killed",
            FaultKind::Frozen => "frozen",
            FaultKind::Partitioned => "partitioned",
            FaultKind::SlowDisk => "slow disk",
            FaultKind::CorruptDisk => "corrupt disk",
        }
    }

    /// The CSS class, which sets the color.
    fn class(self) -> &'static str {
        match self {
            FaultKind::Killed => "killed",
            FaultKind::Frozen => "frozen",
            FaultKind::Partitioned => "cut",
            FaultKind::SlowDisk => "slow",
            FaultKind::CorruptDisk => "damaged",
        }
    }
}

/// One fault that was injected.
#[derive(Clone, Debug)]
pub(super) struct InjectedFault {
    pub kind: FaultKind,
    /// Indexes into [`Report::nodes`].
    pub nodes: Vec<usize>,
    pub from_s: f64,
    pub to_s: f64,
    /// What was done, and to which nodes.
    pub what: String,
    /// How the cluster and its clients reacted.
    pub client_impact: String,
    /// Whether too few nodes were left to acknowledge writes. The schedule does this deliberately.
    pub loses_quorum: bool,
}

/// Client throughput, latency and the leader during one short interval.
#[derive(Clone, Debug, Default)]
pub(super) struct Sample {
    /// The end of the interval.
    pub at_s: f64,
    pub writes_per_second: f64,
    pub reads_per_second: f64,
    /// `None` if no request succeeded.
    pub p99_ms: Option<f64>,
    /// Index into [`Report::nodes`].
    pub leader: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Passed,
    Failed,
    Undecided,
}

/// A failure of the cluster, explained for readers who do not know the code.
#[derive(Clone, Debug, Default)]
pub(super) struct Problem {
    pub title: String,
    /// What happened, in order. Each entry has a time, which may be empty, and a sentence.
    pub events: Vec<(String, String)>,
    pub conclusion: String,
}

/// One row of the table that compares direct clients with gateway clients.
#[derive(Clone, Copy, Debug)]
pub(super) struct ComparisonRow {
    pub title: &'static str,
    /// The count for direct clients, then the count for gateway clients.
    pub counts: [usize; 2],
    /// Whether the gateway count violates a guarantee.
    pub is_bad: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Report {
    pub outcome: Outcome,
    /// The verdict in one sentence.
    pub verdict: String,
    /// The formatted start time of the run.
    pub started_at: String,
    pub version: String,
    /// The command line that reproduces this run.
    pub command: String,
    /// The directory that holds the node logs.
    pub logs: String,
    pub clients: usize,
    pub nodes: Vec<String>,
    pub seconds: f64,
    /// Number of randomly generated commands that had an effect. They are not part of the history
    /// that is checked for linearizability.
    pub random_commands: u64,
    /// Number of queue elements that clients received from blocking pops.
    pub elements: u64,
    /// Number of messages that subscribers received.
    pub messages: u64,
    /// The headline numbers, each as (value, label, whether the value is good).
    pub numbers: Vec<(String, &'static str, bool)>,
    pub comparison: Vec<ComparisonRow>,
    pub problems: Vec<Problem>,
    pub samples: Vec<Sample>,
    pub faults: Vec<InjectedFault>,
}

impl Report {
    pub(super) fn html(&self) -> String {
        let outcome_word = match self.outcome {
            Outcome::Passed => "passed",
            Outcome::Failed => "failed",
            Outcome::Undecided => "undecided",
        };
        let content = html! {
            (self.header_section(outcome_word))
            (self.problems_section())
            (self.comparison_section())
            h2 { "What happened" }
            (self.chart())
            (self.faults())
            (self.reproduction_section())
        };
        let title = format!("Chaos run {outcome_word}: {}", self.verdict);
        crate::ui::page::page(&title, outcome_word, include_str!("report.css"), content)
    }

    /// Returns the top of the page: the verdict, a summary of the run, and the main numbers.
    fn header_section(&self, outcome_word: &str) -> Markup {
        let (nodes, clients, faults) = (self.nodes.len(), self.clients, self.faults.len());
        html! {
            header {
                p.mark { span { (outcome_word) } " " time { (self.started_at) } }
                h1 { (self.verdict) }
                p.lead {
                    (clients) " clients read from and wrote to a cluster of " (nodes)
                    " nodes for " (format!("{:.0}", self.seconds)) " seconds, while "
                    (faults) " faults were injected. At the end, the data was read back and \
                    compared with the replies that the clients had received. The clients also sent \
                    "
                    (group_digits(self.random_commands)) " random commands and scripts covering all data types, \
                    which were verified by comparing the data across nodes. Blocked clients \
                    received "
                    (group_digits(self.elements)) " queue elements, and subscribers received "
                    (group_digits(self.messages)) " messages. Both were verified as well."
                }
                dl {
                    @for (value, name, is_good) in &self.numbers {
                        div.bad[!is_good] { dt { (name) } dd { (value) } }
                    }
                }
            }
        }
    }

    fn problems_section(&self) -> Markup {
        html! {
            @for problem in &self.problems {
                section.problem {
                    h2 { (problem.title) }
                    @if !problem.events.is_empty() {
                        ol {
                            @for (at, sentence) in &problem.events {
                                li { time { (at) } p { (sentence) } }
                            }
                        }
                    }
                    p { (problem.conclusion) }
                }
            }
        }
    }

    fn comparison_section(&self) -> Markup {
        html! {
            h2 { "What clients saw" }
            p {
                "A direct client sees a failure when the node it is connected to fails. A gateway \
                 client must see nothing more than a pause, as long as a majority of the nodes is \
                 working. A client that is disconnected can lose an element or miss messages. The \
                 table omits the direct clients that measure throughput."
            }
            table {
                tr { td {} th { "direct" } th { "via the gateway" } }
                @for ComparisonRow { title, counts, is_bad } in &self.comparison {
                    tr {
                        th { (title) }
                        td { (group_digits(counts[0] as u64)) }
                        td.bad[*is_bad] { (group_digits(counts[1] as u64)) }
                    }
                }
            }
        }
    }

    /// Lists each injected fault with its time and its effect on the clients.
    fn faults(&self) -> Markup {
        html! {
            h2 { "The " (self.faults.len()) " faults" }
            ol.faults {
                @for fault in &self.faults {
                    li class=(fault.kind.class()) {
                        time { (format!("{:.1} s", fault.from_s)) }
                        p {
                            (fault.what)
                            @if fault.loses_quorum {
                                " " em { "The cluster was deliberately left without a majority." }
                            }
                        }
                        p.noticed { (fault.client_impact) }
                    }
                }
            }
        }
    }

    fn reproduction_section(&self) -> Markup {
        html! {
            h2 { "Reproduce this run" }
            pre { code { (self.command) } }
            p {
                "The seed determines the order, timing and duration of the faults. Which node is \
                 the leader at any moment also depends on the machine. All nodes ran on one \
                 machine, with version "
                (self.version) ". Their logs are in " code { (self.logs) } "."
            }
            p {
                b { "Linearizable" } " means that the database behaves as if there were a single \
                copy of the data, and each request took effect at one instant between being sent \
                and being replied to. No node ever returns stale data."
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keys, values and a node's last log line can contain arbitrary text.
    #[test]
    fn all_text_is_escaped() {
        let evil = || "<img src=x>\" onload='y'".to_owned();
        let fault = InjectedFault {
            kind: FaultKind::Killed,
            nodes: vec![0],
            from_s: 1.0,
            to_s: 2.0,
            what: evil(),
            client_impact: evil(),
            loses_quorum: true,
        };
        let events = vec![(evil(), evil())];
        let report = Report {
            outcome: Outcome::Failed,
            verdict: evil(),
            started_at: evil(),
            version: evil(),
            command: evil(),
            logs: evil(),
            clients: 1,
            nodes: vec![evil()],
            seconds: 3.0,
            random_commands: 4,
            elements: 5,
            messages: 6,
            numbers: vec![(evil(), "lost", false)],
            comparison: Vec::new(),
            problems: vec![Problem { title: evil(), events, conclusion: evil() }],
            samples: vec![Sample { at_s: 1.0, leader: Some(0), ..Sample::default() }],
            faults: vec![fault],
        };
        let html = report.html();
        assert!(html.matches("&lt;img src=x&gt;&quot;").count() > 12, "{html}");
        assert!(!html.contains("<img") && !html.contains("x>\""), "{html}");
    }
}
