//! Turns the statistics that the nodes report into findings: what is wrong, how bad it is, and what
//! the operator can do. A comment names the alert that has the same limit.

use api::format::{counted, duration, mebibytes, millis, used_percent};
use api::last_copy::InstallBlocker;
use api::messages::{Message, Verb, message};
use api::status::{CERTIFICATE_WARNING_DAYS, NodeStatus, RESTARTS_WITHIN_MS};

use super::hint::Hint;
use crate::sample::Sample;

/// The most urgent first. Each severity except `Advice` makes the cluster degraded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Severity {
    /// Clients get `OOM` for writes that add data.
    RefusesWrites,
    /// The node adds no redundancy.
    Unreliable,
    Degrades,
    Advice,
}

/// Something that is wrong with a node. It is displayed as a hint, with the next step.
pub struct Finding {
    pub(super) severity: Severity,
    /// What is wrong, and where.
    pub what: Message,
    pub(super) next_step: Message,
    /// True if `next_step` names `paxosctl up`.
    pub(super) needs_up: bool,
}

impl Finding {
    /// A `part` of the installation on the host `name`, such as its program, was changed.
    pub fn changed(name: &str, part: &str) -> Finding {
        Finding {
            severity: Severity::Advice,
            what: message!(
                "the node {part} on {name} was changed or deleted after its installation"
            )
            .about(name),
            needs_up: true,
            next_step: message!(
                "find out who has done this. ",
                Verb::Up.on(name),
                " installs it again"
            ),
        }
    }

    pub fn hint(&self) -> Hint {
        let (what, next_step) = (self.what.clone(), self.next_step.clone());
        match self.needs_up {
            true => Hint::with_up_or_start(what, next_step),
            false => message!(what, ": ", next_step).into(),
        }
    }
}

/// Limit for the used space and inodes of a disk, and for the used part of `store_bytes_max`, in
/// per cent (PaxosDiskNearlyFull, PaxosInodesNearlyUsedUp, PaxosStoreNearlyFull).
const USED_PERCENT_MAX: u64 = 90;
/// Limit for the 99th percentile of the sync times (PaxosSyncSlow).
const SLOW_SYNC_US: u64 = 100_000;
/// If the leader's syncs take less time than this, do not recommend a follower with a faster disk.
const SLOW_LEADER_US: u64 = 40_000;
/// A follower is recommended only if its syncs are this many times as fast as the leader's.
const SLOWER_DISK_FACTOR: u64 = 4;
/// A slow leader waits for a processor, and works, for at least these shares of the time.
const SLOW_WAITING_MIN: f64 = 0.5;
const SLOW_WORKING_MIN: f64 = 0.01;
/// A follower that could lead instead waits for at most this share of the time.
const FREE_WAITING_MAX: f64 = 0.1;
const PROCESSOR_SUSPECTS: &str = "other programs or a CPU limit";
/// Fewer restarts than this are no finding (PaxosNodeRestarting).
const RESTARTS_MIN: usize = 3;
/// A series of crashes is over at the latest when the node has run for this time.
const STABLE_MS: u64 = 60_000;
const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// Returns the findings about one member.
pub(super) fn of_node(status: &NodeStatus) -> impl Iterator<Item = Finding> {
    let checks = [
        lost_data,
        damage,
        blocked_install,
        stuck,
        restarts,
        disk,
        last_copy,
        slow_sync,
        resignation,
        certificate,
    ];
    checks.into_iter().filter_map(|check| check(status))
}

/// Returns the first finding because of which this node adds no redundancy.
pub(super) fn unreliable(status: &NodeStatus) -> Option<Finding> {
    of_node(status).find(|finding| finding.severity == Severity::Unreliable)
}

