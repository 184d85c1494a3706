//! `paxosctl gateway`: parses the options and runs the `gateway` crate until a signal arrives.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use api::shutdown::{Activity, ClientWait, POLL_INTERVAL, WAIT_MAX};
use config::validate;
use deploy::artifacts::certificates::Trust;
use gateway::{Health, Misconfiguration, Options, StartError, Update};
use tokio::signal::unix::{SignalKind, signal};

use crate::error::{Error, Kind, Result};
use crate::job::Context;
use crate::ui;

const NODE_PORT: u16 = 6379;
const TRIM_INTERVAL: Duration = Duration::from_secs(5);
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// Run a proxy that hides failovers from Redis clients.
///
/// Run the gateway next to your application, and connect to it as you would to a single Redis
/// server. When a node fails or is upgraded, clients see only a short pause, and no command is lost
/// or executed twice.
///
/// The gateway needs no inventory, disk or password. If the cluster is down, it waits.
///
/// On Ctrl-C, it replies to the commands that it has already received and exits within five seconds.
/// On SIGTERM or SIGHUP, it first keeps serving until it has had no client for 2 s, but at most
/// 100 s, so that it outlives your application when the machine shuts down.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Seed nodes, as HOST or HOST:PORT (the default port is 6379). The gateway discovers the other
    /// members from them. List several, so that it can start while one is down.
    #[arg(required = true, value_name = "ADDRESS", value_parser = parse_seed, value_delimiter = ',')]
    seeds: Vec<String>,
    /// Address to listen on for clients. Client connections are not encrypted.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:6379", value_parser = parse_listen_address)]
    listen: SocketAddr,
    /// Also listen on a Unix socket at this path. The umask determines who can connect.
    #[arg(long, value_name = "PATH")]
    socket: Option<PathBuf>,
    /// Serve /metrics, /readyz and /healthz on this address, such as 127.0.0.1:7383.
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_listen_address)]
    http: Option<SocketAddr>,
    /// Connect to the nodes over TLS, trusting this machine's CA certificates.
    #[arg(long)]
    tls: bool,
    /// Connect to the nodes over TLS, trusting only the CAs in this PEM file. By default, a cluster
    /// needs this: `paxosctl up` saves the file next to the inventory, as NAME.ca.pem. The gateway
    /// reloads the file when it changes.
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// How long a client may wait while no node is available, before the gateway closes its
    /// connection. Without a majority, new writes wait for only 2 s.
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = validate::duration)]
    hold: Duration,
    /// Memory limit for the commands and replies of all clients. When it is exceeded, the gateway
    /// disconnects the client that uses the most.
    #[arg(long, value_name = "SIZE", default_value = "1GiB", value_parser = parse_memory_limit)]
    memory: usize,
}

/// Parses a node address, adding the default port if none is given.
fn parse_seed(text: &str) -> Result<String, String> {
    let address = match text.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, NODE_PORT).to_string(),
        Err(_) if text.contains(':') => text.to_owned(),
        Err(_) => format!("{text}:{NODE_PORT}"),
    };
    validate::endpoint(&address)
        .map_err(|_| "expected HOST or HOST:PORT, such as 10.0.0.11:6379".to_owned())
}

/// Parses a listen address. A host name resolves to its first IPv4 address, falling back to its
/// first IPv6 address.
fn parse_listen_address(text: &str) -> Result<SocketAddr, &'static str> {
    let found = text.to_socket_addrs().ok().and_then(|all| all.min_by_key(SocketAddr::is_ipv6));
    found.ok_or("expected a local address and a port, such as localhost:6380")
}

fn parse_memory_limit(text: &str) -> Result<usize, &'static str> {
    match validate::size(text) {
        Ok(bytes) if bytes >= 4 << 20 => Ok(bytes as usize),
        _ => Err("expected a size of at least 4MiB, such as 256MiB or 2GiB"),
    }
}

