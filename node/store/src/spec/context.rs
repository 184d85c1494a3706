//! Connection and server state for commands that do not use the store, such as `PING` or `INFO`.

use std::sync::Arc;
use std::time::Duration;

use config::Behaviour;

use crate::activity::{Activity, Caller};
use crate::resp::gateway::{BROADCAST_NAME, UpstreamKind};
use crate::resp::{Protocol, Reply};
use crate::state::{DatabaseStats, EventFlags, ScriptCounts, StoreStats, UserId, Users};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthenticatedUser {
    pub name: String,
    pub user_id: UserId,
}

impl AuthenticatedUser {
    /// The user for a connection that has not sent credentials, on a node with `clients = "open"`.
    pub fn default_user() -> AuthenticatedUser {
        AuthenticatedUser { name: "default".to_owned(), user_id: UserId::OPEN }
    }
}

#[derive(Clone, Debug, Default)]
pub struct ConnectionState {
    pub id: u64,
    pub address: String,
    pub local_address: String,
    pub protocol: Protocol,
    /// The selected database.
    pub db: u8,
    /// `None` until the client has authenticated.
    pub identity: Option<AuthenticatedUser>,
    pub name: String,
    pub library_name: String,
    pub library_version: String,
    pub no_evict: bool,
    pub no_touch: bool,
    /// The number of watched keys. The node sets it when it copies the state for a command.
    pub watched_count: usize,
    /// `None` unless the client is behind a gateway.
    pub upstream_kind: Option<UpstreamKind>,
    /// The address of the client behind a gateway, as reported by the gateway. The node cannot
    /// verify it, so log messages use `address` instead.
    pub application_address: Option<String>,
    /// Whether the client is blocked on a key, as in `BLPOP`.
    pub is_blocked: bool,
    /// Whether its blocked pop has been proposed together with a push that may still fail. Until
    /// then, other clients must see it as blocked.
    pub has_early_pop: bool,
    /// The number of subscriptions for each [`Topic`](crate::Topic).
    pub subscription_counts: [usize; 3],
    /// Set by `CLIENT TRACKING ON`.
    pub tracking: Option<Tracking>,
    /// Whether the client has sent `MONITOR`.
    pub is_monitor: bool,
    /// Whether the client has sent `CLIENT REPLY OFF`.
    pub wants_no_replies: bool,
    /// The number of upcoming requests whose replies are suppressed by `CLIENT REPLY SKIP`.
    pub skipped_replies: u8,
    pub opened_ms: u64,
    pub last_command_ms: u64,
    /// The full name of the client's most recent command, such as `client|list`.
    pub last_command: &'static str,
}

/// The options of `CLIENT TRACKING`.
#[derive(Clone, Debug)]
pub struct Tracking {
    pub mode: TrackingMode,
    /// The id of the connection that receives the invalidation messages instead of this one.
    pub redirect: Option<u64>,
    /// Whether the `redirect` connection missed an invalidation message because it had been closed.
    pub is_redirect_broken: bool,
    /// The `NOLOOP` option.
    pub skips_own_writes: bool,
    /// Whether `CLIENT CACHING` applies to the next command.
    pub has_caching_command: bool,
    /// The `BCAST` prefixes, shared between clones of the connection state.
    pub prefixes: Arc<[Vec<u8>]>,
}

/// Which keys a client receives invalidation messages for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrackingMode {
    /// All keys that the client reads.
    Default,
    /// The keys that the client reads right after `CLIENT CACHING YES`.
    OptIn,
    /// The keys that the client reads, except right after `CLIENT CACHING NO`.
    OptOut,
    /// All keys that start with one of the client's prefixes.
    Broadcast,
}

impl ConnectionState {
    /// Creates the state for a new connection. If `open` is true, the client starts out
    /// authenticated as the default user.
    pub fn new(id: u64, address: String, local_address: String, open: bool, now_ms: u64) -> Self {
        ConnectionState {
            id,
            address,
            local_address,
            identity: open.then(AuthenticatedUser::default_user),
            opened_ms: now_ms,
            last_command_ms: now_ms,
            last_command: "NULL",
            ..ConnectionState::default()
        }
    }

