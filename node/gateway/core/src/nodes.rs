//! Monitors the nodes with heartbeats, tracks membership changes, and chooses the node for each
//! upstream connection.
//!
//! Wrongly suspecting a healthy node is safe: its clients are just rerouted. Time is measured in
//! ticks, so that a pause of the gateway is not mistaken for an unresponsive node.

mod census;
mod majority;
mod probe;

use std::collections::BTreeMap;

use resp::Command;
use resp::gateway::{
    Capabilities, FURTHER_BYTES_MAX, Frame, Introduction, InvalidFrame, Placement, Request, Status,
    UpstreamKind, VERSION, put_heartbeat,
};
use rustc_hash::FxHashSet;

use self::census::Exchange;
pub(crate) use self::census::{Census, Gap, Scope};
use self::probe::Probe;
use crate::events::{Condition, Event};
use crate::losses::Losses;
use crate::sockets::{Role, Socket, Sockets};

/// Interval between calls to [`Gateway::tick`](crate::Gateway::tick), which is also the heartbeat
/// interval.
pub const TICK_US: u64 = 100_000;
/// A gateway is *idle* after this long without a client.
const IDLE_TICKS: u64 = 100;
/// The heartbeat interval of an idle gateway while the cluster is healthy. Each heartbeat wakes a
/// node, which adds up with many gateways.
const IDLE_HEARTBEAT_TICKS: u64 = 10;
const SILENT_TICKS: u64 = 4;
/// Clients are rerouted away from a node once it has not been serving for this many ticks while
/// another node has. The delay is needed because followers start serving slightly later than a new
/// leader.
const LOST_TICKS: u64 = 3;
/// Like [`LOST_TICKS`], for a client whose application is waiting for a reply. The delay is shorter
/// because some libraries time out and retry a write after one second. It also lets these clients
/// reconnect ahead of the many idle ones.
const URGENT_LOST_TICKS: u64 = 1;
/// How long a client waits for a failed node to come back, if no other node has its missed replies
/// or Pub/Sub messages.
const RETURN_TICKS: u64 = 20;
/// A heartbeat connection is replaced after this long without a reply. A new connection recovers
/// sooner, because TCP doubles its timeout after each retransmission.
const REPLACE_TICKS: u64 = 30;
/// Delay before retrying a failed connection attempt.
const RETRY_TICKS: u64 = 3;
/// Maximum length of `command|subcommand`. A command with a longer name is assumed to be unsafe to
/// retry.
const NAME_BYTES_MAX: usize = 48;

/// Identifies an address in [`Nodes`]. Unlike the node id, the key is available before the node has
/// replied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NodeKey(u64);

#[derive(Debug)]
struct Node {
    address: String,
    /// Whether the user configured this address. A seed is kept even if it belongs to no member.
    is_seed: bool,
    /// Whether an operator added this seed while the gateway was running.
    is_new_seed: bool,
    /// The id of the member that last replied at this address.
    id: Option<u32>,
    capabilities: Capabilities,
    condition: Condition,
    socket: Option<Socket>,
    /// Whether `socket` has had no reply yet. The first one counts as a successful probe.
    is_socket_new: bool,
    reconnect_at_tick: u64,
    /// When the outstanding heartbeat was sent.
    heartbeat_sent_at_tick: Option<u64>,
    /// Number of ticks during which this node was not serving while another node was. See
    /// [`LOST_TICKS`].
    lost_ticks: u64,
    losses: Losses,
    exchange: Exchange,
    probe: Probe,
}

#[derive(Debug)]
pub(crate) struct Nodes {
    by_key: BTreeMap<NodeKey, Node>,
    last_key: u64,
    /// The latest status from a serving node. The first such status determines which cluster this
    /// gateway serves.
    cluster: Option<Status>,
    repeatable: FxHashSet<Vec<u8>>,
    shareable: FxHashSet<Vec<u8>>,
    pops: FxHashSet<Vec<u8>>,
    leader: Option<NodeKey>,
    tick: u64,
    served_at_tick: u64,
    ticks_without_majority: u64,
    hold_ticks: u64,
    /// See [`Nodes::note_reroutes`].
    rerouted_at_tick: Option<u64>,
    /// Where this gateway's clients were at the last tick.
    placement: Placement,
    had_client_at_tick: u64,
    introduction: Option<Introduction>,
    /// See [`Gateway::set_obstacle`](crate::Gateway::set_obstacle).
    obstacle: Option<u8>,
}

