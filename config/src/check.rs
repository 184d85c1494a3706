//! Validation rules that involve more than one setting.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use crate::behaviour::{Behaviour, Election, Reads};
use crate::node::{Listen, Members, NodeConfig, PeerSecurity, Role};
use crate::problem::{Problem, Span};
use crate::reader::Findings;
use crate::spanned::Spanned;

pub const VOTERS_MAX: usize = 9;

/// Rules of the form `(setting, factor, other, reason)`: `setting` must be at least `factor` times
/// `other`.
const LOWER_BOUNDS: [(&str, u64, &str, &str); 4] = [
    ("phase1_ms", 1, "heartbeat_ms", "a phase 1 attempt takes at least one round trip"),
    (
        "phase1_max_ms",
        1,
        "phase1_ms",
        "the phase 1 timeout starts at phase1_ms and grows to phase1_max_ms",
    ),
    (
        "stalled_ms",
        1,
        "silence_ms",
        "a leader must not step down before the other nodes assume that it has failed",
    ),
    (
        "snapshot_every_bytes",
        1,
        "segment_bytes",
        "after a snapshot, the journal can only delete entire segments",
    ),
];

/// Like [`LOWER_BOUNDS`], but these rules apply only if leases are enabled.
const LOWER_BOUNDS_WITH_LEASES: [(&str, u64, &str, &str); 3] = [
    ("phase1_ms", 2, "lease_ms", "a candidate may have to wait for a lease to expire"),
    (
        "silence_ms",
        1,
        "lease_ms",
        "an earlier election would have to wait for the old leader's lease to expire",
    ),
    (
        "lease_ms",
        2,
        "heartbeat_ms",
        "a lease must not expire before the next heartbeats can renew it",
    ),
];

/// Reports contradictory settings. Does nothing if `table` already has errors, because `behaviour`
/// then holds defaults in place of the invalid values.
pub(crate) fn behaviour(behaviour: &Behaviour, table: &Spanned, findings: &Findings) {
    if findings.has_errors_in(&table.range()) {
        return;
    }
    let Behaviour { heartbeat_ms, silence_ms, silence_jitter_ms, .. } = *behaviour;
    let report_error = |key: &str, message: String, hint: String| {
        findings.add(Problem::error(table.span_of(key), message).hint(hint));
    };
    let six_heartbeats_ms = 6 * heartbeat_ms;
    match behaviour.election {
        Election::Ballot if silence_ms < six_heartbeats_ms => report_error(
            "silence_ms",
            format!("silence_ms = {silence_ms} is less than six heartbeats of {heartbeat_ms} ms"),
            format!(
                "a few lost packets must not cause an election: use at least {six_heartbeats_ms}"
            ),
        ),
        Election::HighestId if silence_ms != 2 * heartbeat_ms => report_error(
            "silence_ms",
            format!(
                "silence_ms = {silence_ms}, but election = \"highest-id\" needs exactly two \
                 heartbeats of {heartbeat_ms} ms"
            ),
            format!("silence_ms = {}", 2 * heartbeat_ms),
        ),
        _ => {}
    }
    if silence_jitter_ms > 4 * silence_ms {
        report_error(
            "silence_jitter_ms",
            format!(
                "silence_jitter_ms = {silence_jitter_ms} is more than four times silence_ms = \
                 {silence_ms}"
            ),
            "such a large jitter only delays failover: a third of silence_ms is enough to prevent \
             simultaneous elections"
                .to_owned(),
        );
    }
    let settings = toml::Table::try_from(behaviour).expect("all keys are strings");
    let number = |key: &str| {
        let number = settings[key].as_integer().expect("the setting is a number");
        number.cast_unsigned()
    };
    let check = |key: &str, bound_name: &str, bound: u64, why: &str| {
        let value = number(key);
        // A value of 0 means that the node derives the setting at startup, so there is nothing to
        // check.
        if (1..bound).contains(&value) {
            let message = format!("{key} = {value} is below {bound_name} = {bound}");
            report_error(key, message, format!("{why}: use {bound} or more"));
        }
    };
    let uses_leases = behaviour.reads == Reads::Lease && behaviour.election == Election::Ballot;
    let with_leases = LOWER_BOUNDS_WITH_LEASES.iter().filter(|_| uses_leases);
    for (key, factor, other, why) in LOWER_BOUNDS.iter().chain(with_leases) {
        let bound_name = match factor {
            1 => (*other).to_owned(),
            _ => format!("twice {other}"),
        };
        check(key, &bound_name, factor * number(other), why);
    }
    check("command_bytes_max", "the lowest useful limit", 1 << 10, "ordinary commands must fit");
    let why = "the limit must accommodate a few clients that each send a maximum-size command";
    check("clients_bytes_max", "four times command_bytes_max", 4 * behaviour.command_bytes(), why);
    // Cap the command size at 1 MiB for this check, because the journal stores larger Redis
    // commands in 1 MiB pieces.
    let why = "a segment must have room for its checkpoint and a batch";
    check("segment_bytes", "two batches", 2 * behaviour.command_bytes().min(1 << 20), why);
    if uses_leases {
        // The leader does not use the full `lease_ms`: it subtracts `drift_percent` percent and one
        // millisecond. Heartbeats must renew the lease within the remaining time.
        let slowest_ms = (number("heartbeat_ms") + 1) * 100;
        let slowest_ms = slowest_ms.div_ceil(100 - number("drift_percent"));
        let why = "the leader subtracts drift_percent and 1 ms from its lease, and the rest must \
                   last until the next heartbeat";
        check("lease_ms", "the shortest useful lease", slowest_ms, why);
    }
}

