//! Resolves `host:port` to IP addresses without blocking on DNS.
//!
//! An IP address is chosen only when a heartbeat connection is opened, and upstream connections
//! then use the same IP address. This matters because a name can resolve to several nodes, and the
//! heartbeats must monitor the node that actually serves the clients.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// Minimum interval between lookups of the same name.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Resolver {
    names: BTreeMap<String, Name>,
    /// See [`Options::routes`](crate::Options::routes).
    routes: Option<BTreeMap<String, String>>,
}

#[derive(Default)]
struct Name {
    /// The result of the last successful lookup. It stays in use while DNS is failing.
    found: Vec<SocketAddr>,
    current_address: Option<SocketAddr>,
    last_error: Option<io::Error>,
    lookup: Option<JoinHandle<io::Result<Vec<SocketAddr>>>>,
    looked_up_at: Option<Instant>,
}

impl Resolver {
    pub(crate) fn new(routes: Option<BTreeMap<String, String>>) -> Resolver {
        Resolver { names: BTreeMap::new(), routes }
    }

    /// Picks the host name's next IP address, round-robin. Returns `None` until the first DNS
    /// lookup has completed.
    pub(crate) fn choose(&mut self, address: &str) -> io::Result<Option<SocketAddr>> {
        let route = match &self.routes {
            Some(routes) => {
                routes.get(address).ok_or(io::Error::other("it is not in the inventory"))?
            }
            None => address,
        };
        let name = self.names.entry(address.to_owned()).or_default();
        match route.parse() {
            Ok(literal) => name.found = vec![literal],
            Err(_) => name.refresh(route),
        }
        let later = name.found.iter().filter(|found| Some(**found) > name.current_address).min();
        name.current_address = later.or(name.found.iter().min()).copied();
        match (name.current_address, &name.last_error) {
            (None, Some(error)) => Err(io::Error::other(error.to_string())),
            (chosen, _) => Ok(chosen),
        }
    }

    /// Returns the IP address that a new client would use. If that accepts no new connections and
    /// the name no longer resolves to it, picks another one.
    pub(crate) fn choose_for_probe(
        &mut self,
        address: &str,
        is_failing: bool,
    ) -> io::Result<Option<SocketAddr>> {
        let Some(name) = self.names.get_mut(address) else { return Ok(None) };
        if is_failing && name.looked_up_at.is_some() {
            let route = self.routes.as_ref().and_then(|routes| routes.get(address));
            name.refresh(route.map_or(address, |route| route));
            if name.current_address.is_some_and(|current| !name.found.contains(&current)) {
                return self.choose(address);
            }
        }
        Ok(name.current_address)
    }

    pub(crate) fn current_address(&self, address: &str) -> Option<SocketAddr> {
        self.names.get(address)?.current_address
    }

    pub(crate) fn retain(&mut self, is_in_use: impl Fn(&str) -> bool) {
        self.names.retain(|address, _| is_in_use(address));
    }
}

impl Name {
    /// Collects the previous DNS lookup's result, and starts the next lookup if one is due.
    fn refresh(&mut self, address: &str) {
        if let Some(lookup) = self.lookup.take_if(|lookup| lookup.is_finished()) {
            match lookup.join().expect("a lookup does not panic") {
                Ok(found) => self.found = found,
                Err(error) => self.last_error = Some(error),
            }
        }
        if self.lookup.is_some()
            || self.looked_up_at.is_some_and(|at| at.elapsed() < LOOKUP_INTERVAL)
        {
            return;
        }
        self.looked_up_at = Some(Instant::now());
        let address = address.to_owned();
        let look_up = move || address.to_socket_addrs().map(Vec::from_iter);
        match thread::Builder::new().name("gateway-dns".to_owned()).spawn(look_up) {
            Ok(lookup) => self.lookup = Some(lookup),
            Err(error) => self.last_error = Some(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_without_a_route_is_not_used() {
        let mut names =
            Resolver::new(Some([("10.0.0.1:1".to_owned(), "127.0.0.1:1".to_owned())].into()));
        assert_eq!(names.choose("10.0.0.1:1").unwrap(), "127.0.0.1:1".parse().ok());
        assert!(names.choose("10.0.0.2:1").is_err());
        assert_eq!(names.current_address("10.0.0.2:1"), None);
    }

    #[test]
    fn probe_leaves_an_address_only_if_it_fails_and_the_name_has_moved() {
        let [old, new] = ["127.0.0.1:1", "127.0.0.2:1"].map(|it| it.parse().unwrap());
        for (found, is_failing, expected) in
            [(vec![new], false, old), (vec![old, new], true, old), (vec![new], true, new)]
        {
            let looked_up_at = Some(Instant::now());
            let name = Name { found, current_address: Some(old), looked_up_at, ..Name::default() };
            let mut names = Resolver { names: [("db".to_owned(), name)].into(), routes: None };
            assert_eq!(names.choose_for_probe("db", is_failing).unwrap(), Some(expected));
            assert_eq!(names.current_address("db"), Some(expected));
        }
    }

    #[test]
    fn heartbeats_rotate_through_known_addresses_while_lookups_fail_and_upstreams_follow() {
        // The name has no port, so every lookup fails immediately, without sending a DNS query.
        let found = ["[::1]:1", "127.0.0.2:1", "127.0.0.1:1"].map(|it| it.parse().unwrap());
        let name = Name { found: found.to_vec(), ..Name::default() };
        let mut names = Resolver { names: [("db".to_owned(), name)].into(), routes: None };
        for index in [2, 1, 0, 2] {
            assert_eq!(names.choose("db").unwrap(), Some(found[index]));
            assert_eq!(names.current_address("db"), Some(found[index]));
            while names.names["db"].lookup.as_ref().is_some_and(|lookup| !lookup.is_finished()) {
                thread::yield_now();
            }
        }
        assert!(names.names["db"].last_error.is_some());
    }
}
