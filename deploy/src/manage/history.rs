//! Reads the history from the nodes' hosts. All nodes have the same log, so if one host has a gap
//! or a corrupt file, the next one continues at that slot.

use std::io::Cursor;
use std::time::Duration;

use api::history::{Base, Index, Piece};
use futures_util::future::join;
use paxos_host::protocol::{Secret, SendPatches};
use tokio::io::{AsyncWrite, AsyncWriteExt};

use super::admin::{self, Rejection};
use super::backup::{ensure_same_name, first_unchosen_slot};
use crate::discovery::cluster_state;
use crate::error::{Error, Kind, Result};
use crate::poll::Poll;
use crate::progress::Progress;
use crate::remote::fleet::{Fleet, Member};

const ACTION: &str = "read the history";
const INDEX_SECONDS: u64 = 120;
/// Limits the memory that a host can make this process use. A piece is usually 8 MiB.
const PIECE_BYTES_MAX: usize = 128 << 20;
/// A node records within a second that a slot is chosen.
const LATEST_SLOTS_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub type Sink<'a> = &'a mut (dyn AsyncWrite + Unpin + Send);

pub struct History {
    /// The hosts with usable files. The leader comes last, to spare it the load.
    hosts: Vec<(Member, Index)>,
    replaced: Option<u16>,
    /// The first slot that is not chosen, and the leader's clock just before. `None` without a
    /// leader.
    pub present: Option<(u64, u64)>,
}

/// A base, and the host that has it.
#[derive(Clone, Copy)]
pub struct Start<'a> {
    pub member: &'a Member,
    pub base: Base,
}

/// How far the hosts' logs reached.
pub struct LogEnd {
    pub next_slot: u64,
    /// Why hosts could not supply that slot, as far as they know.
    pub errors: Vec<Error>,
}

impl History {
    /// Asks each host what it has. With `replaced`, reads the Nth newest data that was set aside.
    pub async fn open(
        inventory: &hosts::Inventory,
        fleet: &Fleet,
        replaced: Option<u16>,
        progress: &Progress,
    ) -> Result<History> {
        let mut history = History { hosts: Vec::new(), replaced, present: None };
        let index = async |member: Member| {
            member
                .run_node_command::<Index>(ACTION, history.arguments(&["index"]), INDEX_SECONDS)
                .await
        };
        let (mut hosts, mut errors) = fleet.gather(index).await;
        errors.extend(fleet.unreachable.clone());
        for (member, index) in &hosts {
            ensure_same_name(inventory, &member.host.name, &index.cluster, ACTION)?;
        }
        // A host may have joined this cluster recently, or have set aside another one's data.
        let uuids = Vec::from_iter(hosts.iter().map(|(_, index)| index.cluster_uuid.clone()));
        let is_majority =
            |uuid: &String| 2 * uuids.iter().filter(|it| *it == uuid).count() > uuids.len();
        for (member, _) in hosts.extract_if(.., |(_, index)| !is_majority(&index.cluster_uuid)) {
            let cause = "most other hosts have the data of a different cluster";
            errors.push(member.session.error(Kind::Guard, ACTION).because(cause));
        }
        if hosts.is_empty() {
            let hint = match replaced {
                Some(_) => {
                    "--replaced reads the data that `restore --set-aside` or `recover` has kept"
                }
                None => "the history needs a node of release 0.5 or later on a reachable host",
            };
            return Err(Error::merge(errors).expect_err("each host has an error").and_hint(hint));
        }
        progress.warn(errors.iter().map(Error::message).collect());
        if replaced.is_none()
            && let Some((leader, status)) = cluster_state::read(fleet).await.leader()
        {
            let slot = first_unchosen_slot(leader, ACTION).await.ok();
            history.present = slot.map(|slot| (slot, status.time_ms.saturating_add(status.age_ms)));
            hosts.sort_by_key(|(member, _)| member.host.id == leader.host.id);
        }
        Ok(History { hosts, ..history })
    }

    fn arguments(&self, words: &[&str]) -> Vec<String> {
        let replaced = self.replaced.map(|number| format!("--replaced={number}"));
        let words = words.iter().map(|word| (*word).to_owned());
        ["history".to_owned()].into_iter().chain(replaced).chain(words).collect()
    }

    pub fn cluster_uuid(&self) -> &str {
        &self.hosts[0].1.cluster_uuid
    }

