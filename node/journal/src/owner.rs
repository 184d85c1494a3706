//! Identifies the node that owns a directory. Every file records its owner, so that a file from
//! another node or cluster is never used by mistake.

use std::fmt;

use crate::frame::{u32_at, u64_at};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner {
    pub cluster: [u8; 16],
    pub node: u32,
    /// The random number that the node generated when its disk was formatted.
    pub incarnation: u64,
}

impl Owner {
    pub const BYTES: usize = 28;

    pub fn encode(&self) -> Vec<u8> {
        [&self.cluster[..], &self.node.to_le_bytes(), &self.incarnation.to_le_bytes()].concat()
    }

    /// Decodes the first [`Owner::BYTES`] bytes. Returns `None` if they are all zero, which is what
    /// release 0.2 writes.
    pub fn decode(bytes: &[u8]) -> Option<Owner> {
        (bytes[..Owner::BYTES] != [0; Owner::BYTES]).then(|| Owner {
            cluster: bytes[..16].try_into().expect("16 bytes"),
            node: u32_at(bytes, 16),
            incarnation: u64_at(bytes, 20),
        })
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Owner { cluster, node, incarnation } = *self;
        let cluster = u128::from_be_bytes(cluster);
        write!(f, "node {node} of cluster {cluster:032x}, incarnation {incarnation:016x}")
    }
}