/// Runs the gateway until a signal arrives or it exits on its own.
pub async fn run(args: Args, context: &Context) -> Result<()> {
    let Args { seeds, listen, socket, http, tls, ca, hold, memory } = args;
    let mut trust = if tls || ca.is_some() { Some(Trust::of(ca.as_deref())?) } else { None };
    // With `-vv`, logging is already initialized.
    let _log = (context.global.verbose == 0).then(ui::start_service_tracing);
    let options = Options {
        socket,
        http,
        tls: trust.clone().map(Trust::gateway_config),
        hold,
        memory_bytes_max: memory,
        ..Options::new(seeds.clone(), listen)
    };
    let mut shutdown = std::pin::pin!(shutdown_signal());
    let mut wait: Option<ClientWait> = None;
    let running = gateway::start(options).map_err(explain_start_error)?;
    let mut memory_timer = tokio::time::interval(TRIM_INTERVAL);
    let mut reload_timer = tokio::time::interval(RELOAD_INTERVAL);
    while !running.has_exited() {
        tokio::select! {
            () = context.interrupt.requested() => break,
            () = &mut shutdown, if wait.is_none() => {
                let seconds = WAIT_MAX.as_secs();
                tracing::info!("waiting up to {seconds} s for the clients to disconnect; SIGINT stops the gateway now");
                wait = Some(ClientWait::new(Instant::now()));
            }
            _ = memory_timer.tick() => return_free_memory(),
            _ = reload_timer.tick() => {
                if let Some(path) = &ca && let Some(new) = changed_trust(path, trust.as_ref()) {
                    let tls = Some(new.clone().gateway_config());
                    running.update(Update { seeds: seeds.clone(), tls });
                    trust = Some(new);
                }
            }
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
        if let Some(wait) = &mut wait {
            let Health { client_count, accepted_count, .. } = running.health();
            if wait.is_over(Instant::now(), Activity { client_count, accepted_count }) {
                break;
            }
        }
    }
    running.stop().map_err(explain_misconfiguration)
}

/// Returns the CAs in the file at `path` if they differ from `current`. Ignores a file that is
/// missing or has no certificate, as while it is being replaced, and a pipe, which has been read.
fn changed_trust(path: &Path, current: Option<&Trust>) -> Option<Trust> {
    let new = path.is_file().then(|| Trust::of(Some(path)).ok())??;
    if current == Some(&new) {
        return None;
    }
    tracing::info!("reloaded the CA certificates from {}", path.display());
    Some(new)
}

/// Installs the signal handlers, and returns a future that completes on SIGTERM or SIGHUP.
///
/// Further signals have no effect, because one shutdown can send several: systemd sends both to a
/// login session, and a wrapper such as `sudo` forwards its own copy.
fn shutdown_signal() -> impl Future<Output = ()> {
    // SAFETY: this installs no handler.
    let is_nohup = unsafe { libc::signal(libc::SIGHUP, libc::SIG_IGN) } == libc::SIG_IGN;
    let [mut terminate, mut hangup] = [SignalKind::terminate(), SignalKind::hangup()]
        .map(|kind| signal(kind).expect("a signal handler can be installed"));
    async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = hangup.recv(), if !is_nohup => {}
        }
    }
}

/// Converts a gateway startup failure into an error whose hint names the option to change.
fn explain_start_error(error: StartError) -> Error {
    let (option, address, cause) = match &error {
        StartError::Listen(address, cause) => ("--listen", address, cause),
        StartError::Http(address, cause) => ("--http", address, cause),
        StartError::Socket(..) => {
            return Error::usage(error.to_string()).hint(
                "--socket needs a short path that is not in use, in a directory that this \
                     account can write to",
            );
        }
        StartError::System(_) => return Error::new(Kind::Internal, error.to_string()),
    };
    Error::usage(error.to_string()).hint(match cause.kind() {
        ErrorKind::AddrInUse => format!(
            "choose another port with {option}, or stop the process that `ss -ltnp sport = {}` \
             shows",
            address.port()
        ),
        _ => format!("{option} needs a local address and a port of 1024 or higher"),
    })
}

fn explain_misconfiguration(problems: Vec<Misconfiguration>) -> Error {
    let mut error = Error::usage("the gateway cannot work with these addresses and options");
    for Misconfiguration { text, hint } in problems {
        error = error.because(text).and_hint(hint);
    }
    error
}

/// Returns the process's free memory to the operating system. By default, glibc releases only the
/// free memory at the top of a heap, and retains up to 64 MiB even there. The allocator that the
/// nodes use is not an option here: it reserves so much address space that `paxosctl` would not
/// start under `ulimit -d`.
fn return_free_memory() {
    // SAFETY: these functions take no pointers, and they acquire the allocator's locks.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 4 << 20);
        libc::mallopt(libc::M_TRIM_THRESHOLD, 8 << 20);
        libc::malloc_trim(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_without_a_port_gets_the_default_redis_port() {
        for (text, address) in [
            ("db", "db:6379"),
            ("db:1", "db:1"),
            ("10.0.0.1", "10.0.0.1:6379"),
            ("fd00::1", "[fd00::1]:6379"),
            ("[fd00::1]", "[fd00::1]:6379"),
            ("[fd00::1]:1", "[fd00::1]:1"),
        ] {
            assert_eq!(parse_seed(text).unwrap(), address);
        }
        assert!(["", "db:", "redis://db:1"].iter().all(|text| parse_seed(text).is_err()));
    }
}
