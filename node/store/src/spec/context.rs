//! The data for commands that do not use the store, such as `PING` or `INFO`.

use std::sync::Arc;
use std::time::Duration;

use config::Behaviour;

use crate::activity::{Activity, Caller};
use crate::resp::gateway::LinkKind;
use crate::resp::{Protocol, Reply};
use crate::state::{DatabaseStats, EventFlags, LoginId, ScriptCounts, StoreStats, Users};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthenticatedUser {
    pub name: String,
    pub login: LoginId,
}

impl AuthenticatedUser {
    /// The user of a connection without a login, at a node with `clients = "open"`.
    pub fn default_user() -> AuthenticatedUser {
        AuthenticatedUser { name: "default".to_owned(), login: LoginId::OPEN }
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
    /// `None` until the client has logged in.
    pub identity: Option<AuthenticatedUser>,
    pub name: String,
    pub library_name: String,
    pub library_version: String,
    pub no_evict: bool,
    pub no_touch: bool,
    /// The number of watched keys. The node sets it when it copies the state for a command.
    pub watched_count: usize,
    /// `None` unless the client is behind a gateway.
    pub link_kind: Option<LinkKind>,
    /// The address of the client behind a link. Only its gateway vouches for it, so the log uses `address`.
    pub program_address: Option<String>,
    /// Whether the client waits for a key, as in `BLPOP`.
    pub is_blocked: bool,
    /// The number of subscriptions for each [`Topic`](crate::Topic).
    pub subscription_counts: [usize; 3],
    /// Set by `CLIENT TRACKING ON`.
    pub tracking: Option<Tracking>,
    /// Whether the client has sent `MONITOR`.
    pub is_monitor: bool,
    /// Whether the client has sent `CLIENT REPLY OFF`.
    pub wants_no_replies: bool,
    /// The number of next requests that get no reply, because of `CLIENT REPLY SKIP`.
    pub skipped_replies: u8,
    pub opened_ms: u64,
    pub last_command_ms: u64,
    /// Full name of the last command that the client has sent, such as `client|list`.
    pub last_command: &'static str,
}

/// The options of `CLIENT TRACKING`.
#[derive(Clone, Debug)]
pub struct Tracking {
    pub mode: TrackingMode,
    /// The id of the connection that gets the invalidations instead of this one.
    pub redirect: Option<u64>,
    /// Whether that connection has missed an invalidation, because it was closed.
    pub is_redirect_broken: bool,
    /// The option `NOLOOP`.
    pub skips_own_writes: bool,
    /// Whether `CLIENT CACHING` applies to the next command.
    pub has_caching_command: bool,
    /// The prefixes of `BCAST`. Copies of the connection share them.
    pub prefixes: Arc<[Vec<u8>]>,
}

/// For which keys a client gets invalidations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrackingMode {
    /// The keys of all its reads.
    Default,
    /// The keys of its reads behind `CLIENT CACHING YES`.
    OptIn,
    /// The keys of its reads, except behind `CLIENT CACHING NO`.
    OptOut,
    /// All keys that begin with one of its prefixes.
    Broadcast,
}

impl ConnectionState {
    /// If `open` is true, the client counts as logged in.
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

    /// Whether this client has not logged in. Such a client is *unauthenticated*.
    /// It gets only a small share of the node's memory, time and connections, because anybody who
    /// reaches the port can be such a client. With the setting `clients = "open"`,
    /// there are no unauthenticated clients: everybody may read and write all data, so a limit for
    /// connections without login would protect nothing.
    pub fn is_unauthenticated(&self) -> bool {
        self.identity.is_none()
    }

    pub fn login(&self) -> LoginId {
        self.identity.as_ref().map_or(LoginId::NOBODY, |identity| identity.login)
    }

    pub fn user_name(&self) -> &str {
        self.identity.as_ref().map_or("default", |identity| &identity.name)
    }

    /// Whether the client gets data without a request.
    pub fn is_listener(&self) -> bool {
        self.is_subscriber() || self.is_monitor || self.tracking.is_some()
    }

    pub fn is_subscriber(&self) -> bool {
        self.subscription_counts != [0; 3]
    }

    /// Whether the client could not tell the reply to an ordinary command from a message.
    pub fn expects_only_messages(&self) -> bool {
        self.is_subscriber() && self.protocol == Protocol::Resp2
    }

    pub fn is_link(&self) -> bool {
        self.link_kind.is_some()
    }

    pub fn become_link(&mut self, kind: LinkKind) {
        self.link_kind = Some(kind);
        self.program_address = kind.program_address(&self.address);
    }

    /// Returns `addr` of `CLIENT LIST`.
    pub(crate) fn shown_address(&self) -> &str {
        self.program_address.as_ref().unwrap_or(&self.address)
    }

