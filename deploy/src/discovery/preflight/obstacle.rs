//! The reasons why a connection to a port fails, each with its message and its remedy.

use paxos_host::protocol::Connection;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstacle {
    Unresolved,
    NoRoute,
    TimedOut,
    /// This is a problem only if a process is listening, because a closed port also refuses
    /// connections.
    Refused,
}

impl Obstacle {
    pub(super) const ALL: [Obstacle; 4] =
        [Obstacle::Unresolved, Obstacle::NoRoute, Obstacle::TimedOut, Obstacle::Refused];

    /// Returns `None` if the connection was accepted.
    pub(super) fn of(connection: &Connection) -> Option<Obstacle> {
        match connection {
            Connection::Accepted { .. } => None,
            Connection::Refused { .. } => Some(Obstacle::Refused),
            Connection::TimedOut => Some(Obstacle::TimedOut),
            Connection::NoRoute => Some(Obstacle::NoRoute),
            Connection::Unresolved => Some(Obstacle::Unresolved),
        }
    }

    /// Says what the probe observed.
    pub fn symptom(self) -> &'static str {
        match self {
            Obstacle::Unresolved => "the host name cannot be resolved",
            Obstacle::NoRoute => "there is no route to the address",
            Obstacle::TimedOut => "connections time out",
            Obstacle::Refused => "connections are refused although the node is listening",
        }
    }

    /// Says how to remove the obstacle. The preceding sentence must name the port and its host.
    pub(super) fn remedy(self) -> &'static str {
        match self {
            Obstacle::Unresolved => {
                "set `advertise` for that host in the inventory to its IP address, or to a name \
                 that all machines can resolve"
            }
            Obstacle::NoRoute => {
                "check the host's `advertise` address and the routes to it, and that no firewall \
                 rejects the port"
            }
            Obstacle::TimedOut => {
                "open the port in the firewall, or correct the host's `advertise` address"
            }
            Obstacle::Refused => {
                "open the port in the firewall, and check that the host's `advertise` and `listen` \
                 addresses match"
            }
        }
    }
}
