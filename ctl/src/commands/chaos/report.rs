//! The report of `paxosctl run --chaos`: one HTML file without scripts and without other files. It
//! is written for readers who do not know this project. `maud` escapes all text.

mod picture;

use api::format::grouped;
use maud::{Markup, html};

/// What was done to nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Harm {
    Killed,
    Frozen,
    CutOff,
    SlowDisk,
    DamagedDisk,
}

impl Harm {
    const ALL: [Harm; 5] =
        [Harm::Killed, Harm::Frozen, Harm::CutOff, Harm::SlowDisk, Harm::DamagedDisk];

    /// The words of the legend. They complete "this node was …".
    pub fn words(self) -> &'static str {
        match self {
            Harm::Killed => "killed",
            Harm::Frozen => "frozen",
            Harm::CutOff => "cut off",
            Harm::SlowDisk => "given a slow disk",
            Harm::DamagedDisk => "given a damaged disk",
        }
    }

    /// The CSS class, which sets the colour.
    fn class(self) -> &'static str {
        match self {
            Harm::Killed => "killed",
            Harm::Frozen => "frozen",
            Harm::CutOff => "cut",
            Harm::SlowDisk => "slow",
            Harm::DamagedDisk => "damaged",
        }
    }
}

/// One fault that was injected.
#[derive(Clone, Debug)]
pub struct Strike {
    pub harm: Harm,
    /// Indexes in [`Report::nodes`].
    pub nodes: Vec<usize>,
    pub from_s: f64,
    pub to_s: f64,
    /// What was done, and to which nodes.
    pub what: String,
    /// How the cluster and its clients reacted.
    pub noticed: String,
    /// Whether too few nodes were left to confirm writes. The schedule does this on purpose.
    pub takes_majority: bool,
}

/// The speed of the clients and the leader during one short interval.
#[derive(Clone, Debug, Default)]
pub struct Sample {
    /// The end of the interval.
    pub at_s: f64,
    pub writes_per_second: f64,
    pub reads_per_second: f64,
    /// `None` if no request has succeeded.
    pub p99_ms: Option<f64>,
    /// Index in [`Report::nodes`].
    pub leader: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Passed,
    Failed,
    Undecided,
}

/// An error of the cluster, for readers who do not know the code.
#[derive(Clone, Debug, Default)]
pub struct Problem {
    pub title: String,
    /// What happened, in order. Each entry has a time, which may be empty, and a sentence.
    pub story: Vec<(String, String)>,
    pub conclusion: String,
}

/// One row of the table that compares the clients.
#[derive(Clone, Copy, Debug)]
pub struct Compared {
    pub title: &'static str,
    /// For the direct clients, and for those behind the gateway.
    pub counts: [usize; 2],
    /// Whether the second count breaks a promise.
    pub is_bad: bool,
}

#[derive(Clone, Debug)]
pub struct Report {
    pub outcome: Outcome,
    /// The verdict in one sentence.
    pub verdict: String,
    /// The start of the run, as text.
    pub began: String,
    pub version: String,
    /// The command that repeats this run.
    pub command: String,
    /// The folder with the logs of the nodes.
    pub logs: String,
    pub clients: usize,
    pub nodes: Vec<String>,
    pub seconds: f64,
    /// Number of random commands that had an effect. Their results are not in the history.
    pub varied: u64,
    /// Number of elements that blocking pops have got.
    pub elements: u64,
    /// Number of messages that subscribers have got.
    pub messages: u64,
    /// The most important numbers: each a value, its name, and whether it is as it should be.
    pub numbers: Vec<(String, &'static str, bool)>,
    pub comparison: Vec<Compared>,
    pub problems: Vec<Problem>,
    pub samples: Vec<Sample>,
    pub strikes: Vec<Strike>,
}

impl Report {
    pub fn html(&self) -> String {
        let outcome_word = match self.outcome {
            Outcome::Passed => "passed",
            Outcome::Failed => "failed",
            Outcome::Undecided => "undecided",
        };
        let content = html! {
            (self.head(outcome_word))
            (self.what_went_wrong())
            (self.what_clients_noticed())
            h2 { "What happened" }
            (self.picture())
            (self.faults())
            (self.how_to_repeat())
        };
        let title = format!("Chaos run {outcome_word}: {}", self.verdict);
        crate::ui::page::page(&title, outcome_word, include_str!("report.css"), content)
    }