/// `followers` are the healthy voters that could replace the leader.
pub(super) fn slow_leader(leader: &NodeStatus, followers: &[&NodeStatus]) -> Option<Finding> {
    let is_fit = |status: &&NodeStatus| disk(status).is_none() && status.resignation.is_none();
    let candidates: Vec<&NodeStatus> = followers.iter().copied().filter(is_fit).collect();
    // Recommend only one new leader.
    slow_processor(leader, &candidates).or_else(|| slower_disk(leader, &candidates))
}

/// Reports a running node whose data folder is gone (PaxosDataFolderLost).
fn lost_data(status: &NodeStatus) -> Option<Finding> {
    let name = &status.name;
    status.has_lost_data.then(|| Finding {
        severity: Severity::Unreliable,
        what: message!("the data folder of {name} is gone, so {name} cannot start again")
            .about(name),
        needs_up: false,
        next_step: message!(
            "if the folder was only moved or unmounted, put it back. Otherwise run ",
            Verb::MemberRebuild.with(name)
        ),
    })
}

/// Reports lost slots, damaged files, or a repair in the last week (PaxosDiskDamaged).
fn damage(status: &NodeStatus) -> Option<Finding> {
    let (name, scrub) = (&status.name, status.scrub.filter(|_| !status.has_lost_data)?);
    if let Some(slots) = status.lost_slots() {
        return Some(Finding {
            severity: Severity::Unreliable,
            what: Message::from(format!(
                "{name} has lost the slots {} to {} with a damaged file",
                slots.start(),
                slots.end()
            ))
            .about(name),
            needs_up: false,
            next_step: "it fetches them as soon as it reaches a node that has them".into(),
        });
    }
    if scrub.damaged_count > 0 {
        let files = counted(scrub.damaged_count as usize, "damaged file");
        return Some(Finding {
            severity: Severity::Unreliable,
            what: message!("{name} has {files}, so it may not start again").about(name),
            needs_up: false,
            next_step: message!(
                "do not stop it, because it repairs them from its memory. If this lasts although \
                 its disk has space, run ",
                Verb::MemberRebuild.with(name)
            ),
        });
    }
    let ago = duration(scrub.repaired_ago_ms.filter(|ago_ms| *ago_ms < 7 * DAY_MS)?);
    let files = counted(scrub.repaired_count as usize, "damaged file");
    Some(Finding {
        severity: Severity::Advice,
        what: message!("{name} has repaired {files}, last {ago} ago"),
        needs_up: false,
        next_step: message!(
            "its disk may fail again. ",
            Verb::DamageLogs.on(name),
            " names the files"
        ),
    })
}

/// Reports a saved state (PaxosLastCopySaved). The node itself is healthy, so this is only advice,
/// and does not block restarts or upgrades.
fn last_copy(status: &NodeStatus) -> Option<Finding> {
    let (name, file) = (&status.name, status.last_copy_file.as_ref()?);
    Some(Finding {
        severity: Severity::Advice,
        what: message!(
            "{name} saved its previous state in {file}, because the cluster may have continued from \
             a stale disk while {name} was away. The file may hold acknowledged writes that the \
             cluster does not have"
        ),
        needs_up: false,
        next_step:
            "copy it to this machine, open it with `paxosctl run --from FILE`, and import the \
                    keys that you need. Then delete it on the host"
                .into(),
    })
}

/// Reports a node that cannot save its state before it catches up (PaxosSnapshotInstallBlocked).
fn blocked_install(status: &NodeStatus) -> Option<Finding> {
    let (name, blocker) = (&status.name, status.install_blocker?);
    let next_step = match blocker {
        InstallBlocker::NoSpace => {
            let needed = mebibytes(status.store_bytes.saturating_add(1 << 20));
            message!("make sure that {needed} are free, and {name} continues by itself")
        }
        InstallBlocker::EarlierFile => {
            message!("move that file out of the data directory, and {name} continues by itself")
        }
        InstallBlocker::WriteFailed | InstallBlocker::Other => {
            message!(Verb::Logs.on(name), " shows the error")
        }
    };
    Some(Finding {
        severity: Severity::Unreliable,
        what: message!(
            "{name} does not catch up: it must first save its state, which may hold acknowledged \
             writes that the cluster does not have, but {blocker}"
        ),
        needs_up: false,
        next_step,
    })
}

