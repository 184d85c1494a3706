//! The ssh command with which an operator reaches the status page of a node. A node shows its pages
//! to its own machine, so the tunnel works without `scrape_from`.

use std::net::SocketAddr;
use std::path::Path;

use hosts::{Host, Ssh, SshAddress};

use crate::reach::ssh::quote;

/// Returns a shell command that forwards `local` to the listener `remote` of the host, until it is ended.
pub fn command(host: &Host, local: SocketAddr, remote: SocketAddr) -> String {
    let forward = format!("{local}:{}", monitoring::monitor::local(remote));
    let Ssh { user, port, jump, .. } = &host.ssh;
    let target = SshAddress { user: user.as_deref(), address: &host.address, port: *port };
    format!("ssh -N -L {} {}", quote(&forward), arguments(&host.ssh, jump, target))
}

/// Returns the arguments of ssh for a login to `target` through the hosts in `jump`. They do not use
/// `-J`, because ssh would not apply the key and the known_hosts file to the jump hosts.
fn arguments(settings: &Ssh, jump: &[String], target: SshAddress<'_>) -> String {
    let mut options = Vec::new();
    if let Some(file) = &settings.identity_file {
        options.push(format!("IdentityFile={}", in_option(file)));
        options.push("IdentitiesOnly=yes".to_owned());
    }
    let known_hosts = in_option(&settings.known_hosts);
    options.push(format!("UserKnownHostsFile={known_hosts} ~/.ssh/known_hosts"));
    if let Some((last, earlier)) = jump.split_last() {
        let last = SshAddress::parse(last).expect("the inventory has only valid jump hosts");
        // The outer ssh replaces `%%` by `%`, and `%h` and `%p` by the address of its target.
        let proxy = arguments(settings, earlier, last).replace('%', "%%");
        options.push(format!("ProxyCommand=ssh -W \"[%h]:%p\" {proxy}"));
    }
    let mut words = Vec::from_iter(options.iter().map(|option| format!("-o {}", quote(option))));
    words.extend(target.port.map(|port| format!("-p {port}")));
    let user = target.user.map(|user| format!("{user}@")).unwrap_or_default();
    words.push(quote(&(user + target.address)));
    words.join(" ")
}

/// Escapes a path for an option of ssh, where a space separates paths and `%` begins a token.
fn in_option(path: &Path) -> String {
    let path = path.display().to_string().replace('%', "%%");
    if path.contains([' ', '\'']) { format!("\"{path}\"") } else { path }
}