    /// Returns all bases in slot order. Among equal ones, the preferred host comes last.
    pub fn starts(&self) -> Vec<Start<'_>> {
        let mut starts = Vec::new();
        for (member, index) in self.hosts.iter().rev() {
            starts.extend(index.bases.iter().map(|base| Start { member, base: *base }));
        }
        starts.sort_by_key(|start| start.base.below);
        starts
    }

    /// Returns the slot at which the log ends, or without a leader, may end.
    pub fn end_slot(&self) -> u64 {
        let on_disks = self.hosts.iter().map(|(_, index)| index.end_slot).max().unwrap_or(0);
        self.present.map_or(on_disks, |(slot, _)| slot)
    }

    pub async fn send_base(
        &self,
        start: Start<'_>,
        out: Sink<'_>,
        progress: &Progress,
    ) -> Result<()> {
        let Start { member, base } = start;
        let arguments = self.arguments(&["base", &base.below.to_string()]);
        let on_received = progress.transfer(&member.host.name, "snapshot");
        member.session.download(ACTION, arguments, out, &on_received).await.map(drop)
    }

    pub fn log_from(&self, slot: u64) -> LogReader<'_> {
        LogReader {
            history: self,
            end: LogEnd { next_slot: slot, errors: Vec::new() },
            end_slot: self.end_slot(),
            current: None,
            buffer: vec![0; PIECE_BYTES_MAX],
        }
    }

    /// Writes the log from slot `from` to `out`, until it ends or no host has the next slot. Calls
    /// `on_sent` with the next slot after each piece.
    pub async fn send_log(&self, from: u64, out: Sink<'_>, on_sent: impl Fn(u64)) -> LogEnd {
        let mut reader = self.log_from(from);
        let mut piece = reader.next_piece().await;
        while let Some(records) = piece {
            let next_slot = reader.end.next_slot;
            let written;
            (written, piece) = join(out.write_all(&records), reader.next_piece()).await;
            // The replay has exited, and reports the reason itself.
            if written.is_err() {
                break;
            }
            on_sent(next_slot);
        }
        reader.end
    }
}

/// Makes a node apply the patches of an undo, one per line. Returns why it has stopped early.
pub async fn send_patches(member: &Member, lines: String) -> Result<Option<Rejection>> {
    Ok(Rejection::of(&member.call("change the data", SendPatches(Secret(lines))).await?))
}

pub struct LogReader<'a> {
    history: &'a History,
    pub end: LogEnd,
    /// No piece is requested for this slot or a later one.
    pub end_slot: u64,
    /// The index of the host that sent the last piece, and where that host continues.
    current: Option<(usize, [u64; 2])>,
    buffer: Vec<u8>,
}

impl LogReader<'_> {
    /// Moves `end_slot` past all writes that have been acknowledged by now. Returns the leader.
    pub async fn extend(&mut self, fleet: &Fleet) -> Result<Member> {
        let (leader, status) = admin::await_leader(fleet, ACTION).await?;
        if status.cluster_uuid != self.history.cluster_uuid() {
            let error = leader.session.error(Kind::Guard, ACTION);
            return Err(error.because("the leader belongs to another cluster than the history"));
        }
        self.end_slot = first_unchosen_slot(&leader, ACTION).await?;
        Ok(leader)
    }

    /// Returns the records of the next piece, from any host that has it.
    pub async fn next_piece(&mut self) -> Option<Vec<u8>> {
        let History { hosts, present, .. } = self.history;
        let next_slot = self.end.next_slot;
        let poll = Poll::within(LATEST_SLOTS_TIMEOUT, POLL_INTERVAL);
        while next_slot < self.end_slot {
            self.end.errors.clear();
            let current = self.current.take().map(|(host, cursor)| (host, Some(cursor)));
            for (host, cursor) in current.into_iter().chain((0..hosts.len()).map(|it| (it, None))) {
                match self.download(&hosts[host].0, cursor).await {
                    Ok(piece) if piece.next_slot > next_slot => {
                        (self.end.next_slot, self.current) =
                            (piece.next_slot, Some((host, piece.cursor)));
                        return self.buffer.get(..piece.bytes as usize).map(<[u8]>::to_vec);
                    }
                    _ if cursor.is_some() => {}
                    Ok(Piece { error: None, .. }) => {}
                    Ok(Piece { error: Some(cause), .. }) => {
                        let error = hosts[host].0.session.error(Kind::Remote, ACTION);
                        self.end.errors.push(error.because(cause));
                    }
                    Err(error) => self.end.errors.push(error),
                }
            }
            if present.is_none() || !poll.next_try().await {
                break;
            }
        }
        None
    }

    async fn download(&mut self, member: &Member, cursor: Option<[u64; 2]>) -> Result<Piece> {
        let numbers = [self.end.next_slot].into_iter().chain(cursor.into_iter().flatten());
        let mut arguments = self.history.arguments(&["log"]);
        arguments.extend(numbers.map(|number| number.to_string()));
        let out = &mut Cursor::new(&mut self.buffer[..]);
        let downloaded = member.session.download(ACTION, arguments, out, &|_, _| ()).await?;
        member.parse(ACTION, &downloaded.head)
    }
}