impl Nodes {
    pub(crate) fn new(seeds: Vec<String>, hold_us: u64) -> Nodes {
        let mut nodes = Nodes {
            by_key: BTreeMap::new(),
            last_key: 0,
            cluster: None,
            repeatable: FxHashSet::default(),
            shareable: FxHashSet::default(),
            pops: FxHashSet::default(),
            leader: None,
            tick: 0,
            served_at_tick: 0,
            ticks_without_majority: 0,
            hold_ticks: hold_us.div_ceil(TICK_US),
            rerouted_at_tick: None,
            placement: Placement::default(),
            had_client_at_tick: 0,
            introduction: None,
            obstacle: None,
        };
        for address in seeds {
            nodes.add(address, true);
        }
        nodes
    }

    pub(crate) fn set_seeds(&mut self, seeds: Vec<String>) {
        for node in self.by_key.values_mut() {
            node.is_seed = seeds.contains(&node.address);
        }
        for address in seeds {
            if self.by_key.values().all(|node| node.address != address) {
                self.add(address, true);
            }
        }
    }

    fn add(&mut self, address: String, is_seed: bool) {
        let node = Node {
            address,
            is_seed,
            is_new_seed: is_seed && self.tick > 0,
            id: None,
            capabilities: Capabilities::default(),
            condition: Condition::Unknown,
            socket: None,
            is_socket_new: false,
            reconnect_at_tick: 0,
            heartbeat_sent_at_tick: None,
            lost_ticks: 0,
            losses: Losses::default(),
            exchange: Exchange::default(),
            probe: Probe::default(),
        };
        self.last_key += 1;
        self.by_key.insert(NodeKey(self.last_key), node);
    }

    pub(crate) fn tick(&mut self, sockets: &mut Sockets) {
        self.tick += 1;
        self.update_members(sockets);
        let may_skip = self.is_idle()
            && self.leader.is_some()
            && !self.tick.is_multiple_of(IDLE_HEARTBEAT_TICKS);
        for node in self.by_key.values_mut() {
            if !(may_skip && node.is_known_to_serve()) {
                node.heartbeat(self.tick, self.obstacle, sockets);
            }
            node.losses.forget_old(self.tick);
        }
        self.evaluate_paths(sockets);
        self.watch_majority();
        self.run_probes(sockets);
        if self.any_serves() {
            self.served_at_tick = self.tick;
            for node in self.by_key.values_mut() {
                node.lost_ticks = if node.condition.serves() { 0 } else { node.lost_ticks + 1 };
            }
        }
        self.forget_previous_leader();
    }

    fn is_idle(&self) -> bool {
        self.tick > self.had_client_at_tick + IDLE_TICKS
    }

    pub(crate) fn note_client(&mut self) {
        self.had_client_at_tick = self.tick;
    }

    /// Call this when a client sends something. An idle gateway then checks the nodes immediately, so
    /// that the client does not wait for the next heartbeat to reveal a failure. A health check that
    /// only connects does not count.
    pub(crate) fn wake(&mut self, sockets: &mut Sockets) {
        if self.is_idle() {
            for node in self.by_key.values_mut().filter(|node| node.is_known_to_serve()) {
                node.heartbeat(self.tick, self.obstacle, sockets);
            }
        }
        self.note_client();
    }

    pub(crate) fn introduce_as(&mut self, introduction: Introduction) {
        self.introduction = Some(introduction);
    }

    fn evaluate_paths(&mut self, sockets: &mut Sockets) {
        let responding = self.by_key.values().filter(|node| node.condition.is_responding());
        let counts = Vec::from_iter(responding.map(|node| node.losses.count()));
        // With only one responding node, there is no other network path to compare against.
        let Some(best_count) = counts.iter().min().filter(|_| counts.len() > 1) else { return };
        for Node { address, losses, .. } in self.by_key.values_mut() {
            if losses.evaluate(*best_count, self.tick) {
                let is_lossy = losses.is_lossy();
                sockets.report(Event::PathChanged { address: address.clone(), is_lossy });
            }
        }
    }

