//! A Redis client for machines without redis-cli. It tries the nodes in order, and follows a
//! redirect (the `redirect` setting) only to an address in the inventory.

use std::time::Duration;

use api::format::sanitize_text;
use deploy::discovery::preflight::{self, Obstacle};
use redis_client::resp::Reply;
use redis_client::{
    Connection, ConnectionError, REDIRECTS_MAX, Target, error_code_of, find_redirect,
    should_switch_node,
};

use crate::cli::Source;
use crate::cluster;
use crate::cluster::auth::{AuthOptions, command_rejected, explain};
use crate::cluster::discovery;
use crate::error::{Error, Kind, Result};
use crate::job::Context;

/// Send one Redis command and print the reply.
///
/// The password is read from an environment variable or from stdin. It cannot be passed as an
/// argument, because other users on this machine can see the arguments of every process.
///
/// The connection is encrypted, unless the cluster is on loopback or has `tls = false`.
///
/// Replies are limited to 16 MiB and one million elements.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    login: AuthOptions,
    /// The command and its arguments, such as `GET key`.
    #[arg(required = true, trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<String>,
}

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time to wait for a reply. A node that cannot find a leader returns an error before this
/// timeout expires.
const REPLY_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum reply size: enough for the largest value, or for a million keys. The limit protects
/// against a compromised node.
const REPLY_BYTES_MAX: usize = 16 << 20;
const TLS_HINT: &str = "`paxosctl up --dry-run` shows whether the nodes have the certificates that the inventory \
     specifies";

pub async fn run(args: Args, context: &Context) -> Result<()> {
    reject_password(&args.command)?;
    let reply = Cluster::load(&args.login, context).await?.execute(&args.command).await?;
    if !context.print_json(serde_json::json!({ "reply": reply_to_json(&reply) })) {
        context.ui.value(&format_reply(&reply));
    }
    Ok(())
}

/// What a Redis client needs to know about the cluster.
pub(super) struct Cluster {
    pub(super) inventory: hosts::Inventory,
    pub(super) target: Target,
}

impl Cluster {
    pub(super) async fn load(login: &AuthOptions, context: &Context) -> Result<Cluster> {
        let (mut inventory, local) = discovery::load(context, cluster::load_inventory_quietly)?;
        cluster::ca_file::ensure_known(context, &mut inventory).await?;
        let mut target =
            login.target(&inventory, &cluster::select(context, &inventory)?, REPLY_TIMEOUT).await?;
        if context.global.source == Source::Run && !login.has_user() {
            // An exported password is meant for another cluster.
            target.credentials = None;
        }
        if target.credentials.is_some() && context.global.source == Source::Run {
            // This cluster was auto-detected, so do not send it a password: any local account could
            // bind the port of a node that is down and capture it.
            return Err(Error::usage(
                "cannot authenticate to a `paxosctl run` cluster without `-i`",
            )
            .because("the password may belong to another cluster")
            .hint("select the cluster with -i, or omit --user and PAXOS_USER"));
        }
        target.credentials = target.credentials.or_else(|| local?.credentials());
        Ok(Cluster { inventory, target })
    }

    /// Sends a Redis command to the first selected node that can execute it. An error reply is
    /// returned as `Err`.
    pub(super) async fn execute(&self, command: &[String]) -> Result<Reply> {
        let Cluster { inventory, target } = self;
        // The addresses still to try, in reverse order.
        let mut untried: Vec<String> = target.nodes.iter().rev().cloned().collect();
        let mut error = Error::new(Kind::Unavailable, "no node can execute the command");
        let inventory_addresses: Vec<String> =
            inventory.hosts.iter().map(|host| host.client_endpoint()).collect();
        let mut redirects = 0;
        let mut has_connected = false;
        let mut has_tls_failed = false;
        while let Some(address) = untried.pop() {
            let connection = match target.connect(&address, CONNECT_TIMEOUT).await {
                Ok(connection) => connection.with_replies_up_to(REPLY_BYTES_MAX),
                Err(cause) => {
                    has_tls_failed |= matches!(cause, ConnectionError::Handshake(_));
                    let host =
                        inventory.hosts.iter().find(|host| host.client_endpoint() == address);
                    let name = host.map_or(&address, |host| &host.name);
                    error = error.because_on(name, explain(&cause));
                    continue;
                }
            };
            has_connected = true;
            let reply = match send_command(
                connection,
                target.route(&address),
                command,
                target.credentials.as_ref(),
                !untried.is_empty(),
            )
            .await
            {
                Ok(reply) => reply,
                Err(cause) if cause.kind == Kind::Unavailable => {
                    error = error.because(cause);
                    continue;
                }
                Err(cause) => return Err(cause),
            };
            match (&reply, reply.moved_to()) {
                (_, Some(leader)) if redirects < REDIRECTS_MAX => {
                    redirects += 1;
                    match find_redirect(&inventory_addresses, leader) {
                        Some(leader) => untried.push(leader.clone()),
                        None => {
                            error = error.because(format!(
                                "{address} redirects to {leader}, which is not in the inventory"
                            ));
                        }
                    }
                }
                (Reply::Error(error_text), _) => {
                    return Err(command_rejected(&command[0], error_text));
                }
                _ => return Ok(reply),
            }
        }
        error = error
            .hint("the command was not executed; `paxosctl status` shows the state of each node");
        if has_tls_failed {
            return Err(error.and_hint(match inventory.automatic_ca_file() {
                Some(path) => format!(
                    "if the cluster has a new CA, delete {} and run the command again: it reads \
                     the current one over ssh",
                    path.display()
                ),
                None => TLS_HINT.to_owned(),
            }));
        }
        Err(if has_connected { error } else { diagnose_blocked_ports(error, target).await })
    }
}