    /// Whether this client has not authenticated yet.
    ///
    /// An unauthenticated client gets only a small share of the node's memory, time and
    /// connections, because anyone who can reach the port can connect as one. With
    /// `clients = "open"`, no client is unauthenticated: anyone may then read and write all data,
    /// so limiting that share would protect nothing.
    pub fn is_unauthenticated(&self) -> bool {
        self.identity.is_none()
    }

    pub fn user_id(&self) -> UserId {
        self.identity.as_ref().map_or(UserId::NOBODY, |identity| identity.user_id)
    }

    pub fn user_name(&self) -> &str {
        self.identity.as_ref().map_or("default", |identity| &identity.name)
    }

    /// Whether the server pushes data to the client unsolicited.
    pub fn is_listener(&self) -> bool {
        self.is_subscriber() || self.is_monitor || self.tracking.is_some()
    }

    pub fn is_subscriber(&self) -> bool {
        self.subscription_counts != [0; 3]
    }

    /// Whether the client would be unable to distinguish the reply to an ordinary command from a
    /// Pub/Sub message.
    pub fn expects_only_messages(&self) -> bool {
        self.is_subscriber() && self.protocol == Protocol::Resp2
    }

    pub fn is_upstream(&self) -> bool {
        self.upstream_kind.is_some()
    }

    /// Whether a gateway uses this connection to repeat a command that another node counts.
    pub fn is_broadcast(&self) -> bool {
        self.upstream_kind == Some(UpstreamKind::Shared) && self.name == BROADCAST_NAME
    }

    pub fn become_upstream(&mut self, kind: UpstreamKind) {
        self.upstream_kind = Some(kind);
        self.application_address = kind.client_address(&self.address);
    }

    /// Returns the `addr` field of `CLIENT LIST`.
    pub(crate) fn reported_address(&self) -> &str {
        self.application_address.as_ref().unwrap_or(&self.address)
    }

    /// Returns the `laddr` field of `CLIENT LIST`. For a client behind a gateway, this is the
    /// gateway's end of the upstream connection.
    pub(crate) fn reported_local_address(&self) -> &str {
        if self.application_address.is_some() { &self.address } else { &self.local_address }
    }

