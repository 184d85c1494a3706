//! Helpers that send chunks on an upstream connection and wait for the reply frames.

use store::resp::CommandBuf;
use store::resp::gateway::{Chunk, ChunkId, Frame, Request, SessionId};

use crate::exactly_once::cluster::Cluster;
use crate::exactly_once::upstreams::{Upstream, parse};

pub(crate) const SESSION: SessionId = SessionId(7);

/// Builds a chunk. The commands in `further` are separated by "; ".
pub(crate) fn chunk(number: u64, further: &str) -> Chunk {
    let id = ChunkId { session: SESSION, number };
    let mut chunk = Chunk { id, waited_ms: 0, further: Vec::new() };
    for line in further.split_terminator("; ") {
        chunk.push(CommandBuf::of(line.split(' ')).as_command());
    }
    chunk
}

/// Opens a new upstream connection to a node and settles chunk `number` there (asks for its final
/// outcome). Returns the reply frames.
pub(crate) fn settle(cluster: &mut Cluster, index: usize, number: u64) -> String {
    let upstream = Upstream::open(cluster, index);
    upstream.request(cluster, &Request::Settle(ChunkId { session: SESSION, number }));
    upstream.await_reply(cluster)
}

impl Upstream {
    pub(crate) fn with_session(cluster: &mut Cluster, index: usize) -> Upstream {
        let upstream = Upstream::open(cluster, index);
        upstream.request(cluster, &Request::Open(SESSION));
        assert_eq!(upstream.await_reply(cluster), "end");
        upstream
    }

    pub(crate) fn send_chunk(self, cluster: &mut Cluster, number: u64, lines: &str) {
        let (first, further) = lines.split_once("; ").unwrap_or((lines, ""));
        self.request(cluster, &Request::Chunk(chunk(number, further)));
        cluster.send(self.index, self.id, first);
    }

    pub(crate) fn ask_chunk(self, cluster: &mut Cluster, number: u64, lines: &str) -> String {
        self.send_chunk(cluster, number, lines);
        self.await_reply(cluster)
    }

    pub(crate) fn ask_plain(self, cluster: &mut Cluster, lines: &str) -> String {
        cluster.send(self.index, self.id, lines);
        self.await_reply(cluster)
    }

    /// Waits until every request has a reply, one of them blocks, or the connection is closing.
    /// Returns the frames received.
    pub(crate) fn await_reply(self, cluster: &mut Cluster) -> String {
        for _ in 0..4_000 {
            let client = cluster.nodes[self.index].data.clients.table.get(self.id).unwrap();
            if !client.has_pending() || client.connection.is_blocked || client.is_closing() {
                return self.short_frames(cluster);
            }
            cluster.step();
        }
        panic!("no reply on the upstream connection");
    }

    /// Formats the received frames, with each [`Frame::Executed`] in brackets and without the
    /// lengths of bulk strings.
    fn short_frames(self, cluster: &mut Cluster) -> String {
        let clients = &mut cluster.nodes[self.index].data.clients;
        let bytes = clients.table.update(self.id, |client| client.take_replies()).unwrap();
        let mut shown = Vec::new();
        for frame in parse(&bytes) {
            shown.push(match frame {
                Frame::Reply(bytes) | Frame::Push(bytes) | Frame::Message(_, bytes) => text(bytes),
                Frame::Executed(bytes) => format!("[{}]", text(bytes)),
                Frame::Blocked(command) => {
                    format!("blocked {}", text(&Vec::from_iter(command.words()).join(&b' ')))
                }
                Frame::Position(_) => continue,
                other => format!("{other:?}").to_lowercase(),
            });
        }
        shown.join(" ")
    }
}

fn text(bytes: &[u8]) -> String {
    let lines = str::from_utf8(bytes).unwrap().lines();
    Vec::from_iter(lines.filter(|line| !line.starts_with('$') || *line == "$-1")).join(" ")
}
