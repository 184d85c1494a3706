//! The rows of the limits table: which script hits which limit, and how the client sends it.

use redis_client::{Command, command};

/// A script that is aborted at a limit, and the cluster it needs.
pub struct LimitScenario {
    name: &'static str,
    /// Iterations of an empty loop that the script runs first.
    loop_count: u64,
    body: &'static str,
    /// A substring of the error that the script must fail with.
    pub expected_error: &'static str,
    pub nodes: Nodes,
    forms: &'static [Form],
    routes: &'static [Route],
    /// Length of the list that the unrelated client reads while the script runs.
    item_count: usize,
}

#[derive(Clone, Copy)]
pub enum Nodes {
    /// Nodes with 2 GiB of memory, and the default limits for this size.
    Default,
    /// Nodes with lower limits, which a script reaches within a few seconds.
    Reduced { store_mib: u64 },
}

/// The data size limit on nodes with 2 GiB of memory.
pub const STORE_MIB: u64 = 912;

const STEPS: LimitScenario = LimitScenario {
    name: "steps",
    // This loop takes about one second. It is needed because a request that hits its limit
    // immediately would not delay other clients.
    loop_count: 150_000_000,
    body: "while true do end",
    expected_error: "it ran too long",
    nodes: Nodes::Reduced { store_mib: STORE_MIB },
    forms: &[Form::Eval, Form::Fcall, Form::EvalRo, Form::Multi],
    routes: &[Route::Direct, Route::DedicatedUpstream, Route::SharedUpstream],
    item_count: 1,
};

/// All limit scenarios. The key `long`, which some scripts read, holds 1 MB.
pub const SCENARIOS: [LimitScenario; 6] = [
    STEPS,
    LimitScenario {
        name: "working_memory",
        body: "local t = {} while true do t[#t + 1] = redis.call('GET', 'long') .. #t end",
        expected_error: "too much working memory",
        nodes: Nodes::Reduced { store_mib: 8 },
        ..STEPS
    },
    LimitScenario {
        name: "data",
        body: "for i = 1, 8 do redis.call('SETRANGE', i, 1000000, 'x') end",
        expected_error: "used memory > 'maxmemory'",
        nodes: Nodes::Reduced { store_mib: 8 },
        forms: &[Form::Eval, Form::Fcall, Form::Multi],
        ..STEPS
    },
    LimitScenario {
        name: "reply",
        body: "local t, long = {}, redis.call('GET', 'long') for i = 1, 70 do t[i] = long end return t",
        expected_error: "its reply would have more than",
        ..STEPS
    },
    LimitScenario {
        name: "endless RPUSH",
        loop_count: 0,
        body: "local job = string.rep('x', 200) while true do redis.call('RPUSH', 'q', job) end",
        expected_error: "too much working memory",
        nodes: Nodes::Default,
        forms: &[Form::Eval],
        routes: &[Route::DedicatedUpstream],
        ..STEPS
    },
    LimitScenario {
        name: "endless beside LRANGE",
        nodes: Nodes::Default,
        forms: &[Form::EvalRo],
        routes: &[Route::DedicatedUpstream],
        item_count: 20_000,
        ..STEPS
    },
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Eval,
    Fcall,
    EvalRo,
    Multi,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Route {
    Direct,
    DedicatedUpstream,
    SharedUpstream,
}

pub struct Case<'a> {
    pub scenario: &'a LimitScenario,
    form: Form,
    pub route: Route,
}

impl LimitScenario {
    pub fn cases(&self) -> Vec<Case<'_>> {
        let mut cases = Vec::new();
        for &form in self.forms {
            for &route in self.routes {
                // A gateway sends transactions and `EVAL_RO` only over the client's dedicated
                // upstream connection.
                if route != Route::SharedUpstream || matches!(form, Form::Eval | Form::Fcall) {
                    cases.push(Case { scenario: self, form, route });
                }
            }
        }
        cases
    }
}

impl Case<'_> {
    /// Returns this case's first three table columns: the limit, the request form and the route.
    pub fn titles(&self) -> [&'static str; 3] {
        let form = match self.form {
            Form::Eval => "EVAL",
            Form::Fcall => "FCALL",
            Form::EvalRo => "EVAL_RO",
            Form::Multi => "MULTI",
        };
        let route = match self.route {
            Route::Direct => "direct",
            Route::DedicatedUpstream => "own link",
            Route::SharedUpstream => "shared link",
        };
        [self.scenario.name, form, route]
    }

    pub fn name(&self) -> String {
        self.titles().join(" ")
    }

    /// Whether this case's name contains every word in `words`.
    pub fn matches(&self, words: &str) -> bool {
        let name = self.name();
        words.split_whitespace().all(|wanted| name.split(' ').any(|word| word == wanted))
    }

    /// Returns the Lua script for this case. The script exits immediately if called without
    /// arguments.
    fn script(&self) -> String {
        let LimitScenario { loop_count, body, .. } = self.scenario;
        let name = self.name();
        format!("-- {name}\nif #ARGV == 0 then return end for i = 1, {loop_count} do end {body}")
    }

    /// Returns the commands that prepare the store, including the list that the unrelated client
    /// reads in database 1.
    pub fn setup_commands(&self) -> Vec<Command> {
        let library = format!(
            "#!lua name=greedy\nredis.register_function('greedy', function(KEYS, ARGV) {} end)",
            self.script()
        );
        let mut rpush = command(&[b"RPUSH", b"list"]);
        for number in 0..self.scenario.item_count {
            rpush.push(format!("{number:036}").into());
        }
        vec![
            command(&[b"FLUSHALL"]),
            command(&[b"FUNCTION", b"LOAD", b"REPLACE", library.as_bytes()]),
            command(&[b"SETRANGE", b"long", b"1000000", b"x"]),
            command(&[b"SELECT", b"1"]),
            rpush,
        ]
    }

    /// Returns the commands that call the script with these arguments.
    pub fn request(&self, arguments: &[&[u8]]) -> Vec<Command> {
        let script = self.script();
        let mut call = match self.form {
            Form::Eval | Form::Multi => command(&[b"EVAL", script.as_bytes(), b"0"]),
            Form::EvalRo => command(&[b"EVAL_RO", script.as_bytes(), b"0"]),
            Form::Fcall => command(&[b"FCALL", b"greedy", b"0"]),
        };
        call.extend(command(arguments));
        match self.form {
            Form::Multi => vec![command(&[b"MULTI"]), call, command(&[b"EXEC"])],
            _ => vec![call],
        }
    }
}
