//! A gateway inside this process, for `paxosctl run` and for tests.

use std::net::SocketAddr;
use std::time::Duration;

use deploy::{Error, Result};
use gateway::{Options, Running};
use monitoring::exposition::metric_value;
use redis_client::Target;

/// It stops when this value is dropped.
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

    /// Returns the target for clients of this gateway. They wait longer than the gateway holds a
    /// command, and they follow no redirect.
    pub fn target(&self) -> Target {
        let open = Target::open(vec![self.address().to_string()]);
        Target { patience: 2 * self.hold, redirects: Some(Vec::new()), ..open }
    }

    /// Returns how often a client has lost its link to a node.
    pub fn move_count(&self) -> usize {
        self.count("paxos_gateway_moves_total")
    }

    /// Returns how many writes were in doubt after a move: the executed ones, and the void ones.
    pub fn settled_counts(&self) -> [usize; 2] {
        ["executed", "void"]
            .map(|it| self.count(&format!("paxos_gateway_settled_total{{outcome=\"{it}\"}}")))
    }

    /// Returns how many commands were sent on shared links.
    pub fn shared_count(&self) -> usize {
        self.count("paxos_gateway_shared_commands_total")
    }

    fn count(&self, series: &str) -> usize {
        let value = metric_value(&self.running.metrics(), series);
        value.expect("each series exists from the start") as usize
    }
}
