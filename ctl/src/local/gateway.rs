//! An in-process gateway, for `paxosctl run` and for tests.

use std::net::SocketAddr;
use std::time::Duration;

use deploy::{Error, Result};
use gateway::{Options, Running};
use monitoring::exposition::metric_value;
use redis_client::Target;

/// A running gateway. Dropping it stops the gateway.
pub struct LocalGateway {
    running: Running,
    hold: Duration,
}

impl LocalGateway {
    pub fn start(options: Options) -> Result<LocalGateway> {
        let hold = options.hold;
        let running = gateway::start(options)
            .map_err(|error| Error::usage("cannot start the gateway").because(error))?;
        Ok(LocalGateway { running, hold })
    }

    pub fn address(&self) -> SocketAddr {
        self.running.address()
    }

    /// Returns the target for this gateway's clients. Their timeout exceeds the time for which the
    /// gateway holds a command, and they do not follow redirects.
    pub fn target(&self) -> Target {
        let open = Target::open(vec![self.address().to_string()]);
        Target { timeout: 2 * self.hold, redirects: Some(Vec::new()), ..open }
    }

    /// Returns the number of reroutes, that is, how often a client lost its upstream connection.
    pub fn reroute_count(&self) -> usize {
        self.count("paxos_gateway_moves_total")
    }

    /// Returns the number of writes that were in doubt after a reroute, as `[executed, void]`.
    pub fn settled_counts(&self) -> [usize; 2] {
        ["executed", "void"]
            .map(|it| self.count(&format!("paxos_gateway_settled_total{{outcome=\"{it}\"}}")))
    }

    /// Returns the number of commands sent over shared upstream connections.
    pub fn shared_count(&self) -> usize {
        self.count("paxos_gateway_shared_commands_total")
    }

    fn count(&self, series: &str) -> usize {
        let value = metric_value(&self.running.metrics(), series);
        value.expect("every series exists from startup") as usize
    }
}
