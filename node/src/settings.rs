//! Converts `node.toml` and `members.toml` into the settings of the parts of a node.

use config::{
    Behaviour, ClientSecurity, Election, Marker, Members, NodeConfig, Reads, StoreVersions,
};
use paxos::{
    Configuration, ElectionStrategy, LeaseTerms, Limits, Member, NodeId, Role, Settings, Timing,
};

use store::{STORE_VERSION_NEWEST, STORE_VERSION_OLDEST};

static MARKER: Marker = Marker::new(
    StoreVersions { oldest: STORE_VERSION_OLDEST, newest: STORE_VERSION_NEWEST },
    cfg!(debug_assertions),
);

/// Decodes the hex digits of a key or a number in a settings file.
fn bytes(text: &str) -> Vec<u8> {
    hex::decode(text).expect("the reader of the settings files has checked the digits")
}

/// Returns how many bytes of applied entries stay in memory. A healthy peer lacks at most two
/// windows. If snapshots are frequent, the whole log is short, and only a part of it stays.
pub(crate) fn log_tail_bytes(behaviour: &Behaviour) -> u64 {
    (2 * behaviour.window_bytes).min(behaviour.snapshot_every_bytes / 4)
}

pub(crate) fn configuration(members: &Members) -> Configuration {
    let lease = members.lease_ms.zip(members.drift_percent);
    let members_by_id = members.members.iter().map(|member| {
        let role = match member.role {
            config::Role::Voter => Role::Voter,
            config::Role::Learner => Role::Learner,
        };
        let incarnation = bytes(&member.incarnation).try_into().expect("it has 16 digits");
        let value = Member {
            name: member.name.clone(),
            role,
            incarnation: u64::from_be_bytes(incarnation),
            public_key: bytes(&member.public_key),
            peer_address: member.peer.clone(),
            client_address: member.client.clone(),
            http_address: member.http.clone(),
        };
        (NodeId(member.id), value)
    });
    Configuration {
        cluster_uuid: bytes(&members.cluster_uuid.replace('-', "")).try_into().expect("32 digits"),
        lease_terms: lease.map(|(lease_ms, percent)| lease_terms(lease_ms, percent)),
        store_version: members.store_version.unwrap_or(1),
        members: members_by_id.collect(),
        ..Configuration::default()
    }
}

/// Whether a client without a login has all rights. Only this setting opens a node (DESIGN §7).
pub(crate) fn is_open(config: &NodeConfig) -> bool {
    config.security.clients == ClientSecurity::Open
}

fn lease_terms(lease_ms: u64, drift_percent: u32) -> LeaseTerms {
    LeaseTerms { lease_us: lease_ms * 1_000, drift_percent }
}

/// Returns the settings of the Paxos replica. `nonce` is a random number that identifies this
/// process: each start of the node has a new one.
pub fn settings(behaviour: &Behaviour, id: NodeId, nonce: u64) -> Settings {
    Settings {
        id,
        incarnation: nonce,
        seed: nonce.rotate_left(17),
        election: match behaviour.election {
            Election::Ballot => ElectionStrategy::Ballot,
            Election::HighestId => ElectionStrategy::HighestId,
        },
        timing: Timing {
            heartbeat_us: behaviour.heartbeat_ms * 1_000,
            silence_us: behaviour.silence_ms * 1_000,
            silence_jitter_us: behaviour.silence_jitter_ms * 1_000,
            takeover_rank_us: behaviour.takeover_rank_ms * 1_000,
            phase1_us: behaviour.phase1_ms * 1_000,
            phase1_us_max: behaviour.phase1_max_ms * 1_000,
            resend_us: behaviour.resend_ms * 1_000,
            stalled_us: behaviour.stalled_ms * 1_000,
        },
        lease_terms: lease_terms(behaviour.lease_ms, behaviour.drift_percent),
        takes_part_in_leases: behaviour.reads == Reads::Lease
            && behaviour.election == Election::Ballot,
        store_version_newest: store_versions().newest,
        priority: behaviour.priority,
        leave_slow_leader: behaviour.leave_slow_leader,
        limits: Limits {
            window_slots: behaviour.window_slots,
            window_bytes: behaviour.window_bytes as usize,
            chunk_bytes: 256 << 10,
        },
    }
}

/// The store versions that this program applies. Tests can set the newest one (in a debug build).
pub(crate) fn store_versions() -> StoreVersions {
    // Without `black_box`, the compiler would use the numbers directly, and drop the marker.
    let versions = std::hint::black_box(&MARKER).versions();
    #[cfg(debug_assertions)]
    if let Ok(version) = std::env::var("PAXOS_STORE_VERSION") {
        let newest: u32 = version.parse().expect("PAXOS_STORE_VERSION must be a number");
        return StoreVersions { oldest: versions.oldest.max(newest.saturating_sub(1)), newest };
    }
    versions
}
