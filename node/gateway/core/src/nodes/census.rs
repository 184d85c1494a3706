//! Determines which nodes a command such as `CLIENT LIST` must go to, and whom it would miss.
//!
//! The command reaches every client if two conditions hold:
//!
//! - Every member either responds, or is known to have no direct clients.
//! - Every gateway has all its clients registered on members that respond.

use resp::gateway::{GatewayReport, Placement, Request, Roster};

use super::{LOST_TICKS, Node, NodeKey, Nodes, RETURN_TICKS};
use crate::sockets::{Socket, Sockets};

/// Time after a failure until a gateway has noticed it, and has begun to reroute its clients.
const SETTLE_TICKS: u64 = LOST_TICKS + 3;
/// How long after a failure an untrusted report counts. A gateway whose clients were all on the
/// failed node becomes trusted only when the first of them has authenticated elsewhere.
const UNTRUSTED_TICKS: u64 = 30;
/// How long an unresponsive node's last [`Occupancy`] counts. By then, its peers report it as
/// absent, unless it still serves and may have new clients.
const OCCUPANCY_TICKS: u64 = 150;

/// Whether a node had direct clients when the gateway last heard from it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Occupancy {
    #[default]
    Unknown,
    /// The node runs release 0.4. It does not say, and it keeps its clients after an absence.
    Unreported,
    Occupied,
    Empty,
    /// The node's host refused a connection.
    Exited,
}

/// What the gateway and one node have told each other about their clients.
#[derive(Debug, Default)]
pub(super) struct Exchange {
    roster: Option<Roster>,
    occupancy: Occupancy,
    occupancy_tick: u64,
    /// The last placement that was reported, and the heartbeat connection that carried it.
    reported: Option<(Socket, Placement)>,
}

impl Exchange {
    pub(super) fn note_roster(&mut self, roster: Option<Roster>, tick: u64) {
        self.occupancy = match &roster {
            Some(roster) if roster.has_direct_clients => Occupancy::Occupied,
            Some(_) => Occupancy::Empty,
            None => Occupancy::Unreported,
        };
        (self.roster, self.occupancy_tick) = (roster, tick);
    }

    /// Whether the node was connected to this member when it last replied.
    pub(super) fn has_peer(&self, id: u32) -> bool {
        self.roster.as_ref().is_some_and(|roster| roster.connected.contains(&id))
    }
}

/// What a command must reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The clients that are connected. Those of a silent gateway count as disconnected.
    Clients,
    /// Also the clients of a silent gateway or an absent node, which may come back.
    ClientsThatMayReturn,
    /// Every node process that is running.
    Processes,
}

/// A part of the cluster that a command does not reach.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Gap {
    /// A single word, for `INFO`.
    pub(crate) label: String,
    pub(crate) message: String,
    /// Whether waiting is unlikely to help.
    pub(crate) is_lasting: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Census {
    /// One address of each member to send the command to, except for the caller's node.
    pub(crate) others: Vec<NodeKey>,
    pub(crate) gaps: Vec<Gap>,
}

impl Nodes {
    /// `own` is the caller's node, and `reports` is its reply to the roll call.
    pub(crate) fn census(&self, scope: Scope, own: NodeKey, reports: &[GatewayReport]) -> Census {
        let mut census = Census::default();
        let mut reached = Vec::from_iter(self.id_of(own));
        let members = self.cluster.as_ref().map_or(&[][..], |cluster| &cluster.members);
        // The list of members may come from a follower that does not know about a new one yet.
        let serving = self.by_key.values().filter(|node| node.condition.serves());
        let serving = serving.filter_map(|node| Some((node.id?, &node.address)));
        let mut seen = reached.clone();
        for (id, address) in members.iter().map(|(id, address)| (*id, address)).chain(serving) {
            if seen.contains(&id) {
                continue;
            }
            seen.push(id);
            let addresses = self.by_key.iter().filter(|(_, node)| {
                node.id == Some(id) || (node.address == *address && !node.condition.is_responding())
            });
            let best = addresses.max_by_key(|(_, node)| {
                (node.condition.is_responding(), node.exchange.occupancy_tick)
            });
            let Some((key, node)) = best else {
                census.gaps.push(node_gap(id, address, "has not responded yet", false));
                continue;
            };
            if !node.condition.serves() && self.can_skip(id, node, scope) {
                continue;
            }
            if node.condition.is_responding() {
                census.others.push(*key);
                reached.push(id);
            } else {
                // The node may be skipped once its peers report that they have lost it.
                let may_skip = scope == Scope::Clients
                    || matches!(node.exchange.occupancy, Occupancy::Empty | Occupancy::Exited);
                let ticks_max = if may_skip { self.hold_ticks } else { RETURN_TICKS };
                let is_lasting = node.lost_ticks > ticks_max;
                let condition = node.condition.to_string();
                census.gaps.push(node_gap(id, &node.address, &condition, is_lasting));
            }
        }
        if scope != Scope::Processes {
            let is_stranded = |placement: &Placement| {
                placement.nodes.iter().any(|id| seen.contains(id) && !reached.contains(id))
            };
            let placement = self.placement.clone();
            let host = "this machine".to_owned();
            let own = GatewayReport { host, placement, is_trusted: true, is_silent: false };
            let gap = |report| self.gateway_gap(report, scope, is_stranded);
            census.gaps.extend(reports.iter().find_map(gap).or_else(|| gap(&own)));
        }
        census
    }