    pub(crate) fn note_loss(&mut self, socket: Socket) {
        if let Some(node) = self.by_key.values_mut().find(|node| node.socket == Some(socket)) {
            node.losses.note(self.tick);
        }
    }

    fn update_members(&mut self, sockets: &mut Sockets) {
        let Some(Status { members, .. }) = &self.cluster else { return };
        self.by_key.retain(|_, node| {
            // Keep a serving node even if it is missing from `members`, because the list may come
            // from a follower that does not know about a new member yet.
            let is_kept = node.is_seed
                || node.condition.serves()
                || members.iter().any(|(_, address)| *address == node.address);
            if let Some(socket) = node.socket.filter(|_| !is_kept) {
                sockets.close(socket);
            }
            if !is_kept {
                node.probe.close(0, sockets);
            }
            is_kept
        });
        // Do not add a second address for a member that already responds at a known one. The
        // address in `members` may be unreachable from this machine.
        let is_known = |(id, address): &(u32, String)| {
            self.by_key.values().any(|node| {
                node.address == *address || (node.id == Some(*id) && node.condition.is_responding())
            })
        };
        for (_, address) in Vec::from_iter(members.iter().filter(|it| !is_known(it)).cloned()) {
            self.add(address, false);
        }
    }

    pub(crate) fn on_frame(&mut self, socket: Socket, frame: Frame<'_>, sockets: &mut Sockets) {
        let why = match frame {
            Frame::Status(status) => return self.on_status(socket, *status, sockets),
            Frame::Rejection(line) => line[1..].trim_ascii().escape_ascii().to_string(),
            _ => InvalidFrame.to_string(),
        };
        self.disconnect(socket, Condition::Rejects(why), sockets);
    }

    fn on_status(&mut self, socket: Socket, mut status: Status, sockets: &mut Sockets) {
        if self.cluster.as_ref().is_some_and(|ours| ours.cluster_uuid != status.cluster_uuid) {
            let condition = Condition::OtherCluster { name: status.cluster_name };
            return self.disconnect(socket, condition, sockets);
        }
        let found = self.by_key.iter_mut().find(|(_, node)| node.socket == Some(socket));
        let Some((key, node)) = found else { return self.end_probe(socket, Ok(()), sockets) };
        node.heartbeat_sent_at_tick = None;
        if std::mem::take(&mut node.is_socket_new) {
            node.probe.succeed(self.tick, sockets);
        }
        node.id = Some(status.node);
        node.capabilities = status.capabilities;
        // Only the first reply on a connection has the command names.
        if let Some(introduction) = self.introduction
            && status.roster.is_some()
            && !status.repeatable.is_empty()
        {
            sockets.write(socket, |out| Request::Introduce(introduction).put(out));
        }
        node.exchange.note_roster(status.roster.take(), self.tick);
        if !status.repeatable.is_empty() {
            self.repeatable = status.repeatable.drain(..).map(String::into_bytes).collect();
        }
        if !status.pops.is_empty() {
            self.pops = status.pops.drain(..).map(String::into_bytes).collect();
        }
        if !status.shareable.is_empty() {
            self.shareable = status.shareable.drain(..).map(String::into_bytes).collect();
        }
        let condition = match (status.serves, status.leads) {
            (true, true) => Condition::Leads,
            (true, false) => Condition::Follows,
            (false, _) => Condition::CannotServe,
        };
        // If several nodes claim to lead, prefer the one that started claiming it most recently. A
        // frozen previous leader may still have the condition `Leads`.
        if condition == Condition::Leads && (node.condition != condition || self.leader.is_none()) {
            self.leader = Some(*key);
        }
        // The clients of this node may have lost their connections while it was not serving.
        if condition.serves()
            && matches!(node.condition, Condition::CannotServe | Condition::Silent)
        {
            self.rerouted_at_tick = Some(self.tick);
        }
        node.set_condition(condition, sockets);
        if status.serves {
            node.lost_ticks = 0;
            self.served_at_tick = self.tick;
            self.cluster = Some(status);
        }
        self.forget_previous_leader();
    }