    pub fn caller(&self) -> Caller<'_> {
        match self.upstream_kind {
            Some(UpstreamKind::Shared) => {
                Caller::SharedUpstream { address: &self.address, user: self.user_name() }
            }
            _ => Caller::Client { address: self.reported_address(), name: &self.name },
        }
    }

    /// Returns whether the client wants a reply to the next request. Call this exactly once per
    /// request.
    pub fn wants_next_reply(&mut self) -> bool {
        let is_skipped = self.skipped_replies > 0;
        self.skipped_replies = self.skipped_replies.saturating_sub(1);
        !is_skipped && !self.wants_no_replies
    }

    /// Returns whether the client may cache the reply to the next request. Call this exactly once
    /// per request. `CLIENT CACHING` applies to an entire transaction, and other `CLIENT`
    /// subcommands do not reset it.
    pub fn may_cache_next_reply(&mut self, is_in_transaction: bool) -> bool {
        let Some(tracking) = &mut self.tracking else { return false };
        let may_cache = match tracking.mode {
            TrackingMode::Default | TrackingMode::Broadcast => true,
            TrackingMode::OptIn => tracking.has_caching_command,
            TrackingMode::OptOut => !tracking.has_caching_command,
        };
        tracking.has_caching_command &=
            is_in_transaction || self.last_command.starts_with("client|");
        may_cache
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberView {
    pub id: u32,
    pub host: String,
    /// The client port.
    pub port: u16,
    pub peer_port: u16,
    /// Whether this node is currently receiving messages from the member. In the node's entry for
    /// itself, this says whether the node is able to serve clients.
    pub reachable: bool,
}

/// This node's view of the cluster.
#[derive(Clone, Debug, Default)]
pub struct ClusterView {
    /// The cluster id, in hexadecimal.
    pub uuid: String,
    pub name: String,
    pub own_id: u32,
    /// The leader (or last known leader) comes first, followed by the others sorted by id.
    /// Exception: this node comes last if it is unable to serve clients.
    pub members: Vec<MemberView>,
    /// `None` if there is currently no leader.
    pub leader: Option<u32>,
    /// Round of the highest ballot. It increases with every election.
    pub round: u64,
    /// The number of slots chosen so far, reported as the replication offset.
    pub chosen_slots: u64,
}

impl ClusterView {
    pub fn member(&self, id: u32) -> Option<&MemberView> {
        self.members.iter().find(|member| member.id == id)
    }

    /// This node's client port.
    pub(crate) fn own_port(&self) -> u16 {
        self.member(self.own_id).map_or(0, |own| own.port)
    }
}

/// The values that `INFO` and `CONFIG` report.
#[derive(Debug, Default)]
pub struct ServerStats {
    pub settings: Behaviour,
    pub store: StoreStats,
    pub databases: Vec<DatabaseStats>,
    pub scripts: ScriptCounts,
    pub event_flags: EventFlags,
    pub process_id: u32,
    /// The process's memory usage and CPU time.
    pub resident_bytes: u64,
    pub resident_peak_bytes: u64,
    pub user_seconds: f64,
    pub system_seconds: f64,
    /// The operating system and CPU architecture.
    pub system: String,
    pub connection_count: usize,
    pub blocked_count: usize,
    pub subscriber_count: usize,
    /// The number of clients with watched keys.
    pub watching_count: usize,
    /// For each topic, the number of channels or patterns that this node's clients are subscribed
    /// to.
    pub subscribed_names: [usize; 3],
    pub tracking: TrackingStats,
    pub clients_bytes: usize,
    /// The number of connections that were closed because total client memory exceeded its limit.
    pub clients_evicted: u64,
    pub uptime: Duration,
}

/// Counts of the clients with `CLIENT TRACKING` enabled, and of the keys and prefixes that they
/// track.
#[derive(Clone, Copy, Debug, Default)]
pub struct TrackingStats {
    pub clients: usize,
    pub keys: usize,
    /// Like `keys`, but each key is counted once per client that tracks it.
    pub items: usize,
    pub prefixes: usize,
}

/// The node and cluster information that commands need for their replies.
pub trait ServerView {
    fn cluster(&self) -> ClusterView;
    /// The users, as of the last log entry that this node applied.
    fn users(&self) -> Arc<Users>;
    /// Whether clients have full permissions without authenticating.
    fn is_open(&self) -> bool;
    /// All client connections, sorted by id.
    fn connections(&self) -> Vec<ConnectionState>;
    /// The time since the Unix epoch. Used only in replies to clients.
    fn wall_clock(&self) -> Duration;
    fn stats(&self) -> ServerStats;
    /// The number of followers known to have accepted this connection's last write.
    fn followers_with_last_write(&self) -> usize;
}

pub struct CommandContext<'a> {
    pub connection: &'a mut ConnectionState,
    pub server: &'a dyn ServerView,
    pub activity: &'a mut Activity,
    /// The ids of the connections that the caller must close after the command.
    pub killed: Vec<u64>,
    /// The id of a blocked connection that the caller must unblock, and the reply to send to it.
    pub unblocked: Option<(u64, Reply)>,
    pub has_failed_auth: bool,
}

impl<'a> CommandContext<'a> {
    pub fn new(
        connection: &'a mut ConnectionState,
        server: &'a dyn ServerView,
        activity: &'a mut Activity,
    ) -> CommandContext<'a> {
        CommandContext {
            connection,
            server,
            activity,
            killed: Vec::new(),
            unblocked: None,
            has_failed_auth: false,
        }
    }
}
