//! Builds the ssh command for a tunnel to a node's status page. A node always serves HTTP requests
//! from its own machine, so the tunnel works without `scrape_from`.

use std::fmt::Display;
use std::net::SocketAddr;
use std::path::Path;

use hosts::{Host, Ssh, SshAddress};

use crate::remote::ssh::quote;

/// Returns a shell command that forwards `local` to the address `remote` on the host until the
/// command is stopped. `local` is an address, or the path of a Unix socket.
pub fn command(host: &Host, local: impl Display, remote: SocketAddr) -> String {
    let forward = format!("{local}:{}", monitoring::monitor::local_address(remote));
    let Ssh { user, port, jump, .. } = &host.ssh;
    let target = SshAddress { user: user.as_deref(), address: &host.address, port: *port };
    // With the user's `ControlPersist`, ssh would go to the background and outlive the command.
    format!(
        "ssh -N -L {} -o ControlPath=none {}",
        quote(&forward),
        arguments(&host.ssh, jump, target)
    )
}

/// Returns the ssh arguments for logging in to `target` through the hosts in `jump`. `-J` is
/// avoided, because ssh would not apply the key and the known_hosts file to the jump hosts.
fn arguments(settings: &Ssh, jump: &[String], target: SshAddress<'_>) -> String {
    let mut options = Vec::new();
    if let Some(file) = &settings.identity_file {
        options.push(format!("IdentityFile={}", escape_for_option(file)));
        options.push("IdentitiesOnly=yes".to_owned());
    }
    let known_hosts = escape_for_option(&settings.known_hosts);
    options.push(format!("UserKnownHostsFile={known_hosts} ~/.ssh/known_hosts"));
    if let Some((last, earlier)) = jump.split_last() {
        let last = SshAddress::parse(last).expect("the inventory has only valid jump hosts");
        // The outer ssh replaces `%%` with `%`, and `%h` and `%p` with its target's address and
        // port.
        let proxy = arguments(settings, earlier, last).replace('%', "%%");
        options.push(format!("ProxyCommand=ssh -W \"[%h]:%p\" {proxy}"));
    }
    let mut words = Vec::from_iter(options.iter().map(|option| format!("-o {}", quote(option))));
    words.extend(target.port.map(|port| format!("-p {port}")));
    let user = target.user.map(|user| format!("{user}@")).unwrap_or_default();
    words.push(quote(&(user + target.address)));
    words.join(" ")
}

/// Escapes a path for an ssh option, in which a space separates paths and `%` starts a token.
fn escape_for_option(path: &Path) -> String {
    let path = path.display().to_string().replace('%', "%%");
    if path.contains([' ', '\'']) { format!("\"{path}\"") } else { path }
}
