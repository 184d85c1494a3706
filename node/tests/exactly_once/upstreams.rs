//! Tests of the node's side of a gateway's upstream connections. The tests act as the gateway: they
//! send its requests and read the frames.

use config::Behaviour;
use node::data::clients::ClientId;
use store::UserChange;
use store::resp::CommandBuf;
use store::resp::gateway::{Frame, NAME, Request, Status, UpstreamKind, VERSION};

use super::cluster::Cluster;
use super::dispatch;
use super::users::{ALL, change, password, unauthenticated_client, with_user};
use super::waiting::run_commands;

/// An upstream connection from a gateway to a node.
#[derive(Clone, Copy)]
pub(super) struct Upstream {
    pub(super) index: usize,
    pub(super) id: ClientId,
}

impl Upstream {
    pub(super) fn open(cluster: &mut Cluster, index: usize) -> Upstream {
        Upstream { index, id: cluster.client(index) }.handshake(cluster)
    }

    pub(super) fn open_as_unauthenticated(cluster: &mut Cluster, index: usize) -> Upstream {
        Upstream { index, id: unauthenticated_client(cluster, index) }.handshake(cluster)
    }

    pub(super) fn log_in(cluster: &mut Cluster, index: usize) -> Upstream {
        let upstream = Upstream::open_as_unauthenticated(cluster, index);
        assert_eq!(upstream.ask(cluster, &format!("AUTH app {}", password(1))), "Reply(+OK)");
        upstream
    }

    fn handshake(self, cluster: &mut Cluster) -> Upstream {
        self.request(
            cluster,
            &Request::Upstream {
                version: VERSION,
                cluster_uuid: String::new(),
                kind: UpstreamKind::Own(None),
            },
        );
        self
    }

    pub(super) fn request(self, cluster: &mut Cluster, request: &Request) {
        let command = CommandBuf::of([NAME, &borsh::to_vec(request).unwrap()]);
        let now = cluster.now(self.index);
        dispatch::send(&mut cluster.nodes[self.index].data, now, self.id, command.as_command());
    }

    pub(super) fn ask(self, cluster: &mut Cluster, lines: &str) -> String {
        cluster.send(self.index, self.id, lines);
        self.frames(cluster)
    }

    /// Waits briefly and returns the new frames as text, such as `Reply(+OK) End`.
    pub(super) fn frames(self, cluster: &mut Cluster) -> String {
        Vec::from_iter(parse(&self.bytes(cluster)).iter().map(show)).join(" ")
    }

    pub(super) fn bytes(self, cluster: &mut Cluster) -> Vec<u8> {
        cluster.wait(200);
        cluster.nodes[self.index].data.clients.table.get_mut(self.id).unwrap().take_replies()
    }

    pub(super) fn is_closed(self, cluster: &Cluster) -> bool {
        cluster.is_closing(self.index, self.id)
    }
}

pub(super) fn parse(mut bytes: &[u8]) -> Vec<Frame<'_>> {
    let mut frames = Vec::new();
    while !bytes.is_empty() {
        frames.push(Frame::take(&mut bytes).expect("a valid frame").expect("a complete frame"));
    }
    frames
}

/// Formats a frame, omitting the lengths of bulk strings.
pub(super) fn show(frame: &Frame<'_>) -> String {
    let (kind, bytes) = match frame {
        Frame::Reply(bytes) => ("Reply", bytes),
        Frame::Executed(bytes) => ("Executed", bytes),
        Frame::Push(bytes) => ("Push", bytes),
        Frame::Message(_, bytes) => ("Message", bytes),
        Frame::Rejection(bytes) => ("Refusal", bytes),
        Frame::Position(_) => return "Position".into(),
        Frame::Status(_) => return "Status".into(),
        other => return format!("{other:?}"),
    };
    let lines = str::from_utf8(bytes).expect("test frames are valid UTF-8").lines();
    let words = Vec::from_iter(lines.filter(|line| !line.starts_with('$') || *line == "$-1"));
    format!("{kind}({})", words.join(" "))
}

const HEARTBEAT: Request = Request::Status { version: VERSION, with_commands: true };

fn status(cluster: &mut Cluster, index: usize) -> Status {
    let heartbeat = Upstream { index, id: unauthenticated_client(cluster, index) };
    heartbeat.request(cluster, &HEARTBEAT);
    match &parse(&heartbeat.bytes(cluster))[..] {
        [Frame::Status(status)] => Status::clone(status),
        other => panic!("{other:?}"),
    }
}

#[test]
fn status_reports_readiness_and_retryable_commands_without_authentication() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let Status { serves, leads, members, repeatable, .. } = status(&mut cluster, leader);
    assert!(serves && leads);
    assert_eq!(members, [1, 2, 3].map(|id| (id, format!("host{id}:7379"))));
    for name in ["get", "ping", "client|id", "config|get", "eval_ro", "xinfo|stream"] {
        assert!(repeatable.contains(&name.into()), "{name}");
    }
    for name in ["set", "publish", "xread", "blpop", "exec", "config", "config|set", "script"] {
        assert!(!repeatable.contains(&name.into()), "{name}");
    }
    assert!(matches!(status(&mut cluster, follower), Status { serves: true, leads: false, .. }));
    cluster.partition(follower);
    cluster.wait(1_000);
    assert!(!status(&mut cluster, follower).serves);
}

