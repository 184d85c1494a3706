//! Passively observes a connection between a gateway and a node in order to count rare events.

use bytes::{Buf, BytesMut};
use store::resp::gateway::{Frame, Request, UpstreamKind};
use store::resp::{Command, CommandBuf, RequestLimits, RequestParser};

use crate::coverage::{Coverage, Rare};

#[derive(Default)]
pub struct Tap {
    /// The gateway's last request, until its reply is complete.
    request: Option<Request>,
    /// The number of replies that the gateway has received for `request`.
    executed_count: usize,
    /// Whether the last reply that the gateway received was `QUEUED`.
    is_in_transaction: bool,
    is_blocked: bool,
    is_shared: bool,
    unread: BytesMut,
}

impl Tap {
    /// Observes bytes from the gateway to the node. `bytes` must contain only complete commands.
    pub fn gateway_writes(&mut self, mut bytes: &[u8]) {
        let (mut parser, limits) =
            (RequestParser::default(), RequestLimits::authenticated(1 << 20));
        while let Some(parsed) = parser.parse(bytes, &limits).expect("a gateway speaks RESP") {
            let request = Request::read(parsed.command);
            if let Some(request) = request.filter(|it| !matches!(it, Request::AllowTentative(_))) {
                self.is_shared |=
                    matches!(request, Request::Upstream { kind: UpstreamKind::Shared, .. });
                self.request = Some(request);
                self.executed_count = 0;
                self.is_blocked = false;
            }
            bytes = &bytes[parsed.consumed..];
        }
    }

    /// Observes bytes from the node. Returns the command that has just blocked, if any.
    pub fn gateway_reads(&mut self, bytes: &[u8], coverage: &mut Coverage) -> Option<CommandBuf> {
        self.unread.extend_from_slice(bytes);
        let (mut rest, mut blocked) = (&self.unread[..], None);
        while let Some(frame) = Frame::take(&mut rest).expect("a node sends frames") {
            match (frame, &self.request) {
                (Frame::Executed(reply), _) => {
                    let is_queued = reply == b"+QUEUED\r\n";
                    let is_exec = self.is_in_transaction && !is_queued;
                    coverage.add(Rare::SharedTransaction, (self.is_shared && is_exec).into());
                    coverage.add(Rare::SharedPop, self.has_shared_pops().into());
                    self.is_in_transaction = is_queued;
                    self.executed_count += 1;
                }
                (Frame::Blocked(command), _) => blocked = Some(command.to_buf()),
                (Frame::End, Some(Request::Chunk(chunk))) => {
                    let further_count = Command::decode(&chunk.further).len();
                    let is_cut = (1..=further_count).contains(&self.executed_count);
                    coverage.add(Rare::ChunkCut, is_cut.into());
                    coverage.add(Rare::ChunkOfSeveral, (self.executed_count > 1).into());
                    coverage
                        .add(Rare::SharedChunk, (self.is_shared && self.executed_count > 1).into());
                    self.request = None;
                }
                (Frame::End, Some(Request::SettlePart { .. })) => {
                    coverage.add(Rare::SettledSharedPipeline, (self.executed_count > 1).into());
                    self.request = None;
                }
                (Frame::Reply(_), Some(Request::Blocks(_))) => {
                    coverage.count(Rare::ChunkDeclined);
                    self.request = None;
                }
                (Frame::Reply(reply), Some(Request::Upstream { .. }))
                    if self.is_shared && reply.starts_with(b"$") =>
                {
                    coverage.count(Rare::SharedRead);
                }
                (Frame::End, _) | (Frame::Reply(_), Some(Request::Chunk(_))) => self.request = None,
                (Frame::Unknown, Some(Request::Settle(_) | Request::SettlePart { .. })) => {
                    coverage.count(Rare::SettledUnknown)
                }
                (Frame::Message(..), Some(Request::Resume(resumption))) => {
                    coverage.count(Rare::MissedMessageResumed);
                    let is_inside = resumption.seen_count == 2;
                    coverage.add(Rare::ResumedInsideMessage, is_inside.into());
                }
                (Frame::Multicast { tokens: [_, _, ..], .. }, _) => coverage.count(Rare::Multicast),
                (Frame::Close, _) => panic!("a node forbade rerouting a client"),
                _ => {}
            }
        }
        self.unread.advance(self.unread.len() - rest.len());
        self.is_blocked |= blocked.is_some();
        blocked
    }

    /// Returns true if the current request is a `Request::Blocks` chunk that starts with a blocking
    /// pop. Such a chunk starts with either `MULTI` or a pop, and only the pop has arguments.
    fn has_shared_pops(&self) -> bool {
        let Some(Request::Blocks(chunk)) = &self.request else { return false };
        let first = Command::decode(&chunk.further).words().next();
        first.is_some_and(|first| Command::decode(first).len() > 1)
    }

    /// Call this with the bytes that the node writes after the gateway has disconnected.
    pub fn node_writes_late(&self, mut bytes: &[u8], coverage: &mut Coverage) {
        if let Some(Request::Chunk(_) | Request::Blocks(_)) = self.request {
            coverage
                .add(Rare::LateCopyVoid, (Frame::take(&mut bytes) == Ok(Some(Frame::End))).into());
        }
    }

    pub fn gateway_leaves(&self, coverage: &mut Coverage) {
        coverage.add(Rare::LeftInFrame, (!self.unread.is_empty()).into());
        coverage
            .add(Rare::LeftInSharedTransaction, (self.is_shared && self.is_in_transaction).into());
        match self.request {
            Some(Request::Chunk(_) | Request::Blocks(_)) if self.is_shared => {
                coverage.count(Rare::LeftSharedChunk)
            }
            Some(Request::Chunk(_) | Request::Blocks(_)) if self.executed_count > 0 => {
                coverage.count(Rare::LeftInChunk)
            }
            Some(Request::Chunk(_)) if self.is_blocked => coverage.count(Rare::LeftBlocked),
            Some(Request::Settle(_) | Request::SettlePart { .. }) => {
                coverage.count(Rare::LeftInSettle)
            }
            _ => {}
        }
    }
}
