//! Lets a `paxosctl` command connect and authenticate to the nodes as a Redis client.

use std::io::{self, BufRead, Read};
use std::time::Duration;

use api::format::sanitize_text;
use deploy::artifacts::certificates::{Trust, explain_io};
use deploy::remote::route::{Port, Routes};
use deploy::remote::ssh::{quote, quote_path};
use hosts::{Certificates, Host, Inventory};
use redis_client::{ConnectionError, Target, Tls};

use crate::error::{Error, Kind, Result};

/// The user and password options for Redis authentication.
#[derive(Debug, clap::Args)]
pub struct AuthOptions {
    /// User to authenticate as [default: the one that the password belongs to].
    #[arg(long, value_name = "NAME", env = "PAXOS_USER")]
    user: Option<String>,
    /// Environment variable to read the password from.
    #[arg(long, value_name = "VARIABLE", default_value = "PAXOS_PASSWORD")]
    password_env: String,
    /// Read the password from the first line of stdin.
    #[arg(long)]
    password_stdin: bool,
}

impl AuthOptions {
    /// Returns the Redis client settings for connecting from this machine to the `selected` nodes.
    /// The client follows redirects only to hosts in the inventory.
    pub async fn target(
        &self,
        inventory: &Inventory,
        selected: &[&Host],
        timeout: Duration,
    ) -> Result<Target> {
        Ok(Target {
            nodes: selected.iter().map(|host| host.client_endpoint()).collect(),
            redirects: Some(inventory.hosts.iter().map(Host::client_endpoint).collect()),
            credentials: self.credentials()?,
            tls: tls_config(inventory)?,
            routes: Routes::find(inventory, Port::Client).await.public().clone(),
            timeout,
        })
    }

    pub fn has_user(&self) -> bool {
        self.user.is_some()
    }

    /// Returns the user name and password, or `None` if neither was specified.
    pub fn credentials(&self) -> Result<Option<(String, String)>> {
        let password = if self.password_stdin {
            let (mut stdin, mut line) =
                (io::stdin().lock().take(config::text::BYTES_MAX + 1), Vec::new());
            let text =
                stdin.read_until(b'\n', &mut line).and_then(|_| config::text::read_from(&line[..]));
            let text = text.map_err(|cause| {
                Error::usage("cannot read the password from stdin").because(cause)
            })?;
            Some(text.lines().next().unwrap_or_default().to_owned())
        } else {
            // A secret store may append a line break, and CI sets a missing secret to nothing.
            let value = std::env::var(&self.password_env).ok();
            value.and_then(|value| value.lines().next().map(str::to_owned))
        };
        match (&self.user, password) {
            (Some(user), Some(password)) => Ok(Some((user.clone(), password))),
            (Some(user), None) => Err(Error::usage(format!(
                "no password was provided for user {user}"
            ))
            .hint(format!(
                "set the environment variable {} to the password, or use --password-stdin",
                self.password_env
            ))),
            // Unless a user has this name, the nodes identify the user by the password.
            (None, password) => Ok(password.map(|password| ("default".to_owned(), password))),
        }
    }
}

/// Returns the TLS settings for the client ports, or `None` if they do not use TLS.
/// Commands never fall back to plaintext, which could expose the password to an attacker.
fn tls_config(inventory: &Inventory) -> Result<Option<Tls>> {
    let trust = match inventory.tls.as_ref().map(|tls| &tls.certificates) {
        None => return Ok(None),
        Some(Certificates::Automatic { from_hosts: Some(ca), .. }) => Trust::of_pem(ca),
        Some(certificates) => Trust::of(certificates.ca())?,
    };
    Ok(Some(trust.client_config()))
}

/// Returns a hint that explains how to connect applications to the cluster through a gateway.
pub fn gateway_hint(inventory: &Inventory) -> String {
    if let Some(gateway) = inventory.gateways().next() {
        let address =
            monitoring::monitor::local_address((gateway.listen, gateway.client_port).into());
        let socket = gateway.socket().map(|it| format!(" or {}", it.display())).unwrap_or_default();
        return format!(
            "connect your applications to the gateway on their machine, such as {address}{socket} \
             on {}",
            gateway.address
        );
    }
    let mut command = "paxosctl gateway".to_owned();
    for host in &inventory.hosts {
        command += &format!(" {}", quote(&host.client_endpoint()));
    }
    if let Some(tls) = &inventory.tls {
        match tls.certificates.ca() {
            Some(ca) => command += &format!(" --ca {}", quote_path(ca)),
            None => command += " --tls",
        }
    }
    format!("run `{command}` alongside your applications, and connect them to 127.0.0.1:6379")
}

/// Returns a human-readable reason for a connection failure.
pub fn explain(connection_error: &ConnectionError) -> String {
    sanitize_text(&match connection_error {
        ConnectionError::Handshake(error) => {
            format!("the TLS handshake failed: {}", explain_io(error))
        }
        ConnectionError::Broken(error) => explain_io(error),
        other => other.to_string(),
    })
}

/// Converts a node's Redis error `reply` into an [`Error`] with a hint. An error reply means that
/// `command` was not executed.
pub fn command_rejected(command: &str, reply: &str) -> Error {
    let summary = format!("cannot execute {}", command.to_uppercase());
    let error_code = reply.split(' ').next().unwrap_or_default();
    match error_code {
        "TRYAGAIN" => Error::new(Kind::Unavailable, summary)
            .because(reply)
            .hint("the command was not executed; check the cluster with `paxosctl status`"),
        "NOAUTH" | "WRONGPASS" => authentication_failed(&summary, reply),
        "NOPERM" => Error::new(Kind::Remote, summary).because(reply).hint(
            "`paxosctl user list` shows each user's permissions; select another user with `--user`",
        ),
        _ => Error::new(Kind::Remote, summary).because(reply),
    }
}

pub fn authentication_failed(summary: &str, cause: &str) -> Error {
    Error::new(Kind::Remote, summary).because(cause).hint(
        "authenticate with `--user NAME`, and set the environment variable PAXOS_PASSWORD to the \
         password",
    )
}
