//! Maintains the outgoing peer connections, and finishes writes that a socket did not accept in
//! full.
//!
//! The kernel doubles its retransmission timeout after each lost packet, so after a network outage
//! a connection would stay silent for about as long again as the outage lasted. A stalled
//! connection is therefore replaced as soon as a new one can be opened.

use std::convert::Infallible;
use std::future::poll_fn;
use std::rc::Rc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::{Instant, MissedTickBehavior, sleep, sleep_until};

use super::Shared;
use super::error::ConnectionError;
use super::handshake::connect;
use super::lane::{Connection, OutLane};
use super::members::Peer;
use crate::wire::{Frame, Lane};

/// A connection that lasts this long resets the reconnect delay to its minimum.
const STABLE_AFTER: Duration = Duration::from_secs(1);

pub(super) async fn run(shared: Rc<Shared>, peer: Rc<Peer>, lane: Lane) {
    let mut gone = peer.gone.subscribe();
    tokio::select! {
        _ = gone.wait_for(|gone| *gone) => {}
        () = keep_connected(&shared, &peer, lane) => {}
    }
    peer.on_disconnected(&shared, lane).await;
}

async fn keep_connected(shared: &Shared, peer: &Peer, lane: Lane) {
    let limits = &shared.settings.limits;
    let mut pause = limits.retry_min;
    let mut kernel_chooses = false;
    let mut replacement = None;
    loop {
        // Connect from the local address that the peer knows. That address may be outdated, so
        // after a failure let the kernel choose one on every other attempt.
        let from = peer.local_address.get().filter(|_| !kernel_chooses);
        let began = Instant::now();
        let connected = async {
            match replacement.take() {
                Some(socket) => Ok(socket),
                None => connect(&peer.address(), from).await,
            }
        };
        let dial_result = shared.dial(peer, lane, connected).await;
        kernel_chooses = dial_result.is_err() && from.is_some();
        let is_rejected = dial_result.as_ref().is_err_and(|error| error.rejection().is_some());
        // Measure the delay from the start of the attempt, because an attempt that timed out has
        // already waited.
        let mut pause_start = began;
        match dial_result {
            Ok(connection) => {
                replacement = use_connection(shared, peer, lane, connection).await;
                pause_start = Instant::now();
                if began.elapsed() >= STABLE_AFTER {
                    pause = limits.retry_min;
                }
            }
            Err(error) => report_error(shared, peer, lane, error),
        }
        if replacement.is_some() {
            continue;
        }
        if is_rejected {
            sleep(shared.with_jitter(limits.retry_max)).await;
        } else {
            tokio::select! {
                () = sleep_until(pause_start + shared.with_jitter(pause)) => {}
                () = peer.alive.notified() => {}
            }
        }
        pause = (pause * 2).min(limits.retry_max);
    }
}

/// Uses a connection until it closes. If it stalled, returns the replacement socket.
async fn use_connection(
    shared: &Shared,
    peer: &Peer,
    lane: Lane,
    connection: Connection,
) -> Option<TcpStream> {
    let (id, address) = (peer.id, peer.address());
    peer.lane(lane).connection.replace(Some(connection));
    // A removed member must learn nothing about newer data, not even its hash.
    let state = shared.reports.state.get().filter(|_| !peer.is_removed());
    if let (Lane::Control, Some(state)) = (lane, state) {
        peer.lane(lane).push_short(Frame::States(vec![state]));
    }
    peer.counters.set_last_error(None);
    shared.log_limiter.log(format!("{id} {lane} connected"), |more| {
        tracing::info!(peer = %id, address, %lane, "connected{more}");
    });
    peer.on_connected(shared).await;
    let (ended, replacement) = tokio::select! {
        Err(ended) = drive_connection(peer.lane(lane), shared.settings.limits.idle) => (ended, None),
        socket = replace_if_stalled(peer, lane) => (ConnectionError::Stalled, Some(socket)),
    };
    peer.on_disconnected(shared, lane).await;
    shared.log_limiter.log(format!("{id} {lane} {ended}"), |more| {
        tracing::warn!(peer = %id, %lane, "lost the connection to the peer: {ended}{more}");
    });
    peer.counters.set_last_error(Some(ended));
    replacement
}

/// Returns a new socket as soon as one connects while the current connection is stalled.
async fn replace_if_stalled(peer: &Peer, lane: Lane) -> TcpStream {
    loop {
        peer.lane(lane).stalled.notified().await;
        if let Ok(socket) = connect(&peer.address(), peer.local_address.get()).await
            && peer.lane(lane).is_stalled(lane)
        {
            return socket;
        }
    }
}

/// Drives writes and keep-alives on a connection until it closes. Returns the reason.
async fn drive_connection(lane: &OutLane, idle: Duration) -> Result<Infallible, ConnectionError> {
    let mut keep_alive_timer = tokio::time::interval(idle / 4);
    keep_alive_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            written = poll_fn(|context| lane.poll(context)) => {
                written?;
                tokio::task::yield_now().await;
            }
            _ = keep_alive_timer.tick() => {
                if !lane.active.get() {
                    lane.push_short(Frame::KeepAlive);
                }
                lane.active.set(false);
            }
        }
    }
}

fn report_error(shared: &Shared, peer: &Peer, lane: Lane, error: ConnectionError) {
    // Log an error only when its kind changes, because a peer may be down for a week.
    let (id, kind) = (peer.id, error.kind());
    if peer.counters.last_error_kind().as_ref() != Some(&kind) {
        shared.log_limiter.log(format!("{id} {kind}"), |more| {
            tracing::warn!(
                peer = %id,
                address = peer.address(),
                %lane,
                "cannot connect to the peer; retrying: {error}{more}"
            );
        });
    }
    peer.counters.set_last_error(Some(error));
}