#[test]
pub(crate) fn upstream_for_another_cluster_or_version_is_rejected() {
    let (mut cluster, index, _) = Cluster::with_follower();
    for (version, uuid) in [(VERSION, "other"), (VERSION + 1, "")] {
        let upstream = Upstream { index, id: cluster.client(index) };
        upstream.request(
            &mut cluster,
            &Request::Upstream {
                version,
                cluster_uuid: uuid.into(),
                kind: UpstreamKind::Own(None),
            },
        );
        assert!(
            !cluster.nodes[index].data.clients.table.has_room(upstream.id),
            "the node still executes commands from the rejected connection"
        );
        assert!(upstream.frames(&mut cluster).starts_with("Refusal(-ERR this node"));
    }
}

#[test]
fn each_reply_and_each_push_is_one_frame() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let long = "v".repeat(700_000);
    run_commands(&mut cluster, leader, &format!("MSET k 1 long {long}"));
    let upstream = Upstream::open(&mut cluster, follower);
    let frames = upstream.ask(&mut cluster, "GET long; PING; GET k");
    assert!(frames == format!("Reply({long}) Reply(+PONG) Reply(1)"));
    assert_eq!(upstream.ask(&mut cluster, "CLIENT REPLY SKIP; GET long"), "Reply() Reply()");
    // Before rejecting a password, the node waits for a read barrier. The barrier must not produce
    // a frame of its own.
    let frames = upstream.ask(&mut cluster, &format!("AUTH app {}", password(1)));
    assert!(frames.starts_with("Reply(-WRONGPASS"), "{frames}");
    upstream.ask(&mut cluster, "HELLO 3; CLIENT TRACKING ON; GET k");
    run_commands(&mut cluster, leader, "SET k 2");
    assert_eq!(upstream.frames(&mut cluster), "Push(>2 invalidate *1 k)");
    let frames = upstream.ask(&mut cluster, "SUBSCRIBE a b");
    assert!(frames.contains("Position Reply(>3 subscribe a :1 >3 subscribe b :2)"), "{frames}");
}

#[test]
fn gateway_request_stays_in_order_and_does_not_count_as_a_client_command() {
    let (mut cluster, _, follower) = Cluster::with_follower();
    let upstream = Upstream::open(&mut cluster, follower);
    cluster.send(follower, upstream.id, "GET k; CLIENT REPLY SKIP");
    upstream.request(&mut cluster, &HEARTBEAT);
    assert_eq!(
        upstream.ask(&mut cluster, "PING; MULTI"),
        "Reply($-1) Reply() Status Reply() Reply(+OK)"
    );
    upstream.request(&mut cluster, &HEARTBEAT);
    let error = "Reply(-ERR GATEWAY is only for `paxosctl gateway`)";
    assert_eq!(
        upstream.ask(&mut cluster, "GATEWAY; GATEWAY secret"),
        format!("Status {error} {error}")
    );
}

#[test]
fn upstream_is_never_redirected_to_another_node() {
    let behaviour = Behaviour { redirect: true, ..Behaviour::default() };
    let mut cluster = Cluster::start(&[0; 3], vec![behaviour; 3]);
    let follower = (cluster.leader() + 1) % 3;
    let upstream = Upstream::open(&mut cluster, follower);
    assert_eq!(upstream.ask(&mut cluster, "GET k"), "Reply($-1)");
    for line in ["CLUSTER SLOTS", "SENTINEL MASTERS"] {
        assert!(upstream.ask(&mut cluster, line).ends_with("like a single Redis)"), "{line}");
    }
}

#[test]
pub(crate) fn isolated_node_closes_its_upstreams_without_an_error() {
    let (mut cluster, _, follower) = Cluster::with_follower();
    let subscriber = Upstream::open(&mut cluster, follower);
    subscriber.ask(&mut cluster, "SUBSCRIBE news");
    cluster.partition(follower);
    cluster.wait(1_000);
    let mut upstreams = vec![subscriber];
    for lines in ["GET k; PING", "SUBSCRIBE news", &format!("AUTH app {}", password(1))] {
        let upstream = Upstream::open(&mut cluster, follower);
        cluster.send(follower, upstream.id, lines);
        upstreams.push(upstream);
    }
    subscriber.frames(&mut cluster);
    cluster.wait(6_000);
    for upstream in upstreams {
        assert_eq!(upstream.frames(&mut cluster), "");
        assert!(upstream.is_closed(&cluster));
    }
}

#[test]
pub(crate) fn deliberately_closed_client_is_not_rerouted() {
    let (mut cluster, leader, follower) = with_user(ALL);
    let upstream = Upstream::log_in(&mut cluster, follower);
    cluster.send(follower, upstream.id, "GET k");
    cluster.nodes[follower]
        .data
        .clients
        .reply_protocol_error(upstream.id, b"-ERR Protocol error\r\n");
    assert_eq!(upstream.frames(&mut cluster), "Reply($-1) Reply(-ERR Protocol error) Close");

    let upstream = Upstream::log_in(&mut cluster, follower);
    cluster.send(follower, upstream.id, "PING");
    change(&mut cluster, leader, UserChange::Remove);
    assert_eq!(upstream.frames(&mut cluster), "Reply(+PONG) Close");
}