    /// Once a new leader is known, immediately marks the previous leader as unresponsive if its
    /// heartbeat reply is overdue. The election shows that the cluster has lost contact with that
    /// node too. Returns true if a node was marked.
    pub(crate) fn suspect_deposed_leader(&mut self, sockets: &mut Sockets) -> bool {
        let Some(leader) = self.leader else { return false };
        let mut found_any = false;
        for (key, node) in &mut self.by_key {
            let is_heartbeat_overdue =
                node.heartbeat_sent_at_tick.is_some_and(|sent_at| sent_at < self.tick);
            if *key != leader && node.condition == Condition::Leads && is_heartbeat_overdue {
                node.set_condition(Condition::Silent, sockets);
                node.lost_ticks = URGENT_LOST_TICKS;
                found_any = true;
            }
        }
        found_any
    }

    pub(crate) fn disconnect(&mut self, socket: Socket, why: Condition, sockets: &mut Sockets) {
        sockets.close(socket);
        self.end_probe(socket, Err(&why), sockets);
        if let Some(node) = self.by_key.values_mut().find(|node| node.socket == Some(socket)) {
            node.socket = None;
            node.reconnect_at_tick =
                self.tick + if node.condition.is_responding() { 0 } else { RETRY_TICKS };
            node.set_condition(why, sockets);
        }
        self.forget_previous_leader();
    }

    fn forget_previous_leader(&mut self) {
        let leads = |key: &NodeKey| {
            self.by_key.get(key).is_some_and(|node| node.condition == Condition::Leads)
        };
        self.leader = self.leader.filter(leads);
    }

    /// Forgets the cluster if it is down and its addresses now belong to another cluster with the
    /// same name. Returns whether the cluster was replaced.
    pub(crate) fn forget_replaced_cluster(&mut self) -> bool {
        let Some(ours) = self.cluster.as_ref().filter(|_| self.is_down()) else { return false };
        let successor = Condition::OtherCluster { name: ours.cluster_name.clone() };
        let mut responding = self.by_key.values().filter(|node| {
            node.condition.is_responding()
                || matches!(node.condition, Condition::OtherCluster { .. })
        });
        // Require that at least one responding address used to belong to our cluster, or is a seed
        // added at runtime. Otherwise the user may simply have passed a wrong address at startup.
        let is_replaced = responding.clone().any(|node| node.id.is_some() || node.is_new_seed)
            && responding.all(|node| node.condition == successor);
        if is_replaced {
            self.cluster = None;
        }
        is_replaced
    }

    /// Opens an upstream connection to the serving node with the lowest [`Nodes::rank`].
    pub(crate) fn open_upstream(
        &self,
        role: Role,
        avoids: impl Fn(NodeKey) -> bool,
        sockets: &mut Sockets,
    ) -> Option<(NodeKey, Socket)> {
        self.cluster.as_ref()?;
        let key = self.serving().filter(|key| !avoids(*key)).min_by_key(|key| self.rank(*key))?;
        Some((key, self.connect(key, role, sockets)))
    }

    /// Opens a connection to a serving node.
    pub(crate) fn connect(&self, key: NodeKey, role: Role, sockets: &mut Sockets) -> Socket {
        let cluster = self.cluster.as_ref().expect("a serving node has reported its cluster");
        let socket = sockets.connect(role, &self.by_key[&key].address);
        let kind = match role {
            Role::Upstream { client } => UpstreamKind::Own(sockets.address(client)),
            _ => UpstreamKind::Shared,
        };
        let request = Request::Upstream {
            version: VERSION,
            cluster_uuid: cluster.cluster_uuid.clone(),
            kind,
        };
        sockets.write(socket, |out| request.put(out));
        socket
    }

    pub(crate) fn connect_for_rounds(&self, key: NodeKey, sockets: &mut Sockets) -> Socket {
        let cluster = self.cluster.as_ref().expect("a serving node has reported its cluster");
        let socket = sockets.connect(Role::Rounds, &self.by_key[&key].address);
        let request = Request::Rounds { cluster_uuid: cluster.cluster_uuid.clone() };
        sockets.write(socket, |out| request.put(out));
        socket
    }

