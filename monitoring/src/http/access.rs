//! Decides who may read the HTTP endpoints that expose data. Nodes, installed gateways and the
//! monitor share these rules.
//!
//! A request must come from this machine, from a member, or from a network in `scrape_from`. It
//! must also use a host name that we know. Any other name may belong to a third-party website that
//! has pointed it at this machine (DNS rebinding). An operator's browser would then expose the
//! response to that site's scripts.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, RwLock};
use std::time::{Duration, Instant};

use config::validate::Cidr;

use super::server::{HttpResponse, Request};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Who may read the endpoints. The default allows only loopback. Clones share the rules, so a
/// settings reload reaches the HTTP thread.
#[derive(Clone, Default)]
pub struct ScrapeFrom(Arc<RwLock<Rules>>);

#[derive(Default)]
struct Rules {
    networks: Vec<Cidr>,
    /// The names or IP addresses of the machines that need not be in `networks`.
    hosts: BTreeSet<String>,
    /// The IP addresses of `hosts`, from the latest name lookup.
    addresses: BTreeSet<IpAddr>,
    /// The host names that a request may use, in addition to `hosts`.
    aliases: BTreeSet<String>,
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidNetwork(String);

impl ScrapeFrom {
    /// Replaces the networks of the `scrape_from` setting. If any of them is invalid, nothing
    /// changes.
    pub fn set(&self, networks: &[String]) -> Result<(), InvalidNetwork> {
        let networks = networks.iter().map(|network| network.parse());
        let networks = networks.collect::<Result<_, String>>().map_err(InvalidNetwork)?;
        self.0.write().expect("lock is not poisoned").networks = networks;
        Ok(())
    }

    /// Replaces the machines that may always read, given by name or IP address. Requests may use
    /// these names, and those in `aliases`. [`ScrapeFrom::resolve_periodically`] looks up the names.
    pub fn set_hosts(&self, hosts: BTreeSet<String>, aliases: BTreeSet<String>) {
        let mut rules = self.0.write().expect("lock is not poisoned");
        rules.addresses.extend(hosts.iter().filter_map(|host| host.parse::<IpAddr>().ok()));
        (rules.hosts, rules.aliases) = (hosts, aliases);
    }

    /// Resolves the hosts whenever they change, and again every minute. Never returns.
    pub async fn resolve_periodically(self) {
        let mut known = BTreeSet::new();
        let mut last_lookup_at = Instant::now();
        loop {
            let hosts = self.0.read().expect("lock is not poisoned").hosts.clone();
            if hosts != known || last_lookup_at.elapsed() > REFRESH_INTERVAL {
                let addresses = resolve(&hosts).await;
                self.0.write().expect("lock is not poisoned").addresses = addresses;
                known = hosts;
                last_lookup_at = Instant::now();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub fn allows(&self, from: IpAddr) -> bool {
        let (from, rules) = (from.to_canonical(), self.0.read().expect("lock is not poisoned"));
        from.is_loopback()
            || rules.addresses.contains(&from)
            || rules.networks.iter().any(|network| network.contains(from))
    }

    fn is_known_host(&self, host: &str) -> bool {
        let rules = self.0.read().expect("lock is not poisoned");
        let mut known = rules.hosts.iter().chain(&rules.aliases);
        is_address_or_localhost(host) || known.any(|it| it.eq_ignore_ascii_case(host_of(host)))
    }

    /// Returns the response to a request that may not read data, or `None` if it may.
    pub fn reject(&self, from: IpAddr, request: &Request) -> Option<HttpResponse> {
        let reason = if self.allows(from) {
            let unknown = request.hosts.iter().find(|host| !self.is_known_host(host))?;
            format!(
                "this endpoint is not served under the host name `{unknown}`, because the name may \
                 belong to a third-party website. Use the host's IP address, or its `advertise` \
                 value from the inventory.\n"
            )
        } else {
            let from = from.to_canonical();
            format!(
                "{from} may not read this endpoint: access is limited to the host itself, the \
                 members, and the networks in `scrape_from`. To allow this address, add \
                 scrape_from = [\"{from}\"] under [security] in the inventory and run \
                 `paxosctl up`; this restarts nothing. For immediate access to the status page, use \
                 the ssh tunnel that `paxosctl monitor page` opens. /healthz and /readyz are open \
                 to all addresses.\n"
            )
        };
        // If requested, report the denial as a comment with status 200. Prometheus ignores
        // comments, but would treat the target as down after an HTTP error.
        if request.path == "/metrics" && request.query == "refusal=comment" {
            return Some(HttpResponse::plain(200, format!("# {reason}")));
        }
        Some(HttpResponse::plain(403, reason))
    }
}

/// Returns whether a `Host` header has a value that no website can point at another machine.
pub(super) fn is_address_or_localhost(host: &str) -> bool {
    host.parse::<SocketAddr>().is_ok()
        || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        || host_of(host) == "localhost"
}

/// Returns the name in `name` or `name:port`.
fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(name, _)| name)
}

/// Resolves `hosts` to IP addresses, skipping any lookup that fails or times out.
async fn resolve(hosts: &BTreeSet<String>) -> BTreeSet<IpAddr> {
    let mut addresses = BTreeSet::new();
    for name in hosts {
        let found = tokio::net::lookup_host((name.as_str(), 0));
        let found = tokio::time::timeout(LOOKUP_TIMEOUT, found).await;
        match found.map_err(io::Error::from).flatten() {
            Ok(found) => addresses.extend(found.map(|address| address.ip().to_canonical())),
            Err(error) => tracing::warn!(
                %name,
                %error,
                "cannot resolve a member's IP address; retrying in a minute"
            ),
        }
    }
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn replaced_member_loses_its_access() {
        let scrape_from = ScrapeFrom::default();
        tokio::spawn(scrape_from.clone().resolve_periodically());
        let (old, new) = ("192.0.2.1", "192.0.2.2");
        for (member, other) in [(old, new), (new, old)] {
            scrape_from.set_hosts([member.to_owned()].into(), BTreeSet::new());
            assert!(scrape_from.allows(member.parse().unwrap()));
            tokio::time::sleep(2 * POLL_INTERVAL).await;
            assert!(scrape_from.allows(member.parse().unwrap()));
            assert!(!scrape_from.allows(other.parse().unwrap()));
        }
    }
}
