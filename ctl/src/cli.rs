//! Global command-line options. Their doc comments are the `--help` text.

use std::fmt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::LazyLock;
use std::time::Duration;

use clap::{Args, ColorChoice, ValueEnum};
use config::reader::Word;
pub use config::validate::duration;
use deploy::plan::RiskKind;
use deploy::remote::ssh::quote_path;

use crate::error::{self, Kind};

/// The inventory of the `make ssh_up` cluster, used when no other inventory is specified.
pub const DEFAULT_INVENTORY: &str = ".run/ssh/inventory.toml";

/// The options shared by all commands.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Global options")]
pub struct Global {
    /// Inventory file that describes the cluster's hosts (TOML or JSON). Use `-` for stdin.
    #[arg(short, long, global = true, env = "PAXOS_INVENTORY", value_name = "FILE")]
    #[arg(default_value = DEFAULT_INVENTORY)]
    pub inventory: PathBuf,
    #[arg(skip)]
    pub source: Source,
    /// True if the command changes the cluster.
    #[arg(skip)]
    pub is_change: bool,
    /// Select only the nodes with these names.
    #[arg(short, long, global = true, value_name = "NAME,…", value_delimiter = ',')]
    pub node: Vec<String>,
    /// Select only the nodes with this label. If repeated, a node must have all the labels.
    #[arg(short, long, global = true, value_name = "KEY=VALUE", value_parser = parse_key_value)]
    pub label: Vec<(String, String)>,
    /// Maximum number of hosts to work on in parallel [default: the inventory's max_parallel].
    #[arg(short = 'j', long, global = true, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    pub parallel: Option<u16>,
    /// Answer yes to all prompts, except those about deleting data or accepting a plan's risks.
    #[arg(short, long, global = true)]
    pub yes: bool,
    /// Accept these risks without prompting. Every plan lists its risks, including with --dry-run.
    #[arg(long, global = true, value_name = "RISK,…", value_delimiter = ',', value_parser = parse_risk)]
    pub allow: Vec<RiskKind>,
    /// Show what the command would do without changing anything.
    #[arg(long, global = true)]
    pub dry_run: bool,
    /// Timeout for the whole command, such as `30s` or `2m` [default: none].
    #[arg(long, global = true, value_name = "TIME", value_parser = duration)]
    pub timeout: Option<Duration>,
    /// Output format for stdout. With `wide` or `wide-json`, `status` also shows members and hosts.
    #[arg(short, long, global = true, value_enum, default_value_t = Format::Table)]
    pub output: Format,
    /// Show every step of a plan, and each host's progress. `-vv` also logs each request to stderr.
    #[arg(short, long, global = true, action = clap::ArgAction::Count)]
    pub verbose: u8,
    /// When to use color. Setting the NO_COLOR environment variable also disables it.
    #[arg(long, global = true, value_enum, default_value_t = ColorChoice::Auto)]
    pub color: ColorChoice,
}

fn parse_risk(text: &str) -> Result<RiskKind, String> {
    if let Some((_, kind)) = RiskKind::WORDS.iter().find(|(word, _)| *word == text) {
        return Ok(*kind);
    }
    let words = Vec::from_iter(RiskKind::WORDS.iter().map(|(word, _)| *word));
    Err(format!("valid risks are {}", words.join(", ")))
}

/// Where [`Global::inventory`] came from, in order of precedence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Source {
    #[default]
    Option,
    Variable,
    /// The directory of a running `paxosctl run` cluster. Only some commands search for such a
    /// cluster, and only if the `make ssh_up` cluster is not running.
    Run,
    Default,
}

impl fmt::Display for Source {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Source::Option => "from -i",
            Source::Variable => "from PAXOS_INVENTORY",
            Source::Run => "found on this machine",
            Source::Default => "from `make ssh_up`",
        })
    }
}

impl Global {
    /// Returns the `paxosctl` command prefix to use in hints. It includes `-i` unless the inventory
    /// is the default.
    pub fn paxosctl(&self) -> String {
        let default = std::env::var_os("PAXOS_INVENTORY");
        let default = default.map_or_else(|| DEFAULT_INVENTORY.into(), PathBuf::from);
        if self.inventory == default {
            return "paxosctl".to_owned();
        }
        format!("paxosctl -i {}", quote_path(&self.inventory))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    Table,
    Wide,
    Json,
    WideJson,
}

/// Returns the `--version` text, which also identifies the node binary embedded in this `paxosctl`.
pub fn version() -> &'static str {
    static VERSION: LazyLock<String> = LazyLock::new(|| {
        let version = env!("CARGO_PKG_VERSION");
        match deploy::artifacts::embedded::find(
            deploy::artifacts::embedded::NODE,
            std::env::consts::ARCH,
        ) {
            Some(it) => format!("{version} (commit {}, node {})", it.commit, it.release),
            None => version.to_owned(),
        }
    });
    &VERSION
}

/// Prints help and version to stdout, and usage errors to stderr.
#[expect(clippy::print_stderr, reason = "`Ui` needs the parsed options")]
pub fn show_parse_error(problem: &clap::Error) -> ExitCode {
    if !problem.use_stderr() {
        return match problem.print() {
            Ok(()) => ExitCode::SUCCESS,
            Err(_) => error::exit_code(Kind::Internal),
        };
    }
    // With no arguments, `text` is the help text and does not start with `error: `.
    let text = problem.to_string();
    match text.strip_prefix("error: ") {
        Some(text) => eprint!("error[USAGE]: {text}"),
        None => eprint!("{text}"),
    }
    error::exit_code(Kind::Usage)
}

fn parse_key_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("expected KEY=VALUE, such as `zone=a`".to_owned()),
    }
}