/// Changes the kind of `error` from `Unavailable` to `Unknown` if this machine cannot reach the
/// client ports of `target`. In that case no node was contacted, so the cluster may be healthy.
async fn diagnose_blocked_ports(error: Error, target: &Target) -> Error {
    let addresses = target.nodes.iter().map(|address| target.route(address).to_owned());
    let Some(obstacle) = preflight::obstacle_from_here(addresses.collect()).await else {
        return error;
    };
    let suspect = match obstacle {
        Obstacle::Unresolved => "which host names cannot be resolved",
        _ => "whether a firewall blocks the client ports",
    };
    Error { kind: Kind::Unknown, ..error }
        .because(format!(
            "no client port is reachable from here ({}), but the cluster may still be healthy",
            obstacle.symptom()
        ))
        .and_hint(format!(
            "`paxosctl check` shows {suspect}. This command connects directly, never through ssh \
             or a jump host"
        ))
}

/// Rejects `AUTH` and `HELLO … AUTH`, because their password would be exposed as a command-line
/// argument.
fn reject_password(command: &[String]) -> Result<()> {
    let is_keyword = |word: &String, name: &str| word.eq_ignore_ascii_case(name);
    let is_hello_with_auth =
        is_keyword(&command[0], "HELLO") && command.iter().any(|word| is_keyword(word, "AUTH"));
    if !is_hello_with_auth && !is_keyword(&command[0], "AUTH") {
        return Ok(());
    }
    Err(Error::usage("`call` does not accept commands that contain a password")
        .because("other users on this machine can see the arguments of every process")
        .hint("use `--user NAME`, and put the password in the environment variable PAXOS_PASSWORD"))
}

/// Formats a reply as redis-cli does when its output is a pipe: plain values, one per line.
fn format_reply(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) | Reply::Error(text) => text.clone(),
        Reply::Integer(number) => number.to_string(),
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Nil => String::new(),
        Reply::Array(items) => items.iter().map(format_reply).collect::<Vec<_>>().join("\n"),
    }
}

fn reply_to_json(reply: &Reply) -> serde_json::Value {
    match reply {
        Reply::Nil => serde_json::Value::Null,
        Reply::Array(items) => items.iter().map(reply_to_json).collect(),
        // All 64-bit numbers are strings, because many JSON parsers round large numbers.
        _ => format_reply(reply).into(),
    }
}

/// Sends a Redis command to one node, authenticating first if credentials are given. An error of
/// kind `Unavailable` means that the node did not execute the command.
async fn send_command(
    mut connection: Connection,
    address: &str,
    command: &[String],
    login: Option<&(String, String)>,
    has_other_nodes: bool,
) -> Result<Reply> {
    let unavailable = |cause: String| Error::new(Kind::Unavailable, address).because(cause);
    // An error reply such as `CLUSTERDOWN` means that the node did not execute the request. Another
    // node may be able to.
    let fail_if_unavailable =
        |reply: Reply| match (&reply, error_code_of(&reply).is_some_and(should_switch_node)) {
            (Reply::Error(error_text), true) => Err(unavailable(sanitize_text(error_text))),
            (Reply::Error(error_text), false) => Ok(Reply::Error(sanitize_text(error_text))),
            _ => Ok(reply),
        };
    if let Some((user, password)) = login {
        let reply = connection.call(&[b"AUTH", user.as_bytes(), password.as_bytes()]).await;
        let reply = reply.map_err(|connection_error| unavailable(explain(&connection_error)))?;
        if let Reply::Error(error_text) = fail_if_unavailable(reply)? {
            let summary = format!("cannot authenticate to {address} as {user}");
            return Err(Error::new(Kind::Remote, summary).because(error_text));
        }
    } else if has_other_nodes {
        // The kernel accepts connections for a node that is frozen or was just killed. Sending the
        // command to such a node would leave its outcome unknown.
        let reply = connection.call(&[b"PING"]).await;
        fail_if_unavailable(reply.map_err(|cause| unavailable(explain(&cause)))?)?;
    }
    let words: Vec<&[u8]> = command.iter().map(|word| word.as_bytes()).collect();
    fail_if_unavailable(connection.call(&words).await.map_err(|connection_error| {
        let summary =
            format!("{address} did not reply to the command {}", command[0].to_uppercase());
        Error::new(Kind::Unknown, summary).because(explain(&connection_error)).hint(
            "the outcome is unknown: the node may have executed the command. Check the data before \
             you retry",
        )
    })?)
}
