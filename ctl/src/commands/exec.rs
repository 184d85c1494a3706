use std::time::Duration;

use deploy::protocol::{Exec, Output};
use deploy::remote::fleet::Member;
use deploy::remote::ssh::{Destination, Privileges, quote};

use crate::cli;
use crate::cluster;
use crate::error::{Error, Kind, Result};
use crate::job::Context;
use crate::ui::Style;

/// Run a shell command on the hosts.
///
/// To select hosts, put -n or -l before the command: paxosctl exec -n n2 -- df -h
///
/// The command runs on gateways and the monitor only if you select them, for example with -l
/// kind=gateway.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Timeout for the command on each host.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = cli::duration)]
    within: Duration,
    /// Run the command in the deploy directory, under the node's account. Use this when working
    /// with files in the data directory, because that account can modify them.
    #[arg(long)]
    as_node: bool,
    /// Go through the hosts one at a time, in the inventory's order, and stop at the first failure.
    #[arg(long)]
    serial: bool,
    /// The command and its arguments. A single argument is run as a shell command line, such as 'df
    /// -h | tail -n 1'.
    #[arg(required = true, trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<String>,
}

/// Runs the shell command on each selected host and prints the output. Fails if it fails on any
/// host.
pub async fn run(args: Args, context: &Context) -> Result<()> {
    let inventory = cluster::load_inventory_quietly(context)?;
    if let Some(name) = misplaced_node_flag(&args.command, &inventory)
        && context.global.node.is_empty()
    {
        return Err(Error::usage(format!(
            "`-n {name}` comes after the command, so it would become part of the command"
        ))
        .hint(format!(
            "to select the host, use `paxosctl exec -n {name} -- …`. If `-n {name}` belongs to the \
             command, quote the whole command as one argument"
        )));
    }
    let line = match args.command.as_slice() {
        [line] => line.clone(),
        words => words.iter().map(|word| quote(word)).collect::<Vec<_>>().join(" "),
    };
    let hosts = cluster::select_or_nodes(context, &inventory)?;
    if !args.serial {
        return run_on(&hosts, &line, &args, &inventory, context).await;
    }
    for (index, host) in hosts.iter().enumerate() {
        if let Err(error) = run_on(&[host], &line, &args, &inventory, context).await {
            let later = Vec::from_iter(hosts[index + 1..].iter().map(|host| &*host.name));
            return Err(match later.is_empty() {
                true => error,
                false => error.and_hint(format!("the command was not run on {}", later.join(","))),
            });
        }
    }
    Ok(())
}

/// Runs the shell command `line` on all these hosts at once.
async fn run_on(
    hosts: &[&hosts::Host],
    line: &str,
    args: &Args,
    inventory: &hosts::Inventory,
    context: &Context,
) -> Result<()> {
    let destination = |host: &hosts::Host| {
        let mut destination = Destination::of(inventory, host);
        if !args.as_node {
            destination.privileges = Privileges::Login;
            destination.ssh.sudo = Some(false);
        }
        destination
    };
    let parallel = cluster::max_parallel(context, inventory);
    let fleet = deploy::remote::fleet::connect(hosts, parallel, destination).await;
    let mut errors = fleet.unreachable.clone();
    let run_on_host = async |member: Member| {
        let seconds = args.within.as_secs().max(1);
        member
            .call("run the command", Exec { line: line.to_owned(), as_node: args.as_node, seconds })
            .await
    };
    for (member, outcome) in fleet.each(|_| true, run_on_host).await {
        let name = &member.host.name;
        match outcome {
            Ok(output) => {
                show(context, name, &output).await;
                if output.status != 0 {
                    let error = Error::new(Kind::Remote, "the command failed").on(&**name);
                    errors.push(error.because(format!("exit status {}", output.status)));
                }
            }
            Err(error) => errors.push(error),
        }
    }
    Error::merge(errors)
}

/// Returns the host named by a `-n` flag that the user accidentally put after the command.
fn misplaced_node_flag<'a>(command: &'a [String], inventory: &hosts::Inventory) -> Option<&'a str> {
    let is_host = |name: &str| inventory.all_hosts().any(|host| host.name == name);
    command.windows(2).find_map(|words| match words {
        [flag, name] if (flag == "-n" || flag == "--node") && is_host(name) => Some(&**name),
        _ => None,
    })
}

/// Prints one host's output. A host can send millions of lines, so this yields between lines to let
/// Ctrl-C and `--timeout` interrupt it.
async fn show(context: &Context, name: &str, output: &Output) {
    if context.is_json() {
        context.ui.json(&serde_json::json!({
            "node": name,
            "status": output.status,
            "stdout": output.stdout,
            "stderr": output.stderr,
        }));
        return;
    }
    let prefix = format!("{name}:");
    for line in output.stdout.lines() {
        context.ui.data(format!("{} {line}", context.ui.style_stdout(&prefix, Style::Bold)));
        tokio::task::coop::consume_budget().await;
    }
    for line in output.stderr.lines() {
        context.ui.say(format!("{} {line}", context.ui.style_stderr(&prefix, Style::Bold)));
        tokio::task::coop::consume_budget().await;
    }
}
