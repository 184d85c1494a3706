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
    hold_timeout: Duration,
}

impl LocalGateway {
    pub fn start(options: Options) -> Result<LocalGateway> {
        let hold_timeout = options.hold;
        let running = gateway::start(options)
            .map_err(|error| Error::usage("cannot start the gateway").because(error))?;
        Ok(LocalGateway { running, hold_timeout })
    }

    pub fn address(&self) -> SocketAddr {
        self.running.address()
    }

    /// Returns the connection settings for this gateway's clients. They do not follow redirects,
    /// and their timeout exceeds the time that the gateway may keep a command waiting for an
    /// available node.
    pub fn target(&self) -> Target {
        let open = Target::open(vec![self.address().to_string()]);
        Target { timeout: 2 * self.hold_timeout, redirects: Some(Vec::new()), ..open }
    }

    /// Returns how many times a client was rerouted after losing its upstream connection.
    pub fn reroute_count(&self) -> usize {
        self.read_counter("paxos_gateway_moves_total")
    }

    /// Returns the number of writes whose outcome the gateway had to determine after a reroute, as
    /// `[executed, void]`. A void write was not executed.
    pub fn settled_counts(&self) -> [usize; 2] {
        ["executed", "void"].map(|it| {
            self.read_counter(&format!("paxos_gateway_settled_total{{outcome=\"{it}\"}}"))
        })
    }

    /// Returns the number of commands sent over shared upstream connections.
    pub fn shared_count(&self) -> usize {
        self.read_counter("paxos_gateway_shared_commands_total")
    }

    fn read_counter(&self, series: &str) -> usize {
        let value = metric_value(&self.running.metrics(), series);
        value.expect("every series exists from startup") as usize
    }
}
