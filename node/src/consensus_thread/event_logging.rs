//! Logs the replica's events: important ones at `info` level, details at `debug`.

use api::format::duration;
use paxos::{Deposed, Note};

use crate::log::time::{OUTAGE_MS_MAX, Outage};

pub(super) fn reason(deposed: Deposed) -> &'static str {
    match deposed {
        Deposed::Nacked | Deposed::OwnPromise | Deposed::Superseded => {
            "other nodes elected a new leader"
        }
        Deposed::LostQuorum => "lost quorum",
        Deposed::HigherId => "a node with a higher id is available",
        Deposed::GaveUp => "an election failed",
        Deposed::NewConfiguration => "the membership changed",
        Deposed::TransferredLeadership => "leadership transfer",
    }
}

pub(super) fn log(note: &Note) {
    match note {
        Note::Preparing { ballot } => tracing::debug!(%ballot, "starting phase 1"),
        Note::Elected { ballot, adopted, noops, phase1_us } => {
            tracing::info!(%ballot, adopted, noops, phase1_us, "this node leads");
        }
        Note::Following { leader: None, .. } => tracing::info!("no known leader"),
        Note::Released { ballot, to } => {
            tracing::info!(%ballot, %to, "stepped down and asked another node to take over as leader");
        }
        Note::BetterConnected { to } => {
            tracing::warn!(%to, "another node can reach more members and should be the leader; check the network");
        }
        Note::TransferTimedOut { to } => {
            tracing::warn!(%to, "the new leader was not elected in time; this node may become leader again");
        }
        Note::ConfigurationKnown { number, slot } => {
            tracing::info!(number, %slot, "a new cluster configuration is in effect");
        }
        Note::ConfigurationAdopted { number, slot } => {
            tracing::info!(number, %slot, "completing a configuration change started by an earlier leader");
        }
        Note::Removed { number } => {
            tracing::warn!(number, "this node was removed from the cluster; stopping");
        }
        Note::MarkedChosen { .. } | Note::Tallied { .. } => {}
        _ => tracing::debug!(?note, "protocol event"),
    }
}

pub(super) fn log_outage(outage: Outage) {
    let counted = duration(outage.counted_ms());
    let reason = match outage {
        Outage::Counted { ms } => {
            let length = duration(ms);
            return tracing::warn!(
                "the outage counts against TTLs: a leader was last known to be active {length} \
                 ago, so every TTL is shortened by {counted}"
            );
        }
        Outage::Restored { .. } => {
            return tracing::info!(
                "the backup's age counts against TTLs: every TTL is shortened by {counted}"
            );
        }
        Outage::TooLong { ms } => format!(
            "according to the clocks, a leader was last active {} ago, and the limit is {}",
            duration(ms),
            duration(OUTAGE_MS_MAX)
        ),
        Outage::Negative { ms } => {
            format!("the clocks are {} behind the timestamp of the latest log entry", duration(ms))
        }
        Outage::Unconfirmed { ms } => format!(
            "this host's clock shows an outage of {}, but a majority of the clocks must agree and \
             be synchronized, both before and after the outage",
            duration(ms)
        ),
    };
    tracing::warn!(
        "the outage does not count against TTLs: {reason}. Keys keep the TTL that they had before \
         the outage. Check the clocks with `paxosctl check`"
    );
}