    /// Returns the voters that can take part in read rounds, or none if the gateway is idle.
    pub(crate) fn followers_for_rounds(&self) -> Vec<NodeKey> {
        let Some(cluster) = self.cluster.as_ref().filter(|_| !self.is_idle()) else {
            return Vec::new();
        };
        let followers = self.by_key.iter().filter(|(_, node)| {
            node.condition == Condition::Follows
                && node.capabilities >= Capabilities::ROUNDS
                && node.id.is_some_and(|id| !cluster.learners.contains(&id))
        });
        followers.map(|(key, _)| *key).collect()
    }

    pub(crate) fn voter_count(&self) -> usize {
        self.cluster.as_ref().map_or(0, |it| it.members.len().saturating_sub(it.learners.len()))
    }

    pub(crate) fn leader(&self) -> Option<NodeKey> {
        self.leader
    }

    fn serving(&self) -> impl Iterator<Item = NodeKey> {
        self.by_key.iter().filter(|(_, node)| node.condition.serves()).map(|(key, _)| *key)
    }

    /// Sort key for nodes: those that accept no new connections come last, after those whose network
    /// path is losing packets. Otherwise the leader comes first.
    fn rank(&self, key: NodeKey) -> (bool, bool, bool) {
        (self.fails_probes(key), self.is_lossy(key), Some(key) != self.leader)
    }

    /// Returns the node to which clients are rerouted between commands: the leader, unless its
    /// network path is losing packets. Returns `None` if there is no leader, or if the node accepts no
    /// new connections. Clients then stay on their current nodes.
    pub(crate) fn preferred(&self) -> Option<NodeKey> {
        let best = match self.leader? {
            leader if self.is_lossy(leader) => self.serving().min_by_key(|key| self.rank(*key)),
            leader => Some(leader),
        };
        best.filter(|key| !self.fails_probes(*key))
    }

    pub(crate) fn is_lossy(&self, key: NodeKey) -> bool {
        self.by_key.get(&key).is_some_and(|node| node.losses.is_lossy())
    }

    pub(crate) fn serving_addresses(&self) -> Vec<String> {
        let mut keys = Vec::from_iter(self.serving().filter(|key| !self.fails_probes(*key)));
        keys.sort_by_key(|key| self.rank(*key));
        keys.iter().map(|key| self.by_key[key].address.clone()).collect()
    }

    pub(crate) fn lossy_addresses(&self) -> impl Iterator<Item = &str> {
        self.by_key.values().filter(|node| node.losses.is_lossy()).map(|node| &node.address[..])
    }

    pub(crate) fn any_serves(&self) -> bool {
        self.by_key.values().any(|node| node.condition.serves())
    }

    /// Whether any node not in `keys` is serving, or failed less than [`RETURN_TICKS`] ago.
    pub(crate) fn any_may_return_except(&self, keys: &[NodeKey]) -> bool {
        self.by_key.iter().any(|(key, node)| node.lost_ticks < RETURN_TICKS && !keys.contains(key))
    }

    pub(crate) fn any_responds_except(&self, keys: &[NodeKey]) -> bool {
        self.by_key.iter().any(|(key, node)| node.condition.is_responding() && !keys.contains(key))
    }

    /// Whether the cluster has had no serving node for more than `hold_ticks`, the timeout for
    /// waiting clients.
    pub(crate) fn is_down(&self) -> bool {
        self.is_overdue(self.served_at_tick)
    }

    pub(crate) fn current_tick(&self) -> u64 {
        self.tick
    }

    pub(crate) fn is_overdue(&self, since_tick: u64) -> bool {
        self.tick > since_tick + self.hold_ticks
    }

    pub(crate) fn serves(&self, key: NodeKey) -> bool {
        self.by_key.get(&key).is_some_and(|node| node.condition.serves())
    }

    /// Whether the node advertised these capabilities in its last heartbeat reply.
    pub(crate) fn has_capabilities(&self, key: NodeKey, capabilities: Capabilities) -> bool {
        self.by_key.get(&key).is_some_and(|node| node.capabilities >= capabilities)
    }

    pub(crate) fn is_silent(&self, key: NodeKey) -> bool {
        self.by_key.get(&key).is_some_and(|node| node.condition == Condition::Silent)
    }

