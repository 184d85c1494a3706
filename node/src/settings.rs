//! Converts `node.toml` and `members.toml` into settings for the node's components.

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

/// Decodes a hex-encoded key or number from a settings file.
fn decode_hex(text: &str) -> Vec<u8> {
    hex::decode(text).expect("hex digits were validated when the settings were loaded")
}

/// Returns how many bytes of applied log entries stay in memory. Two replication windows
/// (`window_bytes`) cover the lag of a healthy peer. If snapshots are frequent, the log is short,
/// and at most a quarter of the bytes between two snapshots is kept.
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
        let incarnation =
            decode_hex(&member.incarnation).try_into().expect("an incarnation has 16 digits");
        let value = Member {
            name: member.name.clone(),
            role,
            incarnation: u64::from_be_bytes(incarnation),
            public_key: decode_hex(&member.public_key),
            peer_address: member.peer.clone(),
            client_address: member.client.clone(),
            http_address: member.http.clone(),
        };
        (NodeId(member.id), value)
    });
    Configuration {
        cluster_uuid: decode_hex(&members.cluster_uuid.replace('-', ""))
            .try_into()
            .expect("a UUID has 32 digits"),
        lease_terms: lease.map(|(lease_ms, percent)| lease_terms(lease_ms, percent)),
        store_version: members.store_version.unwrap_or(1),
        members: members_by_id.collect(),
        ..Configuration::default()
    }
}

/// Whether unauthenticated clients have full permissions. This is the only setting that grants them
/// access (DESIGN §7).
pub(crate) fn is_open(config: &NodeConfig) -> bool {
    config.security.clients == ClientSecurity::Open
}

fn lease_terms(lease_ms: u64, drift_percent: u32) -> LeaseTerms {
    LeaseTerms { lease_us: lease_ms * 1_000, drift_percent }
}

/// Returns the settings for the Paxos replica. `nonce` is a random number that identifies this
/// process and changes on every start.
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

/// The store versions that this binary supports. In debug builds, tests can override the newest
/// one.
pub(crate) fn store_versions() -> StoreVersions {
    // Without `black_box`, the compiler would inline the version numbers and drop `MARKER` from the
    // binary.
    let versions = std::hint::black_box(&MARKER).versions();
    #[cfg(debug_assertions)]
    if let Ok(version) = std::env::var("PAXOS_STORE_VERSION") {
        let newest: u32 = version.parse().expect("PAXOS_STORE_VERSION must be a number");
        return StoreVersions { newest, ..versions };
    }
    versions
}
