//! The test suites beyond `make test`. Most of them build the release binaries and then run a
//! script.

use std::path::PathBuf;
use std::process::Command;

use clap::Subcommand;
use ctl::error::Result;

use crate::dist;
use crate::workspace::{self, compile_release, install, run, script};

#[derive(Debug, Subcommand)]
pub enum Suite {
    /// Run all tests except the long runs, with release binaries (needs root).
    Test {
        /// Run only tests whose name contains one of these strings, including long runs.
        names: Vec<String>,
        /// `rest` omits what `cargo test` runs, and `all` adds the long runs.
        #[arg(long, value_parser = ["full", "rest", "all"])]
        suite: Option<String>,
    },
    /// Simulate the protocol and whole nodes with random seeds, on all cores.
    Sim {
        /// Number of seeds.
        #[arg(long, value_name = "N", default_value_t = 2000)]
        seeds: u64,
        /// First seed.
        #[arg(long, value_name = "SEED")]
        from: Option<u64>,
        /// Use an optimized build with all assertions enabled. Worthwhile for tens of thousands of
        /// seeds.
        #[arg(long)]
        release: bool,
    },
    /// Explore the state space of each protocol model.
    Model {
        /// Maximum number of states; 0 means no limit.
        #[arg(long, value_name = "N", default_value = "full")]
        states: String,
        /// Check only the models whose name contains this text.
        #[arg(long, value_name = "TEXT")]
        only: Option<String>,
    },
    /// Break each rule of the protocol, journal and node, and list the tests that detect it.
    Mutants,
    /// Inject all kinds of faults into real nodes, and check the history (needs root).
    Nemesis {
        /// How long to inject faults.
        #[arg(long, value_name = "N", default_value_t = 75)]
        seconds: u64,
        /// Replay the fault schedule of this seed.
        #[arg(long)]
        seed: Option<u64>,
        /// Make the nodes break this rule, such as ReportedValuesAreAdopted. The checker must
        /// detect it.
        #[arg(long, value_name = "RULE")]
        broken: Option<String>,
    },
    /// Upgrade a cluster under load from an older revision, roll back, and finish the upgrade
    /// (needs root).
    Upgrade {
        /// The git tag or commit of the older release.
        revision: String,
    },
    /// Fuzz a parser (needs cargo-fuzz).
    Fuzz {
        /// For example resp, wire, journal, restore or inventory.
        target: String,
        /// Duration of the run.
        #[arg(long, value_name = "N", default_value_t = 60)]
        seconds: u64,
    },
    /// Run the test suites of Redis 8.0, redis-py and Python libraries against a follower.
    Compat {
        /// For example geo, libraries or heavy [default: all except heavy].
        groups: Vec<String>,
        /// Connect through a gateway.
        #[arg(long)]
        gateway: bool,
        /// Test redis-server instead, as a control.
        #[arg(long, conflicts_with = "gateway")]
        redis: bool,
        /// First port of the servers.
        #[arg(long, value_name = "PORT", default_value_t = 23379)]
        base_port: u16,
    },
    /// Run job queues under faults, on this cluster and on Redis with Sentinel (needs root).
    Failover {
        /// Stores, faults and libraries, such as `redis kill celery` [default: all].
        names: Vec<String>,
        /// Check our guarantees instead of comparing with Redis.
        #[arg(long)]
        check: bool,
        /// With --check: also fail if the gateway pauses for too long.
        #[arg(long, requires = "check")]
        strict: bool,
        /// With --check: number of faults [default: 30].
        #[arg(long, value_name = "N")]
        faults: Option<u32>,
        /// With --check: number of idle clients [default: 1000].
        #[arg(long, value_name = "N")]
        idle: Option<u32>,
    },
    /// Migrate job queues from Redis and Valkey and back, under faults.
    Migrate {
        /// Source servers such as redis-8.8, or `speed` to measure throughput [default: all
        /// servers].
        names: Vec<String>,
        /// Size of each backlog [default: 50000].
        #[arg(long, value_name = "N")]
        jobs: Option<u32>,
        /// Number of keys for `speed` [default: 1000000].
        #[arg(long, value_name = "N")]
        keys: Option<u32>,
        /// First port of the servers.
        #[arg(long, value_name = "PORT")]
        base_port: Option<u16>,
    },
    /// Measure snapshots, joins, restarts and failovers. Fails if a guarantee is not met (needs
    /// root).
    Measures {
        /// Number of keys in the store.
        #[arg(long, value_name = "N", default_value_t = 1_000_000)]
        keys: u32,
        /// Number of failovers and of leadership transfers.
        #[arg(long, value_name = "N", default_value_t = 50)]
        rounds: u32,
    },
    /// Test the output of `make dist`: the packages, and the node under all faults (needs root).
    TestDist(dist::Architectures),
    /// Run the README's commands on a clean Debian system (needs root).
    TestFresh {
        /// The parts to run [default: all].
        #[arg(value_parser = FRESH_PARTS)]
        parts: Vec<String>,
        #[command(flatten)]
        architectures: dist::Architectures,
    },
    /// Check under emulation that an ARM build computes the same bytes.
    TestArm {
        /// A static ARM paxos-node to use instead of building one.
        node: Option<PathBuf>,
    },
    /// Run all jobs of the nightly workflow in sequence. Takes hours.
    TestLong,
}

