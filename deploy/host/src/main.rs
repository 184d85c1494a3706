//! The `paxos-host` command line. `serve`, `watch` and `guard` are meant only for `paxosctl`,
//! systemd and cron.

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use paxos_host::site::Privileges;
use paxos_host::{agent, guard, node, protocol, serve};

const USAGE: &str = "usage:
  paxos-host node ARGUMENTS…    run paxos-node with this node's settings, for example: node admin members
  paxos-host watch DEPLOY_DIR   run the node and restart it after a crash
  paxos-host serve owner|login DEPLOY_DIR DATA_DIR    handle paxosctl requests from stdin
  paxos-host --version";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let outcome = match arguments[..] {
        ["serve", "owner", deploy, data] => {
            serve::run(Privileges::Owner, deploy.into(), data.into())
        }
        ["serve", "login", deploy, data] => {
            serve::run(Privileges::Login, deploy.into(), data.into())
        }
        ["watch", deploy] => agent::run(Path::new(deploy), false),
        ["watch", deploy, _deployment_id] => agent::run(Path::new(deploy), true),
        ["guard", deploy, data, deployment_id] => {
            guard::run(deploy.into(), data.into(), deployment_id)
        }
        ["node", ref rest @ ..] => node::run_for_operator(rest),
        ["--version"] => {
            let (version, protocol) = (env!("CARGO_PKG_VERSION"), protocol::VERSION);
            let _ = writeln!(std::io::stdout(), "paxos-host {version} (protocol {protocol})");
            Ok(0)
        }
        _ => {
            let _ = writeln!(std::io::stderr(), "{USAGE}");
            Ok(2)
        }
    };
    ExitCode::from(outcome.unwrap_or_else(|failure| {
        let _ = writeln!(std::io::stderr(), "error: {failure}");
        1
    }))
}