    /// Returns the top of the page: the verdict, a summary of the run, and the main numbers.
    fn head(&self, outcome_word: &str) -> Markup {
        let (nodes, clients, faults) = (self.nodes.len(), self.clients, self.strikes.len());
        html! {
            header {
                p.mark { span { (outcome_word) } " " time { (self.began) } }
                h1 { (self.verdict) }
                p.lead {
                    (clients) " clients wrote to and read from a database of " (nodes)
                    " nodes for " (format!("{:.0}", self.seconds)) " seconds. Meanwhile, "
                    (faults) " faults hit the nodes. At the end, the data was read and compared \
                    with the answers that the clients had got. The clients also sent "
                    (grouped(self.varied)) " random commands of all types and scripts. For these, \
                    the data of the nodes was compared with each other. Waiting clients got "
                    (grouped(self.elements)) " elements of queues, and subscribers got "
                    (grouped(self.messages)) " messages. These were checked too."
                }
                dl {
                    @for (value, name, is_good) in &self.numbers {
                        div.bad[!is_good] { dt { (name) } dd { (value) } }
                    }
                }
            }
        }
    }

    fn what_went_wrong(&self) -> Markup {
        html! {
            @for problem in &self.problems {
                section.problem {
                    h2 { (problem.title) }
                    @if !problem.story.is_empty() {
                        ol {
                            @for (at, sentence) in &problem.story {
                                li { time { (at) } p { (sentence) } }
                            }
                        }
                    }
                    p { (problem.conclusion) }
                }
            }
        }
    }

    fn what_clients_noticed(&self) -> Markup {
        html! {
            h2 { "What clients noticed" }
            p {
                "A direct client notices when its own node fails. A client behind the gateway must \
                 notice only a pause, as long as a majority of the nodes works. A client that is cut \
                 off can lose an element or miss messages. The table leaves out the direct clients \
                 that measure the speed."
            }
            table {
                tr { td {} th { "direct" } th { "behind the gateway" } }
                @for Compared { title, counts, is_bad } in &self.comparison {
                    tr {
                        th { (title) }
                        td { (grouped(counts[0] as u64)) }
                        td.bad[*is_bad] { (grouped(counts[1] as u64)) }
                    }
                }
            }
        }
    }

    /// Lists each injected fault with its time, and with its effect on the clients.
    fn faults(&self) -> Markup {
        html! {
            h2 { "The " (self.strikes.len()) " faults" }
            ol.faults {
                @for strike in &self.strikes {
                    li class=(strike.harm.class()) {
                        time { (format!("{:.1} s", strike.from_s)) }
                        p {
                            (strike.what)
                            @if strike.takes_majority {
                                " " em { "On purpose, no majority was left." }
                            }
                        }
                        p.noticed { (strike.noticed) }
                    }
                }
            }
        }
    }

    fn how_to_repeat(&self) -> Markup {
        html! {
            h2 { "Repeat it" }
            pre { code { (self.command) } }
            p {
                "The seed decides which fault comes when, and how long it lasts. Which node leads at \
                 that moment also depends on the machine. The nodes ran on one machine, with version "
                (self.version) ". Their logs are in " code { (self.logs) } "."
            }
            p {
                b { "Linearizable" } " means: all answers are as if there were only one copy of the \
                data, and every request took effect at one moment between its sending and its answer. \
                A read never returns old data, on no node."
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keys, values and the last words of a node can contain any text.
    #[test]
    fn all_text_is_escaped() {
        let evil = || "<img src=x>\" onload='y'".to_owned();
        let strike = Strike {
            harm: Harm::Killed,
            nodes: vec![0],
            from_s: 1.0,
            to_s: 2.0,
            what: evil(),
            noticed: evil(),
            takes_majority: true,
        };
        let story = vec![(evil(), evil())];
        let report = Report {
            outcome: Outcome::Failed,
            verdict: evil(),
            began: evil(),
            version: evil(),
            command: evil(),
            logs: evil(),
            clients: 1,
            nodes: vec![evil()],
            seconds: 3.0,
            varied: 4,
            elements: 5,
            messages: 6,
            numbers: vec![(evil(), "lost", false)],
            comparison: Vec::new(),
            problems: vec![Problem { title: evil(), story, conclusion: evil() }],
            samples: vec![Sample { at_s: 1.0, leader: Some(0), ..Sample::default() }],
            strikes: vec![strike],
        };
        let html = report.html();
        assert!(html.matches("&lt;img src=x&gt;&quot;").count() > 12, "{html}");
        assert!(!html.contains("<img") && !html.contains("x>\""), "{html}");
    }
}