    /// Whether a client must be rerouted away from this node. The timeout quadruples each time the
    /// client has been rerouted for this reason (`suspicion_count`), because the client's slow
    /// command may be what makes each node unresponsive.
    pub(crate) fn is_lost(&self, key: NodeKey, suspicion_count: u32, is_urgent: bool) -> bool {
        let ticks = match suspicion_count {
            0 if is_urgent => URGENT_LOST_TICKS,
            _ => LOST_TICKS.saturating_mul(4_u64.saturating_pow(suspicion_count)),
        };
        self.is_down() || self.by_key.get(&key).is_none_or(|node| node.lost_ticks >= ticks)
    }

    pub(crate) fn cluster(&self) -> Option<&Status> {
        self.cluster.as_ref()
    }

    /// Returns the size limit for a chunk's pipelined commands (all but the first). They are packed
    /// into a single argument, so their total must stay below the nodes' maximum command length.
    pub(crate) fn further_bytes_max(&self) -> usize {
        let half_command_bytes = self.cluster.as_ref().map_or(0, |it| it.command_bytes_max / 2);
        FURTHER_BYTES_MAX.min(half_command_bytes as usize)
    }

    pub(crate) fn conditions(&self) -> impl Iterator<Item = (&str, &Condition)> {
        self.by_key.values().map(|node| (&node.address[..], &node.condition))
    }

    /// Whether the command never writes or blocks, and is therefore safe to retry without
    /// deduplication. See [`Status::repeatable`].
    pub(crate) fn is_repeatable(&self, command: Command<'_>) -> bool {
        is_listed_in(command, &self.repeatable)
    }

    /// Whether the command is a blocking pop that may be batched. See [`Status::pops`].
    pub(crate) fn is_pop(&self, command: Command<'_>) -> bool {
        is_listed_in(command, &self.pops)
    }

    /// Whether the command may be sent on a shared upstream connection. See [`Status::shareable`].
    pub(crate) fn is_shareable(&self, command: Command<'_>) -> bool {
        is_listed_in(command, &self.shareable)
    }

    pub(crate) fn is_shareable_read(&self, command: Command<'_>) -> bool {
        self.is_shareable(command) && self.is_repeatable(command)
    }
}

/// Whether `names` contains the command's name or its `command|subcommand`.
fn is_listed_in(command: Command<'_>, names: &FxHashSet<Vec<u8>>) -> bool {
    let mut name = [b'|'; NAME_BYTES_MAX];
    let mut start = 0;
    for word in command.words().take(2) {
        let end = start + word.len();
        let Some(part) = name.get_mut(start..end) else { return false };
        part.copy_from_slice(word);
        part.make_ascii_lowercase();
        if names.contains(&name[..end]) {
            return true;
        }
        start = end + 1;
    }
    false
}

impl Node {
    /// Whether the node has replied to the last heartbeat, and said that it serves.
    fn is_known_to_serve(&self) -> bool {
        self.condition.serves() && self.socket.is_some() && self.heartbeat_sent_at_tick.is_none()
    }

    /// Sends the next heartbeat, or marks the node as unresponsive if the previous one is overdue.
    fn heartbeat(&mut self, tick: u64, obstacle: Option<u8>, sockets: &mut Sockets) {
        if let (Some(socket), Some(heartbeat_sent_at_tick)) =
            (self.socket, self.heartbeat_sent_at_tick)
        {
            if tick >= heartbeat_sent_at_tick + SILENT_TICKS {
                self.set_condition(Condition::Silent, sockets);
            }
            if tick < heartbeat_sent_at_tick + REPLACE_TICKS {
                return;
            }
            sockets.close(socket);
            self.socket = None;
        }
        if tick < self.reconnect_at_tick {
            return;
        }
        let socket = self.socket.unwrap_or_else(|| sockets.connect(Role::Heartbeat, &self.address));
        self.is_socket_new = self.socket.is_none();
        sockets.write(socket, |out| put_heartbeat(out, self.is_socket_new, obstacle));
        self.socket = Some(socket);
        self.heartbeat_sent_at_tick = Some(tick);
    }

    fn set_condition(&mut self, condition: Condition, sockets: &mut Sockets) {
        if self.condition != condition {
            self.condition = condition.clone();
            sockets.report(Event::NodeChanged { address: self.address.clone(), condition });
        }
    }
}
