//! How a command logs in to a node as a Redis client.

use std::time::Duration;

use api::format::harmless_text;
use deploy::artifacts::certificates::{Trust, explain_io};
use deploy::reach::route::{Port, Routes};
use deploy::reach::ssh::{quote, quote_path};
use hosts::{Host, Inventory};
use redis_client::{Lost, Target, Tls};

use crate::error::{Error, Kind, Result};

/// The options for the user and the password of a Redis client.
#[derive(Debug, clap::Args)]
pub struct Login {
    /// Name of the user to log in as [default: no login].
    #[arg(long, value_name = "NAME", env = "PAXOS_USER")]
    user: Option<String>,
    /// Name of the environment variable that contains the password.
    #[arg(long, value_name = "VARIABLE", default_value = "PAXOS_PASSWORD")]
    password_env: String,
    /// Read the password from the first line of stdin.
    #[arg(long)]
    password_stdin: bool,
}

impl Login {
    /// Returns how a client on this machine reaches the `selected` nodes. It follows redirects only to
    /// hosts of the inventory.
    pub async fn target(
        &self,
        inventory: &Inventory,
        selected: &[&Host],
        patience: Duration,
    ) -> Result<Target> {
        Ok(Target {
            nodes: selected.iter().map(|host| host.client_endpoint()).collect(),
            redirects: Some(inventory.hosts.iter().map(Host::client_endpoint).collect()),
            credentials: self.credentials()?,
            tls: tls(inventory)?,
            routes: Routes::find(inventory, Port::Client).await.public().clone(),
            patience,
        })
    }

    /// Returns the name and the password of the user, or `None` without a user.
    pub fn credentials(&self) -> Result<Option<(String, String)>> {
        let password = if self.password_stdin {
            let mut text = String::new();
            std::io::stdin().read_line(&mut text).map_err(|cause| {
                Error::usage("cannot read the password from stdin").because(cause)
            })?;
            Some(text.lines().next().unwrap_or_default().to_owned())
        } else {
            std::env::var(&self.password_env).ok()
        };
        match (&self.user, password) {
            (Some(user), Some(password)) => Ok(Some((user.clone(), password))),
            (Some(user), None) => {
                Err(Error::usage(format!("the password of user {user} is missing")).hint(format!(
                    "write the password into the environment variable {}, or use --password-stdin",
                    self.password_env
                )))
            }
            (None, _) => Ok(None),
        }
    }
}

/// Returns the TLS settings for the client ports, or `None` if the inventory has no TLS. A command never
/// falls back to a plain connection, because an attacker could then get the password.
fn tls(inventory: &Inventory) -> Result<Option<Tls>> {
    let Some(tls) = &inventory.tls else { return Ok(None) };
    Ok(Some(Trust::of(tls.certificates.ca())?.client_config()))
}

/// Returns the hint that tells how programs connect to the cluster.
pub fn gateway_hint(inventory: &Inventory) -> String {
    if let Some(gateway) = inventory.gateways().next() {
        let address = monitoring::monitor::local((gateway.listen, gateway.client_port).into());
        let socket = gateway.socket().map(|it| format!(" or {}", it.display())).unwrap_or_default();
        return format!(
            "connect your programs to the gateway of their machine, such as {address}{socket} on {}",
            gateway.address
        );
    }
    let mut command = "paxosctl gateway".to_owned();
    for host in &inventory.hosts {
        command += &format!(" {}", quote(&host.client_endpoint()));
    }
    if let Some(tls) = &inventory.tls {
        command += " --tls";
        if let Some(ca) = tls.certificates.ca() {
            command += &format!(" --ca {}", quote_path(ca));
        }
    }
    format!("run `{command}` beside your programs, and connect them to 127.0.0.1:6379")
}

/// Says in plain words why a connection has failed.
pub fn explain(lost: &Lost) -> String {
    harmless_text(&match lost {
        Lost::Handshake(error) => format!("the TLS handshake failed: {}", explain_io(error)),
        Lost::Broken(error) => explain_io(error),
        other => other.to_string(),
    })
}

/// Returns the error for a command that the node has answered with the error reply `reply`. Such a
/// command was not executed.
pub fn refused(command: &str, reply: &str) -> Error {
    let doing = format!("cannot execute {}", command.to_uppercase());
    let error_code = reply.split(' ').next().unwrap_or_default();
    match error_code {
        "TRYAGAIN" => Error::new(Kind::Unavailable, doing)
            .because(reply)
            .hint("the command was not executed; `paxosctl status` shows the state of the cluster"),
        "NOAUTH" | "WRONGPASS" => login_refused(&doing, reply),
        "NOPERM" => Error::new(Kind::Remote, doing).because(reply).hint(
            "`paxosctl user list` shows the rules of the users; choose another one with `--user`",
        ),
        _ => Error::new(Kind::Remote, doing).because(reply),
    }
}

pub fn login_refused(doing: &str, cause: &str) -> Error {
    Error::new(Kind::Remote, doing).because(cause).hint(
        "log in with `--user NAME`, and write the password into the environment variable \
         PAXOS_PASSWORD",
    )
}