    /// Returns `laddr` of `CLIENT LIST`. For a program behind a gateway, it is the gateway's end of the link.
    pub(crate) fn shown_local_address(&self) -> &str {
        if self.program_address.is_some() { &self.address } else { &self.local_address }
    }

    pub fn caller(&self) -> Caller<'_> {
        match self.link_kind {
            Some(LinkKind::Shared) => {
                Caller::SharedLink { address: &self.address, user: self.user_name() }
            }
            _ => Caller::Client { address: self.shown_address(), name: &self.name },
        }
    }

    /// Call this once for each request. Returns whether the client wants its reply.
    pub fn wants_next_reply(&mut self) -> bool {
        let is_skipped = self.skipped_replies > 0;
        self.skipped_replies = self.skipped_replies.saturating_sub(1);
        !is_skipped && !self.wants_no_replies
    }

    /// Call this once for each request. Returns whether the client may cache its reply. `CLIENT CACHING`
    /// applies to a whole transaction, and other subcommands of `CLIENT` do not use it up.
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
    /// Port for clients.
    pub port: u16,
    pub peer_port: u16,
    /// Whether this node currently receives messages from the member. For this node itself: whether
    /// clients should use it.
    pub reachable: bool,
}

/// The cluster, as far as this node knows.
#[derive(Clone, Debug, Default)]
pub struct ClusterView {
    /// The id of the cluster, as hexadecimal digits.
    pub uuid: String,
    pub name: String,
    pub own_id: u32,
    /// The leader or the last known leader is the first one. The others are sorted by id. But this node is
    /// the last one if clients should not use it.
    pub members: Vec<MemberView>,
    /// `None` if there is no leader now.
    pub leader: Option<u32>,
    /// Round of the highest ballot. It increases with every election.
    pub round: u64,
    /// Number of slots chosen so far, which is shown as the replication offset.
    pub chosen_slots: u64,
}

impl ClusterView {
    pub fn member(&self, id: u32) -> Option<&MemberView> {
        self.members.iter().find(|member| member.id == id)
    }

    /// The port for clients of this node.
    pub(crate) fn own_port(&self) -> u16 {
        self.member(self.own_id).map_or(0, |own| own.port)
    }
}

/// The values that `INFO` and `CONFIG` show.
#[derive(Debug, Default)]
pub struct ServerStats {
    pub settings: Behaviour,
    pub store: StoreStats,
    pub databases: Vec<DatabaseStats>,
    pub scripts: ScriptCounts,
    pub event_flags: EventFlags,
    pub process_id: u32,
    /// The memory and the processor time of the process.
    pub resident_bytes: u64,
    pub resident_peak_bytes: u64,
    pub user_seconds: f64,
    pub system_seconds: f64,
    /// The operating system and the processor.
    pub system: String,
    pub connection_count: usize,
    pub blocked_count: usize,
    pub subscriber_count: usize,
    /// The number of clients that watch keys.
    pub watcher_count: usize,
    /// The number of names that the clients of this node have subscribed to, for each topic.
    pub subscribed_names: [usize; 3],
    pub tracking: TrackingStats,
    pub clients_bytes: usize,
    /// Number of connections that were closed because all connections together took too much
    /// memory.
    pub clients_evicted: u64,
    pub uptime: Duration,
}

/// The numbers of clients with `CLIENT TRACKING`, and of the names that they track.
#[derive(Clone, Copy, Debug, Default)]
pub struct TrackingStats {
    pub clients: usize,
    pub keys: usize,
    /// Like `keys`, but a key counts once for each of its clients.
    pub items: usize,
    pub prefixes: usize,
}

/// The information about the node and the cluster that commands need for their replies.
pub trait ServerView {
    fn cluster(&self) -> ClusterView;
    /// The users, as far as this node has applied the log.
    fn users(&self) -> Arc<Users>;
    /// Whether a client without a login has all rights.
    fn is_open(&self) -> bool;
    /// All client connections, in the order of their ids.
    fn connections(&self) -> Vec<ConnectionState>;
    /// Time since 1970, which is only shown to clients.
    fn wall_clock(&self) -> Duration;
    fn stats(&self) -> ServerStats;
    /// Number of followers that are known to have accepted the last write of this connection.
    fn followers_with_last_write(&self) -> usize;
}

pub struct CommandContext<'a> {
    pub connection: &'a mut ConnectionState,
    pub server: &'a dyn ServerView,
    pub activity: &'a mut Activity,
    /// The ids of the connections that the caller must close after the command.
    pub killed: Vec<u64>,
    /// The id of a blocked connection whose waiting the caller must end, and the reply for it.
    pub unblocked: Option<(u64, Reply)>,
    pub has_failed_login: bool,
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
            has_failed_login: false,
        }
    }
}
