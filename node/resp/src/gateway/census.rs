//! What gateways and nodes tell each other about where clients are connected. A gateway uses it to
//! determine whether a command such as `CLIENT LIST` reaches every client of the cluster.

use borsh::{BorshDeserialize, BorshSerialize};
use bytes::BufMut;

use super::{Command, NAME, Request, VERSION, decode, encode, put_command};

/// The field of `INFO clients` that names what its counts leave out. It is absent if they cover the
/// whole cluster.
pub const MISSING_FIELD: &str = "paxos_clients_missing";

/// A node's view of its own clients and of its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Roster {
    /// Whether a client may be connected to this node without a gateway. When this becomes true, the
    /// node sends its status to the gateways before it replies to that client.
    pub has_direct_clients: bool,
    /// The members that this node is exchanging messages with.
    pub connected: Vec<u32>,
    /// The members that have been disconnected from this node for so long that, if this node is
    /// their leader, they close their direct clients before they serve again.
    pub absent: Vec<u32>,
}

/// What a gateway says about itself. It has no text, because its sender is not authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct Introduction {
    /// The major, minor and patch version.
    pub release: [u16; 3],
    /// Whether `paxosctl up` installed the gateway.
    pub is_installed: bool,
}

/// Where the clients of one gateway are.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Placement {
    /// The members that have clients of this gateway, or may get some before its next report.
    pub nodes: Vec<u32>,
    /// Number of clients that are being rerouted, and are therefore registered on no node.
    pub displaced_count: u32,
}

/// The last [`Placement`] that a gateway reported to a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct GatewayReport {
    /// The IP address of the gateway.
    pub host: String,
    pub placement: Placement,
    /// Whether a client has authenticated through a gateway at `host`. Anyone can send a report.
    pub is_trusted: bool,
    /// Whether the gateway has stopped sending heartbeats without closing its connection.
    pub is_silent: bool,
}

/// Writes a [`Request::Status`]. `obstacle` is the code of the reason why the gateway would not serve
/// a new client. It is a trailing byte, which nodes of release 0.5 ignore.
pub fn put_heartbeat(out: &mut impl BufMut, with_commands: bool, obstacle: Option<u8>) {
    let mut body = encode(&Request::Status { version: VERSION, with_commands });
    body.extend(obstacle);
    put_command(out, [NAME, &body].into_iter());
}

/// Returns the `obstacle` of [`put_heartbeat`].
pub fn obstacle_in(heartbeat: Command<'_>) -> Option<u8> {
    let mut body = heartbeat.words_after(1).next()?;
    decode::<Request>(&mut body)?;
    body.first().copied()
}