/// Reports a node that answers, but whose event loop no longer updates its status.
fn stuck(status: &NodeStatus) -> Option<Finding> {
    let (name, age) = (&status.name, duration(status.age_ms));
    status.is_stuck().then(|| Finding {
        severity: Severity::Unreliable,
        what: message!("{name} runs, but its event loop has been stuck for {age}"),
        needs_up: false,
        next_step: restart_if_frozen(name),
    })
}

pub(super) fn restart_if_frozen(name: &str) -> Message {
    message!("if it stays frozen, ", Verb::Restart.on(name), " ends it and starts it again")
}

/// Reports a node that has crashed repeatedly. This is only advice once the node runs stably again.
fn restarts(status: &NodeStatus) -> Option<Finding> {
    let (name, ago_ms) = (&status.name, &status.restarts_ago_ms);
    let (first_ago_ms, last_ago_ms) = (ago_ms.iter().max()?, ago_ms.iter().min()?);
    if ago_ms.len() < RESTARTS_MIN {
        return None;
    }
    // The series is over when the node has run three times as long as between two crashes.
    let mean_gap_ms = (first_ago_ms - last_ago_ms) / (ago_ms.len() as u64 - 1);
    let is_over = *last_ago_ms > mean_gap_ms.saturating_mul(3).min(STABLE_MS);
    let (times, minutes) = (counted(ago_ms.len(), "time"), RESTARTS_WITHIN_MS / 60_000);
    let stable_note =
        if is_over { format!(", but has run for {}", duration(*last_ago_ms)) } else { "".into() };
    Some(Finding {
        severity: if is_over { Severity::Advice } else { Severity::Unreliable },
        what: message!("{name} restarted {times} in {minutes} minutes{stable_note}"),
        needs_up: false,
        next_step: message!(Verb::Logs.on(name), " shows why it crashes"),
    })
}

pub(super) fn changed_program(sample: &Sample) -> Option<Finding> {
    let status = &sample.outcome.as_ref().ok()?.status;
    status.has_changed_program.then(|| Finding::changed(&sample.target.node, "program"))
}

/// Reports a disk whose space or inodes are used up, or nearly so.
fn disk(status: &NodeStatus) -> Option<Finding> {
    let name = &status.name;
    let space_percent = used_percent(status.disk_free_bytes, status.disk_total_bytes).unwrap_or(0);
    let inode_percent =
        used_percent(status.disk_free_inodes, status.disk_total_inodes).unwrap_or(0);
    let percent = space_percent.max(inode_percent);
    let inodes_are_scarcer = inode_percent > space_percent;
    let is_full = percent == 100 || status.disk_is_full;
    let (state, file_size, df_option) = match (inodes_are_scarcer, is_full) {
        (true, true) if inode_percent == 100 => ("has no inodes left".to_owned(), "small", "-i"),
        (true, false) => (format!("has used {inode_percent}% of its inodes"), "small", "-i"),
        (_, true) => ("is full".to_owned(), "large", "-h"),
        (false, false) => (format!("is {space_percent}% full"), "large", "-h"),
    };
    // The journal has files in reserve. So a node still writes for a while after its disk is full.
    let (severity, effect) = match percent {
        _ if status.journal_is_blocked => {
            (Severity::Unreliable, format!("so {name} cannot write at all, not even deletions"))
        }
        _ if status.disk_is_full => (Severity::Unreliable, format!("so {name} takes no new data")),
        100 => (Severity::Degrades, format!("so {name} will soon take no new data")),
        USED_PERCENT_MAX.. => (Severity::Advice, "and a full disk takes no new data".to_owned()),
        _ => return None,
    };
    Some(Finding {
        severity,
        what: message!("the disk of {name} {state}, {effect}"),
        needs_up: false,
        next_step: message!(
            "delete {file_size} files on it, but in the data folder only `replaced-*`. ",
            Verb::Exec.on(name).with(format!("df {df_option}")),
            " shows the disks"
        ),
    })
}

