//! Reads the table of benchmark cases, `cases.toml`.

use serde::Deserialize;

use crate::template::Trip;

/// The script of the form "in a script". It runs its arguments as a command.
const PASS_THROUGH: &str = "return redis.call(unpack(ARGV))";
const PIPELINE: usize = 12;

/// One measurement: a load, at one size and in one form.
#[derive(Clone, Debug)]
pub struct Case {
    pub name: String,
    pub(crate) size: Size,
    pub(crate) fill: Vec<Trip>,
    pub(crate) setup: Vec<Trip>,
    pub(crate) trips: Vec<Trip>,
    pub(crate) load: Load,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Table {
    group: Vec<Group>,
}

/// Loads that run on the same data.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Group {
    name: String,
    sizes: Vec<Size>,
    /// Sent once for each number below the size's `count`.
    #[serde(default)]
    fill: String,
    /// Sent once, after `fill`.
    #[serde(default)]
    setup: String,
    loads: Vec<Load>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Size {
    pub(crate) count: u32,
    pub(crate) value_bytes: usize,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Load {
    /// By default, the load is named after its commands.
    name: Option<String>,
    /// The round trips of one operation.
    send: String,
    /// Sent instead of `send` in one of ten operations.
    pub(crate) rarely: String,
    pub(crate) clients: usize,
    /// Number of operations that a client sends together.
    pub(crate) pipeline: usize,
    /// Whether to measure the load also pipelined, in a transaction and in a script.
    forms: bool,
    /// The script that `{sha}` stands for.
    pub(crate) script: String,
    /// Whether a client opens a new connection for each operation.
    pub(crate) reconnects: bool,
    /// Number of workers that wait in `BRPOP jobs`. An operation ends when a worker has its job.
    pub(crate) workers: usize,
    /// Number of subscribers to `news`. An operation ends when all of them have its message.
    pub(crate) subscribers: u32,
    /// Whether an operation is a BullMQ job (`bullmq.rs`) instead of `send`.
    pub(crate) bullmq: bool,
}

impl Default for Load {
    fn default() -> Load {
        Load {
            name: None,
            send: String::new(),
            rarely: String::new(),
            clients: 64,
            pipeline: 1,
            forms: false,
            script: PASS_THROUGH.to_owned(),
            reconnects: false,
            workers: 0,
            subscribers: 0,
            bullmq: false,
        }
    }
}

impl Case {
    /// Whether the usual operation changes data.
    pub fn writes(&self) -> bool {
        self.load.bullmq || self.trips.iter().any(|trip| trip.writes)
    }

    pub fn needs_bullmq(&self) -> bool {
        self.load.bullmq
    }

    fn in_form(&self, form: &str, pipeline: usize, change: fn(Trip) -> Trip) -> Case {
        Case {
            name: format!("{}, {form}", self.name),
            trips: self.trips.iter().cloned().map(change).collect(),
            load: Load { pipeline, ..self.load.clone() },
            ..self.clone()
        }
    }
}

pub fn all() -> Vec<Case> {
    let table: Table = toml::from_str(include_str!("cases.toml")).expect("the table is valid");
    let mut cases = Vec::new();
    for group in &table.group {
        for &size in &group.sizes {
            for load in &group.loads {
                let case = Case {
                    name: name_of(group, size, load),
                    size,
                    fill: Trip::parse_all(&group.fill),
                    setup: Trip::parse_all(&group.setup),
                    trips: Trip::parse_all(&load.send),
                    load: load.clone(),
                };
                let forms = load.forms.then(|| {
                    [
                        case.in_form("pipelined", PIPELINE, |trip| trip),
                        case.in_form("in a transaction", 1, Trip::in_transaction),
                        case.in_form("in a script", 1, Trip::in_script),
                    ]
                });
                cases.push(case);
                cases.extend(forms.into_iter().flatten());
            }
        }
    }
    cases
}

fn name_of(group: &Group, size: Size, load: &Load) -> String {
    let commands = load.send.split([';', '|']).filter_map(|it| it.split_whitespace().next());
    let commands = Vec::from_iter(commands.filter(|name| *name != "WAIT")).join(" + ");
    let name = format!("{}: {}", group.name, load.name.as_ref().unwrap_or(&commands));
    match group.sizes.len() {
        1 => name,
        _ => format!("{name}, {} x {} B", size.count, size.value_bytes),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    #[test]
    fn every_case_has_its_own_name_and_sends_something() {
        let mut names = BTreeSet::new();
        for case in super::all() {
            assert!(case.needs_bullmq() || !case.trips.is_empty(), "{}", case.name);
            assert!(names.insert(case.name.clone()), "{}", case.name);
        }
    }
}
