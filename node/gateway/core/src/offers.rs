//! Which commands of clients may travel together on a shared link (`shared_links.rs`).

use std::sync::Arc;

use crate::nodes::NodeKey;

/// A longer command is not offered.
pub(crate) const COMMAND_BYTES_MAX: usize = 4 << 10;
/// A longer reply delays the other clients of its batch.
pub(crate) const REPLY_BYTES_MAX: usize = 64 << 10;

/// What must be equal for all commands on a shared link.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    /// The node of the clients' own links.
    pub(crate) node: NodeKey,
    /// A read does not share a link with writes, because it would wait for their sync.
    pub(crate) writes: bool,
    pub(crate) mode: Arc<Mode>,
}

/// The settings of a connection on which the replies to commands on data depend.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Mode {
    /// The arguments of `AUTH`. Empty without a login.
    pub(crate) login: Vec<Vec<u8>>,
    pub(crate) db: i64,
    pub(crate) is_resp3: bool,
}