const FRESH_PARTS: [&str; 5] = ["package", "source", "test", "ssh", "debian"];

impl Suite {
    pub fn run(self) -> Result<()> {
        match self {
            Suite::Test { names, suite } => {
                install(&["full"])?;
                run(add_optional_arg(&mut tests_with_skip_report()?, "--suite", suite).args(names))
            }
            Suite::Sim { seeds, from, release } => sim(seeds, from, release),
            Suite::Model { states, only } => {
                let mut tests = script("tests");
                tests.args(["--watch", "models::", "order::model"]).env("STATES", states);
                run(add_optional_env(&mut tests, "ONLY", only))
            }
            Suite::Mutants => run(&mut script("mutants")),
            Suite::Nemesis { seconds, seed, broken } => {
                let mut nemesis = with_release_binaries("nemesis")?;
                run(add_optional_env(&mut nemesis, "NEMESIS_SEED", seed)
                    .arg(seconds.to_string())
                    .args(broken))
            }
            Suite::Upgrade { revision } => {
                install(&["full"])?;
                run(with_release_binaries("upgrade")?.arg(revision))
            }
            Suite::Fuzz { target, seconds } => {
                run(script("fuzz").args([target, seconds.to_string()]))
            }
            Suite::Compat { groups, gateway, redis, base_port } => {
                let server = if redis { "redis".into() } else { compile_release()? };
                let mut compat = script("compat");
                compat.arg(server).arg(base_port.to_string()).args(groups);
                run(add_optional_env(&mut compat, "COMPAT_GATEWAY", gateway.then_some(1)))
            }
            Suite::Failover { names, check, strict, faults, idle } => {
                let mut failover = script("failover");
                failover.arg(compile_release()?);
                failover.args(check.then_some("--check")).args(strict.then_some("--strict"));
                add_optional_arg(&mut failover, "--faults", faults);
                run(add_optional_arg(&mut failover, "--idle", idle).args(names))
            }
            Suite::Migrate { names, jobs, keys, base_port } => {
                let mut migration = script("migrate");
                add_optional_arg(migration.arg(compile_release()?), "--jobs", jobs);
                add_optional_arg(&mut migration, "--keys", keys);
                run(add_optional_arg(&mut migration, "--base-port", base_port).args(names))
            }
            Suite::Measures { keys, rounds } => run_measurements(keys, rounds),
            Suite::TestDist(architectures) => test_dist(&architectures),
            Suite::TestFresh { parts, architectures } => test_fresh(parts, &architectures),
            Suite::TestArm { node } => {
                let node = node.map(|node| std::path::absolute(&node).unwrap_or(node));
                run(with_release_binaries("test-arm")?.args(node))
            }
            Suite::TestLong => run(&mut script("test-long")),
        }
    }
}