pub(crate) fn node(config: &NodeConfig, root: &Spanned, findings: &Findings) {
    behaviour(&config.behaviour, root.get("behaviour").unwrap_or(root), findings);
    ports(&config.listen, root, findings);
    let peer = config.listen.peer;
    if config.security.peers == PeerSecurity::Plain && !peer.ip().is_loopback() {
        let message =
            format!("peers = \"plain\", but the peer address {peer} is not a loopback address");
        let problem = Problem::error(root.span_of("security.peers"), message)
            .conflict(root.span_of("listen.peer"), "")
            .hint(
                "any process that can reach that port could join the cluster: set peers = \"tls\"",
            );
        findings.add(problem);
    }
}

/// Reports listen addresses that conflict because they use the same IP address and port.
fn ports(listen: &Listen, root: &Spanned, findings: &Findings) {
    let listen = listen.named_addresses();
    for (position, (key, address)) in listen.iter().enumerate() {
        let is_same = |(_, other): &&(&str, SocketAddr)| {
            let any_ip = other.ip().is_unspecified() || address.ip().is_unspecified();
            other.port() == address.port() && (any_ip || other.ip() == address.ip())
        };
        let Some((other, _)) = listen[..position].iter().find(is_same) else { continue };
        let place = |key| root.span_of(&format!("listen.{key}"));
        let message = format!("listen.{key} and listen.{other} are both {address}");
        let problem = Problem::error(place(key), message).conflict(place(other), "");
        findings.add(problem.hint("use a different port for each"));
    }
}

pub(crate) fn members(members: &Members, root: &Spanned, findings: &Findings) {
    let mut seen: BTreeMap<(&str, String), (&str, &Span)> = BTreeMap::new();
    for table in root.get("member").map_or(&[][..], Spanned::items) {
        let name = table.get("name").and_then(Spanned::as_str).unwrap_or("a member");
        for key in ["id", "name", "public_key", "peer", "client"] {
            let Some(item) = table.get(key) else { continue };
            let kind = if matches!(key, "peer" | "client") { "endpoint" } else { key };
            let value = format!("{:?}", item.value);
            if let Some((other, first)) = seen.insert((kind, value), (name, &item.span)) {
                let message = format!("`{key}` of {name} has a value that is already used");
                let problem = Problem::error(&item.span, message);
                let problem = problem.conflict(first, format!("by {other}"));
                findings.add(problem.hint("each member needs a different value"));
            }
        }
    }
    let voters = members.members.iter().filter(|member| member.role == Role::Voter).count();
    if !(1..=VOTERS_MAX).contains(&voters) {
        let problem =
            Problem::error(root.span_of("member"), format!("the cluster has {voters} voters"));
        findings.add(problem.hint(format!("a cluster needs 1 to {VOTERS_MAX} voters")));
    }
}
