//! Logs the events of the replica: important events at the level `info`, and details as `debug`.

use paxos::{Deposed, Note};

use crate::log::time::{OUTAGE_MS_MAX, UncountedOutage};

pub(super) fn reason(deposed: Deposed) -> &'static str {
    match deposed {
        Deposed::Nacked | Deposed::OwnPromise | Deposed::Outvoted => "others elected a new leader",
        Deposed::LostQuorum => "lost quorum",
        Deposed::HigherId => "a node with a higher id is available",
        Deposed::GaveUp => "an election did not succeed",
        Deposed::NewConfiguration => "the membership changed",
        Deposed::HandedOver => "leadership transfer",
    }
}

pub(super) fn log(note: &Note) {
    match note {
        Note::Preparing { ballot } => tracing::debug!(%ballot, "phase 1 begins"),
        Note::Elected { ballot, adopted, noops, phase1_us } => {
            tracing::info!(%ballot, adopted, noops, phase1_us, "this node leads");
        }
        Note::Following { leader: None, .. } => tracing::info!("this node knows no leader"),
        Note::Released { ballot, to } => {
            tracing::info!(%ballot, %to, "gave up the leadership and asked another node to lead");
        }
        Note::BetterConnected { to } => {
            tracing::warn!(%to, "another node reaches more members and should lead; check the network");
        }
        Note::HandoverGivenUp { to } => {
            tracing::warn!(%to, "the new leader was not elected in time; this node may lead again");
        }
        Note::ConfigurationKnown { number, slot } => {
            tracing::info!(number, %slot, "a new cluster configuration is in effect");
        }
        Note::ConfigurationAdopted { number, slot } => {
            tracing::info!(number, %slot, "finishing a configuration change of an earlier leader");
        }
        Note::Removed { number } => {
            tracing::warn!(number, "this node was removed from the cluster: it stops");
        }
        Note::MarkedChosen { .. } | Note::Tallied { .. } => {}
        _ => tracing::debug!(?note, "an event of the protocol"),
    }
}

pub(super) fn log_uncounted(outage: UncountedOutage) {
    const DAY_MS: u64 = 24 * 3_600_000;
    let what = match outage {
        UncountedOutage::TooLong { ms } => format!(
            "by the clocks, the last known activity of a leader was {} days ago, and the limit is \
             {} days",
            ms / DAY_MS,
            OUTAGE_MS_MAX / DAY_MS
        ),
        UncountedOutage::Negative { ms } => {
            format!("the clocks are {} s before the time of the newest log entry", ms / 1_000)
        }
    };
    tracing::warn!(
        "the outage does not count against TTLs: {what}. Keys keep the TTL that they had before \
         the outage. Check the clocks of all hosts"
    );
}