/// Reports why the leader refuses writes that add data (PaxosReadOnly).
pub(super) fn read_only(leader: &NodeStatus, members: &[&NodeStatus]) -> Option<Finding> {
    let has_full_disk = members.iter().any(|status| status.disk_is_full);
    let (cause, next_step) = if !has_full_disk && members.iter().any(|it| it.has_lost_data) {
        (
            "the quorum needs a node without a data folder",
            "writes work again when a majority runs with its data",
        )
    } else {
        (
            "disks are full",
            "delete keys that are not needed (`paxosctl call DEL KEY`), or other files on these \
             disks. Writes then work again without a restart",
        )
    };
    leader.is_read_only.then(|| Finding {
        severity: Severity::RefusesWrites,
        what: message!("read-only: {cause}, so only reads and deletions work"),
        needs_up: false,
        next_step: next_step.into(),
    })
}

/// Reports data near or at the memory limit (PaxosStoreFull).
/// `refused_ago_ms` is the time since the limit of this node has refused a write.
pub(super) fn memory(status: &NodeStatus, refused_ago_ms: Option<u64>) -> Option<Finding> {
    let (name, bytes, limit) = (&status.name, status.store_bytes, status.store_limit_bytes);
    let percent = used_percent(limit.saturating_sub(bytes), limit)?;
    // The limit of a node counts only while the node is connected to the leader.
    let (severity, what) = if status.lacks_memory() && status.leader.is_some() {
        (Severity::RefusesWrites, format!("writes are refused: {name} has no memory for more data"))
    } else if let Some(ago) = refused_ago_ms.map(duration) {
        let what = format!("a write was refused {ago} ago: {name} had no memory for it");
        (Severity::RefusesWrites, what)
    } else if percent >= USED_PERCENT_MAX {
        (Severity::Advice, format!("{name} will soon have no memory for more data"))
    } else {
        return None;
    };
    Some(Finding {
        severity,
        what: format!("{what} ({} of data, limit {})", mebibytes(bytes), mebibytes(limit)).into(),
        needs_up: true,
        next_step: message!(
            "delete keys, or raise `store_bytes_max` and run ",
            Verb::Up.on(name),
            ". If the limit is lower than this setting, the host needs more free memory"
        ),
    })
}

/// Reports a disk whose syncs take at least [`SLOW_SYNC_US`].
fn slow_sync(status: &NodeStatus) -> Option<Finding> {
    let took = status.sync_p99_us.filter(|took_us| *took_us >= SLOW_SYNC_US).map(millis)?;
    let name = &status.name;
    Some(Finding {
        severity: Severity::Advice,
        what: message!(
            "the disk of {name} is slow: a sync takes {took} (99th percentile of the last minute)"
        ),
        needs_up: false,
        next_step: message!(Verb::Check.on(name), " measures the disk"),
    })
}

/// Reports a certificate that has expired or expires soon (PaxosCertificateExpiresSoon).
fn certificate(status: &NodeStatus) -> Option<Finding> {
    let name = &status.name;
    let left_ms = status.certificate_expires_ms?.saturating_sub(status.time_ms);
    let (severity, state) = match left_ms.div_ceil(DAY_MS) {
        0 => (Severity::Degrades, "has expired, so clients refuse to connect".to_owned()),
        days @ ..=CERTIFICATE_WARNING_DAYS => {
            (Severity::Advice, format!("expires within {}", counted(days as usize, "day")))
        }
        _ => return None,
    };
    Some(Finding {
        needs_up: true,
        severity,
        what: message!("the certificate of {name} {state}").about(name),
        next_step: "`paxosctl up` replaces it without a restart. If the inventory names your own \
                    certificate files, renew them first"
            .into(),
    })
}

