//! Keeps connections to peers open. If a socket does not take all bytes, writes the rest later.

use std::convert::Infallible;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::net::TcpStream;
use tokio::time::MissedTickBehavior;

use super::error::LinkError;
use super::lane::Connection;
use super::members::Peer;
use super::{Remembered, Shared};
use crate::wire::{Frame, Lane};

/// If a connection has lasted this long, the node waits only the shortest delay before it connects
/// again.
const STEADY: Duration = Duration::from_secs(1);

pub(super) async fn run(shared: Rc<Shared>, peer: Rc<Peer>, lane: Lane) {
    let mut gone = peer.gone.subscribe();
    tokio::select! {
        _ = gone.wait_for(|gone| *gone) => {}
        () = keep_connected(&shared, &peer, lane) => {}
    }
    peer.disconnected(&shared, lane).await;
}

async fn keep_connected(shared: &Shared, peer: &Peer, lane: Lane) {
    let limits = &shared.settings.limits;
    let mut pause = limits.retry_min;
    loop {
        let dialled = shared.dial(peer, lane).await;
        let is_refused = dialled.as_ref().is_err_and(|error| error.refusal().is_some());
        match dialled {
            Ok(connection) => {
                let since = Instant::now();
                use_connection(shared, peer, lane, connection).await;
                if since.elapsed() >= STEADY {
                    pause = limits.retry_min;
                }
            }
            Err(error) => trouble(shared, peer, lane, error),
        }
        if is_refused {
            tokio::time::sleep(shared.jittered(limits.retry_max)).await;
        } else {
            tokio::select! {
                () = tokio::time::sleep(shared.jittered(pause)) => {}
                () = peer.alive.notified() => {}
            }
        }
        pause = (pause * 2).min(limits.retry_max);
    }
}

async fn use_connection(shared: &Shared, peer: &Peer, lane: Lane, connection: Connection) {
    let (id, address) = (peer.id, peer.address());
    let socket = connection.channel.socket.clone();
    peer.lane(lane).connect(connection);
    if let (Lane::Control, Some(state)) = (lane, shared.reports.state.get()) {
        peer.lane(lane).push_frame(&Frame::States(vec![state]));
    }
    peer.counters.set_trouble(None);
    shared.quiet.trace(format!("{id} {lane} connected"), |more| {
        tracing::info!(peer = %id, address, %lane, "connected{more}");
    });
    peer.connected(shared).await;
    let Err(ended) = watch(shared, peer, lane, &socket).await;
    // This variable also keeps the socket open. Drop it, so that `disconnected` closes the
    // connection.
    drop(socket);
    peer.disconnected(shared, lane).await;
    shared.quiet.trace(format!("{id} {lane} {ended}"), |more| {
        tracing::warn!(peer = %id, %lane, "lost the connection to the peer: {ended}{more}");
    });
    peer.counters.set_trouble(Some(ended));
}

/// Watches a connection until it ends. Returns the reason.
async fn watch(
    shared: &Shared,
    peer: &Peer,
    kind: Lane,
    socket: &TcpStream,
) -> Result<Infallible, LinkError> {
    let lane = peer.lane(kind);
    let mut told = None;
    let mut beat = tokio::time::interval(shared.settings.limits.idle / 4);
    beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut blocked = false;
    loop {
        tokio::select! {
            // The socket is readable if the peer has sent a refusal, or if the connection has
            // ended.
            readable = socket.readable() => {
                readable?;
                lane.read()?;
            }
            () = lane.attention.notified() => blocked = true,
            _ = socket.writable(), if blocked => {
                blocked = !lane.write()?;
                // Let other tasks run, even if the socket can take more bytes now.
                tokio::task::yield_now().await;
            }
            _ = beat.tick() => {
                let durable = shared.reports.durable.get();
                if kind == Lane::Control && told != Some(durable) {
                    let Remembered { promised, last_slot } = durable;
                    lane.push_frame(&Frame::Durable { promised, last_slot });
                    lane.flush();
                    told = Some(durable);
                }
                if !lane.active.replace(false) {
                    lane.push_frame(&Frame::KeepAlive);
                    lane.flush();
                    lane.active.set(false);
                }
            }
        }
    }
}

fn trouble(shared: &Shared, peer: &Peer, lane: Lane, error: LinkError) {
    // Log an error only when its kind changes, because a peer may be down for a week.
    let (id, kind) = (peer.id, error.kind());
    if peer.counters.trouble_kind().as_ref() != Some(&kind) {
        shared.quiet.trace(format!("{id} {kind}"), |more| {
            tracing::warn!(
                peer = %id,
                address = peer.address(),
                %lane,
                "cannot connect to the peer; trying again: {error}{more}"
            );
        });
    }
    peer.counters.set_trouble(Some(error));
}
