//! The admission checks that each side of a new connection applies to the other. No I/O.

use super::DiskHistory;
use crate::disk::identity::ClusterUuid;
use crate::tls::PublicKey;
use crate::wire::{Hello, Rejection, RejectionCode};

/// What this node knows about the member that the peer claims to be.
pub struct KnownPeer<'a> {
    pub incarnation: u64,
    pub key: Option<PublicKey>,
    pub disk: &'a DiskHistory,
    /// A description of another process that is already connected as this member, if any.
    pub other_process: Option<String>,
}

/// Verifies that the sender of `hello` is the member that `known` describes, running on its
/// original disk. Returns the frame version for the connection.
pub fn admit(
    me: &Hello,
    known: Option<KnownPeer<'_>>,
    hello: &Hello,
    key: Option<PublicKey>,
    at: &str,
) -> Result<u8, Rejection> {
    let id = hello.id;
    let reject = |code, text: String| Err(Rejection::new(code, text));
    if hello.cluster != me.cluster {
        let [ours, theirs] = [me.cluster, hello.cluster].map(ClusterUuid);
        let text = format!(
            "{id} at {at} belongs to cluster {theirs}, but {} belongs to cluster {ours}",
            me.id
        );
        return reject(RejectionCode::ForeignCluster, text);
    }
    if hello.to != me.id {
        let text = format!(
            "{id} at {at} tried to connect to {}, but reached {}: check the member addresses",
            hello.to, me.id
        );
        return reject(RejectionCode::Misdirected, text);
    }
    if id == me.id {
        let text = format!(
            "the data directory was copied, so two processes are running as {id}: process {:016x} \
             at {at}, and process {:016x}. Stop one of them permanently",
            hello.process, me.process
        );
        return reject(RejectionCode::SecondProcess, text);
    }
    let Some(known) = known else {
        let text = format!("{id} at {at} is not a member in the configuration of {}", me.id);
        return reject(RejectionCode::NotAMember, text);
    };
    if hello.incarnation != known.incarnation {
        let text = format!(
            "the disk of {id} at {at} was reformatted: it has incarnation {:016x}, but the member \
             list has {:016x}. Replace the node under a new id",
            hello.incarnation, known.incarnation
        );
        return reject(RejectionCode::WrongIncarnation, text);
    }
    if key != known.key {
        let theirs = key.map_or("no key".to_owned(), |key| format!("key {}", hex::encode(key)));
        let text = format!(
            "{id} at {at} presented {theirs}, but the member list has a different key for {id}"
        );
        return reject(RejectionCode::WrongKey, text);
    }
    let (ours, theirs) = (me.versions, hello.versions);
    let Some(version) = ours.negotiate(theirs) else {
        let text = format!(
            "{id} at {at} supports wire versions {} to {}, but {} supports {} to {}: upgrade one \
             release at a time",
            theirs.oldest, theirs.newest, me.id, ours.oldest, ours.newest
        );
        return reject(RejectionCode::NoCommonVersion, text);
    };
    known.disk.check(hello, at)?;
    if let Some(other) = known.other_process {
        let text = format!(
            "two processes claim to be {id}: process {:016x} at {at}, and {other}",
            hello.process
        );
        return reject(RejectionCode::SecondProcess, text);
    }
    rules::rule!(OnlyActiveProcessIsRecorded, (), instead_of = known.disk.record_process(hello));
    Ok(version)
}