/// Builds the release binaries, and returns a command that runs the script `name` against them.
fn with_release_binaries(name: &str) -> Result<Command> {
    let mut script = script(name);
    script.env("PAXOS_PROGRAMS", compile_release()?);
    Ok(script)
}

/// Returns a command that runs the `tests` script with release binaries and then lists the skipped
/// tests.
fn tests_with_skip_report() -> Result<Command> {
    let mut skips = workspace::command(workspace::root().join(".ci/skips"));
    skips.arg(script("tests").get_program()).env("PAXOS_PROGRAMS", compile_release()?);
    Ok(skips)
}

fn add_optional_arg<'a>(
    command: &'a mut Command,
    name: &str,
    value: Option<impl ToString>,
) -> &'a mut Command {
    command.args(value.into_iter().flat_map(|value| [name.to_owned(), value.to_string()]))
}

fn add_optional_env<'a>(
    command: &'a mut Command,
    name: &str,
    value: Option<impl ToString>,
) -> &'a mut Command {
    command.envs(value.map(|value| (name, value.to_string())))
}

fn sim(seeds: u64, from: Option<u64>, is_release: bool) -> Result<()> {
    let mut cargo = workspace::command("cargo");
    cargo.args(["test", "--locked", "--test", "simulator"]).env("SEEDS", seeds.to_string());
    if is_release {
        cargo.arg("--release").env("CARGO_PROFILE_RELEASE_DEBUG_ASSERTIONS", "true");
        cargo.env("CARGO_PROFILE_RELEASE_OVERFLOW_CHECKS", "true");
    }
    cargo.args(["--", "--include-ignored", "--nocapture", "seeds", "pitfall_21"]);
    run(add_optional_env(&mut cargo, "FROM", from))
}

/// Runs the measurements sequentially, because each needs the whole machine.
fn run_measurements(keys: u32, rounds: u32) -> Result<()> {
    let mut tests = with_release_binaries("tests")?;
    tests.env("STRICT", "1").env("KEYS", keys.to_string()).env("ROUNDS", (2 * rounds).to_string());
    for name in ["FAILOVER_KILLS", "FAILOVER_DROPS", "HANDOVERS"] {
        tests.env(name, rounds.to_string());
    }
    run(tests.args(["--watch", "--manual", "--e2e"]).args([
        "many_hosts::manual::",
        "measures::",
        "failover::",
        "failover_dropped::",
        "history::manual::",
        "leadership_transfer::",
        "exact_replies::",
        "tls::reconnects::",
    ]))
}

fn test_dist(architectures: &dist::Architectures) -> Result<()> {
    install(&["full"])?;
    for arch in &architectures.names {
        install(&["emulate", arch])?;
    }
    let binaries = dist::compile(architectures)?;
    run(tests_with_skip_report()?.arg("scenarios::packages::").env("PAXOS_DIST_BIN", &binaries))?;
    let node = binaries.join(std::env::consts::ARCH).join("paxos-node");
    run(with_release_binaries("nemesis")?.env("NEMESIS_NODE", node))
}

fn test_fresh(mut parts: Vec<String>, architectures: &dist::Architectures) -> Result<()> {
    if parts.is_empty() {
        parts = FRESH_PARTS.map(str::to_owned).into();
    }
    let packages = workspace::root().join("dist");
    if parts.iter().any(|part| part == "package") {
        install(&["full"])?;
        dist::pack(&dist::compile(architectures)?, &packages)?;
    }
    let xtask = std::env::current_exe().map_err(ctl::error::internal("find xtask"))?;
    run(script("fresh").arg(xtask).arg(packages).args(parts))
}