    /// Whether a member that does not serve is known to hold nothing that is in `scope`.
    fn can_skip(&self, id: u32, node: &Node, scope: Scope) -> bool {
        let serving = self.by_key.values().filter(|peer| peer.condition.serves());
        let rosters = Vec::from_iter(serving.filter_map(|peer| peer.exchange.roster.as_ref()));
        let is_connected = rosters.iter().any(|roster| roster.connected.contains(&id));
        let is_absent = !rosters.is_empty() && rosters.iter().all(|it| it.absent.contains(&id));
        let is_recent = self.tick < node.exchange.occupancy_tick + OCCUPANCY_TICKS;
        match node.exchange.occupancy {
            // If its peers still reach it, a firewall or a tunnel has refused the connection.
            Occupancy::Exited if is_recent => !is_connected,
            _ if scope == Scope::Processes => false,
            Occupancy::Unreported => false,
            Occupancy::Empty if is_recent && node.condition.is_responding() => true,
            // A client may have connected after the last heartbeat. A list need not wait for one so
            // new, but a kill must not report it as closed.
            Occupancy::Empty if is_recent && !is_connected && scope == Scope::Clients => true,
            // A virtual machine whose clocks stood still does not notice its absence.
            Occupancy::Occupied | Occupancy::Unknown if scope == Scope::ClientsThatMayReturn => {
                false
            }
            _ => is_absent,
        }
    }

    fn gateway_gap(
        &self,
        report: &GatewayReport,
        scope: Scope,
        is_stranded: impl Fn(&Placement) -> bool,
    ) -> Option<Gap> {
        let GatewayReport { host, placement, is_trusted, is_silent } = report;
        let (is_stranded, is_rerouting) = (is_stranded(placement), placement.displaced_count > 0);
        let (is_gap, what) = if *is_silent {
            let may_return = is_stranded || (is_rerouting && *is_trusted);
            (may_return && scope == Scope::ClientsThatMayReturn, "is not responding")
        } else {
            let counts = *is_trusted || self.has_failure_within(UNTRUSTED_TICKS);
            ((is_stranded || is_rerouting) && counts, "is still rerouting clients")
        };
        is_gap.then(|| Gap {
            label: "rerouting_clients".to_owned(),
            message: format!("a gateway on {host} {what}"),
            is_lasting: *is_silent,
        })
    }

    /// Describes a node that was sent a command and did not execute it, or did not say so.
    pub(crate) fn gap_at(&self, key: NodeKey, what: &str) -> Gap {
        let address = self.by_key.get(&key).map_or("an old address", |node| &node.address);
        node_gap(self.id_of(key).unwrap_or(0), address, what, false)
    }

    fn id_of(&self, key: NodeKey) -> Option<u32> {
        self.by_key.get(&key)?.id
    }

    pub(crate) fn responds(&self, key: NodeKey) -> bool {
        self.by_key.get(&key).is_some_and(|node| node.condition.is_responding())
    }

    /// Whether the node supports the requests that require a [`Roster`].
    pub(crate) fn has_roster(&self, key: NodeKey) -> bool {
        self.by_key.get(&key).is_some_and(|node| node.exchange.roster.is_some())
    }

    pub(crate) fn note_refusal(&mut self, socket: Socket) {
        if let Some(node) = self.by_key.values_mut().find(|node| node.socket == Some(socket)) {
            let (occupancy, occupancy_tick) = (Occupancy::Exited, self.tick);
            node.exchange = Exchange { occupancy, occupancy_tick, ..Exchange::default() };
        }
    }

    /// Records where this gateway's clients are, and reports any change to the nodes. There is one
    /// location per client, which is `None` if the client is displaced.
    pub(crate) fn report_placement(
        &mut self,
        has_clients: bool,
        locations: impl Iterator<Item = Option<NodeKey>>,
        sockets: &mut Sockets,
    ) {
        let (mut keys, mut displaced_count) = (Vec::new(), 0);
        for location in locations {
            match location {
                Some(key) if keys.contains(&key) => {}
                Some(key) => keys.push(key),
                None => displaced_count += 1,
            }
        }
        if has_clients {
            keys.extend(self.serving());
        }
        let mut nodes = Vec::from_iter(keys.into_iter().filter_map(|key| self.id_of(key)));
        nodes.sort_unstable();
        nodes.dedup();
        self.placement = Placement { nodes, displaced_count };
        for Node { socket, condition, exchange, .. } in self.by_key.values_mut() {
            let is_listening = condition.is_responding() && exchange.roster.is_some();
            let Some(socket) = socket.filter(|_| is_listening) else { continue };
            let report = Some((socket, self.placement.clone()));
            if exchange.reported != report {
                sockets.write(socket, |out| Request::Report(self.placement.clone()).put(out));
                exchange.reported = report;
            }
        }
    }

    /// Records a sign that gateways are rerouting their clients.
    pub(crate) fn note_reroutes(&mut self) {
        self.rerouted_at_tick = Some(self.tick);
    }

    /// Whether the last failure is long enough ago for the gateways' reports to show it. For
    /// gateways and nodes of release 0.4, which have no reports, this is the only indication that
    /// clients have been rerouted.
    pub(crate) fn is_settled(&self) -> bool {
        !self.has_failure_within(SETTLE_TICKS)
    }

    fn has_failure_within(&self, ticks: u64) -> bool {
        let has_just_failed =
            |node: &Node| node.id.is_some() && !node.condition.serves() && node.lost_ticks < ticks;
        self.rerouted_at_tick.is_some_and(|at_tick| self.tick < at_tick + ticks)
            || self.by_key.values().any(has_just_failed)
    }
}

fn node_gap(id: u32, address: &str, what: &str, is_lasting: bool) -> Gap {
    Gap {
        label: format!("node_{id}"),
        message: format!("node {id} at {address} {what}"),
        is_lasting,
    }
}