/// Reports a former leader that was left because it was slow.
fn resignation(status: &NodeStatus) -> Option<Finding> {
    let (name, why) = (&status.name, status.resignation?);
    let ago = duration(status.time_ms.saturating_sub(why.time_ms));
    let suspects =
        if why.lacked_processor() { PROCESSOR_SUSPECTS } else { "delays or lost packets" };
    Some(Finding {
        severity: Severity::Advice,
        what: message!("{name} gave up the leadership {ago} ago, because {why}"),
        needs_up: false,
        next_step: message!("look for {suspects} on the host of {name}"),
    })
}

/// Recommends another leader if this one mostly waits for a processor, and a candidate does not
/// (PaxosLeaderSlow). If all nodes wait, as on one busy machine, another leader would not help.
/// A leader with little work does not need this advice: it resigns by itself.
fn slow_processor(leader: &NodeStatus, candidates: &[&NodeStatus]) -> Option<Finding> {
    let leader_load = leader.loop_load?;
    let is_starved =
        leader_load.waiting >= SLOW_WAITING_MIN && leader_load.working >= SLOW_WORKING_MIN;
    let loads = candidates.iter().filter_map(|status| Some((status, status.loop_load?)));
    let unhindered = loads.filter(|(_, load)| load.waiting <= load.working.min(FREE_WAITING_MAX));
    let (successor, _) = unhindered.min_by(|(_, a), (_, b)| a.waiting.total_cmp(&b.waiting))?;
    let (name, successor, percent) = (&leader.name, &successor.name, leader_load.waiting * 100.0);
    is_starved.then(|| Finding {
        severity: Severity::Degrades,
        what: message!(
            "{name} leads but is slow, because it waits for a processor {percent:.0}% of the time"
        ),
        needs_up: false,
        next_step: message!(
            Verb::MemberLead.with(successor),
            " makes requests faster. Then look for {PROCESSOR_SUSPECTS} on the host of {name}"
        ),
    })
}

/// Recommends the candidate with the fastest disk, if the disk of the leader is much slower.
fn slower_disk(leader: &NodeStatus, candidates: &[&NodeStatus]) -> Option<Finding> {
    let leader_us = leader.sync_p99_us?;
    let sync_times =
        candidates.iter().filter_map(|status| Some((status.sync_p99_us?, &status.name)));
    let (other_us, other) = sync_times.min()?;
    let (name, took, other_took) = (&leader.name, millis(leader_us), millis(other_us));
    let too_slow_us = SLOW_LEADER_US.max(other_us.saturating_mul(SLOWER_DISK_FACTOR));
    (leader_us >= too_slow_us).then(|| Finding {
        severity: Severity::Advice,
        what: message!(
            "the disk of the leader {name} is slower than that of {other} (a sync takes {took}, on \
             {other} {other_took})"
        ),
        needs_up: false,
        next_step: message!(Verb::MemberLead.with(other), " makes writes faster"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_is_named_30_days_before_it_expires() {
        let on_day = |day: u64, certificate_expires_ms| {
            let (name, time_ms) = ("n1".to_owned(), day * DAY_MS);
            let status = NodeStatus { name, time_ms, certificate_expires_ms, ..Default::default() };
            of_node(&status).next().map(|finding| (finding.severity, finding.what.to_string()))
        };
        let expires_ms = Some(100 * DAY_MS);
        assert_eq!((on_day(69, expires_ms), on_day(200, None)), (None, None));
        let soon = "the certificate of n1 expires within 30 days".to_owned();
        assert_eq!(on_day(70, expires_ms), Some((Severity::Advice, soon)));
        assert_eq!(on_day(101, expires_ms).unwrap().0, Severity::Degrades);
    }
}
