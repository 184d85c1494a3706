//! Tells the consensus logic whether this host's clock is synchronized, and persists what the node
//! has learned about that clock. `consensus/wall_clock.rs` makes the decisions.

use std::io;
use std::path::Path;
use std::sync::mpsc::Sender;
use std::time::Duration;

use paxos::Now;

use crate::consensus::Consensus;
use crate::disk::clock_history;
use crate::log::time::ClockHistory;
use crate::os::clock;
use crate::peers::PeerConnections;

/// The longest time that a node delays its start for the clock. chrony and systemd-timesyncd
/// usually need a few seconds once the network is up.
const WAIT_US_MAX: u64 = 30_000_000;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub struct ClockSync {
    /// Sends each new history to the thread that writes it to disk.
    file: Option<Sender<ClockHistory>>,
}

impl ClockSync {
    pub(crate) fn start(data_dir: &Path, consensus: &mut Consensus) -> io::Result<ClockSync> {
        let (history, file) = clock_history::open(data_dir)?;
        // Ask the kernel first, so that the reading cannot predate the synchronization.
        let is_synchronized = clock::is_synchronized();
        consensus.assess_clock(clock::now(), is_synchronized, history);
        if consensus.awaits_clock_synchronization() {
            tracing::warn!(
                "ignoring this host's clock until it is synchronized. If the host no longer has \
                 time synchronization, stop the node, delete {}, and start it again",
                data_dir.join(clock_history::FILE.name).display()
            );
        }
        Ok(ClockSync { file: Some(file) })
    }

    /// Waits for a limited time while a synchronized clock is needed to measure an outage.
    pub(crate) async fn wait(&self, consensus: &mut Consensus, connections: &PeerConnections) {
        let deadline_us = clock::mono_us() + WAIT_US_MAX;
        let peers = Vec::from_iter(consensus.configuration().members.keys().copied());
        let mut is_announced = false;
        while clock::mono_us() < deadline_us {
            for peer in &peers {
                consensus.adopt_peer_time(connections.handshake_info(*peer).log_time);
            }
            self.update(consensus, clock::now());
            if !consensus.needs_clock_for_outage(clock::now()) {
                return;
            }
            if !std::mem::replace(&mut is_announced, true) {
                tracing::warn!(
                    "waiting up to {} s for this host's clock to be synchronized, because no \
                     running node knows how long the cluster was down",
                    WAIT_US_MAX / 1_000_000
                );
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Call this several times a second.
    pub(crate) fn update(&self, consensus: &mut Consensus, now: Now) {
        if !consensus.is_clock_synchronized() && clock::is_synchronized() {
            tracing::info!("this host's clock is now synchronized");
            // `now` may predate the correction, so the history waits for the next call.
            return consensus.on_clock_synchronized();
        }
        if let Some((file, history)) = self.file.as_ref().zip(consensus.update_clock_history(now)) {
            // This cannot fail, because the writer thread outlives this sender.
            let _ = file.send(history);
        }
    }
}
