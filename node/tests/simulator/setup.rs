//! The initial state of a planned cluster: its configuration, its machines and their clocks.

use paxos::{Configuration, Member, NodeId};

use super::SECOND;
use super::chance::Chance;
use super::clock::{Clock, TRUE_SPEED_PPM};
use super::identities::{CLUSTER, incarnation};
use super::machine::Machine;
use super::plan::Plan;

pub fn configuration(nodes: u32) -> Configuration {
    let members = (1..=nodes).map(NodeId).map(|id| (id, member(id))).collect();
    Configuration {
        members,
        cluster_uuid: CLUSTER.0,
        store_version: store::STORE_VERSION_NEWEST,
        ..Configuration::default()
    }
}

pub fn member(id: NodeId) -> Member {
    let client_address = format!("{id}:7379");
    Member { client_address, incarnation: incarnation(id), ..Member::default() }
}

/// Returns the node with this client address.
pub fn node_at(address: &str) -> Option<NodeId> {
    address.strip_prefix('n')?.split(':').next()?.parse().ok().map(NodeId)
}

pub fn formatted(chance: &mut Chance, plan: &Plan, id: NodeId, seed: u64) -> Machine {
    let (mut behaviour, mut options) = (plan.behaviour.clone(), plan.options);
    if id.0.is_multiple_of(2) {
        options.segment_bytes *= plan.larger_segments;
        options.reserve_bytes = options.segment_bytes;
        behaviour.segment_bytes = options.segment_bytes;
    }
    let mut machine = Machine::formatted(id, behaviour, options, plan.block_bytes, seed);
    machine.chunk_bytes = plan.chunk_bytes;
    // In most runs, shorten the time that a starting node waits for its peers' handshakes, so that
    // nodes are running during more of the faults.
    if seed % 19 > 3 {
        machine.witness_wait_us /= 20;
    }
    machine.clock = draw_clock(chance, plan, id);
    machine
}

/// The only node whose wall clock may be off by up to a year.
pub const WILD: NodeId = NodeId(1);

/// Generates a random clock for a node. Only the wall clock of [`WILD`] may be off by more than a
/// second. With three nodes, that clock may only be ahead: a new leader uses the lower median of
/// its quorum's wall clocks, so a clock that is behind could determine the cluster's initial log
/// time.
fn draw_clock(chance: &mut Chance, plan: &Plan, id: NodeId) -> Clock {
    let wild = plan.wild_wall_clock && id == WILD;
    Clock {
        offset_us: chance.below(100 * SECOND),
        speed_ppm: match plan.drift {
            true => chance.between(910_000, 1_090_000),
            false => TRUE_SPEED_PPM,
        },
        wall_offset_ms: match wild {
            true => draw_wild_offset_ms(chance, plan),
            false => chance.below(100) as i64,
        },
    }
}

pub fn draw_wild_offset_ms(chance: &mut Chance, plan: &Plan) -> i64 {
    let year_ms = 365 * 86_400_000;
    let wall_offset_ms = if plan.nodes == 3 { 0 } else { year_ms };
    let offset_ms = chance.below(year_ms + wall_offset_ms) as i64 - wall_offset_ms as i64;
    // A clock jump looks like an outage to a new leader, which ignores outages longer than seven
    // days. Scale down half of the offsets so that they fall below that limit.
    if offset_ms % 2 == 0 { offset_ms } else { offset_ms / 128 }
}
