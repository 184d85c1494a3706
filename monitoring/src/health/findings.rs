//! Finds the problems that one node's status reveals. Names in parentheses refer to the Prometheus
//! alert with the same threshold.

use api::format::{duration, millis, pluralize, size, used_percent};
use api::last_copy::InstallBlocker;
use api::messages::{Command, Message, Verb, message};
use api::status::{CERTIFICATE_WARNING_DAYS, NodeStatus, RESTART_WINDOW_MS};

use super::problem::{Problem, Severity};
use crate::sample::Sample;

/// Threshold for disk space usage, inode usage and usage of `store_bytes_max`, in percent
/// (PaxosDiskNearlyFull, PaxosInodesNearlyUsedUp, PaxosStoreNearlyFull).
const USED_PERCENT_MAX: u64 = 90;
/// Threshold for the 99th percentile of fsync latency (PaxosSyncSlow).
const SLOW_SYNC_US: u64 = 100_000;
/// If the leader's fsync latency is below this, we never recommend moving leadership to a follower
/// with a faster disk.
const SLOW_LEADER_US: u64 = 40_000;
/// A follower is recommended as leader only if its fsyncs are at least this many times faster than
/// the leader's.
const SLOWER_DISK_FACTOR: u64 = 4;
/// A leader counts as CPU-starved if it spends at least `SLOW_WAITING_MIN` of its time waiting for
/// a CPU, and at least `SLOW_WORKING_MIN` running.
const SLOW_WAITING_MIN: f64 = 0.5;
const SLOW_WORKING_MIN: f64 = 0.01;
/// A follower is recommended as leader only if it spends at most this fraction of its time waiting
/// for a CPU.
const FREE_WAITING_MAX: f64 = 0.1;
const CPU_STARVATION_CAUSES: &str = "competing processes or a CPU limit";
/// Restarts are reported only if there were at least this many recently (alert
/// PaxosNodeRestarting).
const RESTARTS_MIN: usize = 3;
/// A crash loop is always considered over once the node has been running this long.
const STABLE_MS: u64 = 60_000;
const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// Runs all per-node health checks on one member, and returns the problems found.
pub(super) fn check_node(status: &NodeStatus) -> impl Iterator<Item = Problem> {
    let checks = [
        check_lost_data,
        check_corruption,
        check_blocked_install,
        check_stuck,
        check_restarts,
        check_disk,
        check_last_copy,
        check_slow_sync,
        check_resignation,
        check_certificate,
        check_clock,
    ];
    checks.into_iter().filter_map(|check| Some(check(status)?.about(&status.name)))
}

/// Returns the first finding, if any, that makes this node too unreliable to count towards fault
/// tolerance.
pub(super) fn first_unreliable(status: &NodeStatus) -> Option<Problem> {
    check_node(status).find(|finding| finding.severity == Severity::Unreliable)
}

/// Reports a slow leader and recommends a replacement. `followers` are the healthy voters that
/// could replace it.
pub(super) fn check_slow_leader(leader: &NodeStatus, followers: &[&NodeStatus]) -> Option<Problem> {
    let is_eligible =
        |status: &&NodeStatus| check_disk(status).is_none() && status.resignation.is_none();
    let candidates: Vec<&NodeStatus> = followers.iter().copied().filter(is_eligible).collect();
    // Report at most one of the two problems, so that we never recommend two different leaders.
    check_slow_cpu(leader, &candidates).or_else(|| check_slower_disk(leader, &candidates))
}

/// Reports a running node whose data directory is gone (PaxosDataFolderLost).
fn check_lost_data(status: &NodeStatus) -> Option<Problem> {
    let name = &status.name;
    status.has_lost_data.then(|| {
        Problem::new(
            Severity::Unreliable,
            message!("the data directory of {name} is gone, so {name} cannot be restarted"),
        )
        .advise(message!(
            "if the directory was only moved or unmounted, put it back. Otherwise run ",
            Verb::MemberRebuild.with(name)
        ))
    })
}

/// Reports lost slots, corrupt files, or a repair within the last week (PaxosDiskDamaged).
fn check_corruption(status: &NodeStatus) -> Option<Problem> {
    let (name, scrub) = (&status.name, (!status.has_lost_data).then_some(status.scrub)?);
    if let Some(slots) = status.lost_slots() {
        return Some(
            Problem::new(
                Severity::Unreliable,
                format!(
                    "{name} lost slots {} to {} because of a corrupt file",
                    slots.start(),
                    slots.end()
                ),
            )
            .advise("it will fetch these slots as soon as it reaches a node that has them"),
        );
    }
    if scrub.corrupt_count > 0 {
        let files = pluralize(scrub.corrupt_count as usize, "corrupt file");
        return Some(
            Problem::new(
                Severity::Unreliable,
                message!("{name} has {files}, so it might fail to restart"),
            )
            .advise(message!(
                "do not stop the node, because it repairs corrupt files from memory. If this \
                 persists even though its disk has free space, run ",
                Verb::MemberRebuild.with(name)
            )),
        );
    }
    let ago = duration(scrub.repaired_ago_ms.filter(|ago_ms| *ago_ms < 7 * DAY_MS)?);
    let files = pluralize(scrub.repaired_count as usize, "corrupt file");
    Some(
        Problem::new(
            Severity::Warning,
            message!("{name} repaired {files}, most recently {ago} ago"),
        )
        .advise(message!(
            "its disk may fail again. ",
            Verb::CorruptionLogs.on(name),
            " lists the files"
        )),
    )
}

/// Reports that the node saved its previous state to a file, because that state may contain
/// acknowledged writes that the cluster lost (alert PaxosLastCopySaved).
///
/// The node itself is healthy, so this finding is only a warning and does not block restarts or
/// upgrades.
fn check_last_copy(status: &NodeStatus) -> Option<Problem> {
    let (name, file) = (&status.name, status.last_copy_file.as_ref()?);
    Some(Problem::new(Severity::Warning, message!(
            "{name} saved its previous state in {file}, because the cluster may have continued from \
             a stale disk while {name} was away. The file may hold acknowledged writes that the \
             cluster does not have"
        )).advise("copy the file to this machine, open it with `paxosctl run --from FILE`, and import \
                    the keys that you need. Then delete it on the host"))
}

/// Reports a node that cannot catch up, because it must save its current state to a file before
/// installing a snapshot, and saving has failed (alert PaxosSnapshotInstallBlocked).
fn check_blocked_install(status: &NodeStatus) -> Option<Problem> {
    let (name, blocker) = (&status.name, status.install_blocker?);
    let next_step = match blocker {
        InstallBlocker::NoSpace => {
            let needed = size(status.store_bytes.saturating_add(1 << 20));
            message!("make sure that {needed} are free, and {name} will resume automatically")
        }
        InstallBlocker::EarlierFile => {
            message!(
                "move that file out of the data directory, and {name} will resume automatically"
            )
        }
        InstallBlocker::WriteFailed | InstallBlocker::Other => {
            message!(Verb::Logs.on(name), " shows the error")
        }
    };
    Some(
        Problem::new(
            Severity::Unreliable,
            message!(
                "{name} cannot catch up: it must first save its state, which may hold acknowledged \
             writes that the cluster does not have, but {blocker}"
            ),
        )
        .advise(next_step),
    )
}

/// Reports a node that responds, but whose event loop has stopped updating its status.
fn check_stuck(status: &NodeStatus) -> Option<Problem> {
    let (name, age) = (&status.name, duration(status.age_ms));
    status.is_stuck().then(|| {
        Problem::new(
            Severity::Unreliable,
            message!("{name} is running, but its event loop has been stuck for {age}"),
        )
        .advise(restart_advice(name))
    })
}

pub(super) fn restart_advice(name: &str) -> Message {
    message!("if it stays frozen, ", Verb::Restart.on(name), " kills and restarts it")
}

/// Reports a node that has crashed repeatedly. Downgraded to a warning once the node is stable again.
fn check_restarts(status: &NodeStatus) -> Option<Problem> {
    let (name, ago_ms) = (&status.name, &status.restarts_ago_ms);
    let (first_ago_ms, last_ago_ms) = (ago_ms.iter().max()?, ago_ms.iter().min()?);
    if ago_ms.len() < RESTARTS_MIN {
        return None;
    }
    // The crash loop is over once the node has been up for three times the mean interval between
    // crashes.
    let mean_gap_ms = (first_ago_ms - last_ago_ms) / (ago_ms.len() as u64 - 1);
    let is_over = *last_ago_ms > mean_gap_ms.saturating_mul(3).min(STABLE_MS);
    let (times, minutes) = (pluralize(ago_ms.len(), "time"), RESTART_WINDOW_MS / 60_000);
    let stable_note = if is_over {
        format!(", but has been up for {}", duration(*last_ago_ms))
    } else {
        "".into()
    };
    Some(
        Problem::new(
            if is_over { Severity::Warning } else { Severity::Unreliable },
            message!("{name} restarted {times} in {minutes} minutes{stable_note}"),
        )
        .advise(message!(Verb::Logs.on(name), " shows why it crashes")),
    )
}

pub(super) fn check_modified_binary(sample: &Sample) -> Option<Problem> {
    let status = &sample.outcome.as_ref().ok()?.status;
    status.has_changed_binary.then(|| Problem::modified_installation(&sample.target.node, "binary"))
}

/// Reports a disk that has run out of space or inodes, or is about to.
fn check_disk(status: &NodeStatus) -> Option<Problem> {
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
    // The journal preallocates files, so a node can keep writing for a while after its disk fills
    // up.
    let (severity, effect) = match percent {
        _ if status.journal_is_blocked => {
            (Severity::Unreliable, format!("so {name} cannot write at all, not even deletions"))
        }
        _ if status.disk_is_full => {
            (Severity::Unreliable, format!("so {name} accepts no new data"))
        }
        100 => (Severity::Degrades, format!("so {name} will soon stop accepting new data")),
        USED_PERCENT_MAX.. => {
            (Severity::Warning, "and a node with a full disk accepts no new data".to_owned())
        }
        _ => return None,
    };
    Some(Problem::new(severity, message!("the disk of {name} {state}, {effect}")).advise(message!(
        "delete {file_size} files from that disk. In the data directory, only `replaced-*` is \
             safe to delete. ",
        Verb::Exec.on(name).with(format!("df {df_option}")),
        " shows the disk usage"
    )))
}

/// Reports why the leader is in read-only mode, in which only reads and deletions work (alert
/// PaxosReadOnly).
pub(super) fn check_read_only(leader: &NodeStatus, members: &[&NodeStatus]) -> Option<Problem> {
    let has_full_disk = members.iter().any(|status| status.disk_is_full);
    let (cause, next_step) = if !has_full_disk && members.iter().any(|it| it.has_lost_data) {
        (
            "the quorum depends on a node that has lost its data directory",
            "writes resume once a majority of voters is running with its data",
        )
    } else {
        (
            "disks are full",
            "delete unneeded keys (`paxosctl call DEL KEY`) or other files on these disks. Writes \
             then resume without a restart",
        )
    };
    leader.is_read_only.then(|| {
        Problem::new(
            Severity::RejectsWrites,
            message!("read-only: {cause}, so only reads and deletions work"),
        )
        .advise(next_step)
    })
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Shortage {
    Full,
    RejectedAgoMs(u64),
    NearlyFull,
}

/// Reports the nodes whose memory limit the dataset is near or at (alert PaxosStoreFull). All nodes
/// hold the same data, so those with the same shortage share a problem. `rejected_ago_ms` returns
/// the time since a write was last rejected because of a node's limit.
pub(super) fn check_memory<'a>(
    members: impl Iterator<Item = &'a NodeStatus>,
    rejected_ago_ms: impl Fn(&NodeStatus) -> Option<u64>,
) -> Vec<Problem> {
    let shortage_of = |status: &NodeStatus| {
        let limit = status.store_limit_bytes;
        let percent = used_percent(limit.saturating_sub(status.store_bytes), limit)?;
        // A node's limit has an effect on writes only while it is connected to the leader.
        (status.is_memory_full() && status.leader.is_some())
            .then_some(Shortage::Full)
            .or(rejected_ago_ms(status).map(Shortage::RejectedAgoMs))
            .or((percent >= USED_PERCENT_MAX).then_some(Shortage::NearlyFull))
    };
    let mut affected = Vec::from_iter(members.filter_map(|it| Some((shortage_of(it)?, it))));
    affected.sort_by_key(|(kind, _)| *kind);
    affected.chunk_by(|one, other| one.0 == other.0).filter_map(memory_problem).collect()
}

fn memory_problem(affected: &[(Shortage, &NodeStatus)]) -> Option<Problem> {
    let (kind, lowest) = *affected.iter().min_by_key(|(_, status)| status.store_limit_bytes)?;
    let names = Vec::from_iter(affected.iter().map(|(_, status)| &*status.name)).join(", ");
    let (has, up) = match affected.len() {
        1 => ("has", format!("up -n {names}")),
        _ => ("have", "up".to_owned()),
    };
    let what = match kind {
        Shortage::Full => format!("writes are rejected: {names} {has} no memory for more data"),
        Shortage::RejectedAgoMs(ms) => {
            format!("a write was rejected {} ago: {names} had no memory for it", duration(ms))
        }
        Shortage::NearlyFull => format!("{names} will soon run out of memory for data"),
    };
    let severity =
        if kind == Shortage::NearlyFull { Severity::Warning } else { Severity::RejectsWrites };
    let (bytes, limit) = (size(lowest.store_bytes), size(lowest.store_limit_bytes));
    Some(Problem::new(severity, format!("{what} ({bytes} of data, limit {limit})")).advise(message!(
        Command::from(Verb::DebugMemory),
        " shows which keys use the memory. Delete some, or raise `store_bytes_max` and apply it with \
         `{up}`. If the reported limit is below that setting, the host needs more free memory"
    )))
}

/// Reports a disk whose p99 fsync latency is at least [`SLOW_SYNC_US`].
fn check_slow_sync(status: &NodeStatus) -> Option<Problem> {
    let latency =
        status.sync_p99_us.filter(|latency_us| *latency_us >= SLOW_SYNC_US).map(millis)?;
    let name = &status.name;
    Some(
        Problem::new(
            Severity::Warning,
            message!(
                "the disk of {name} is slow: fsync takes {latency} (99th percentile over the last \
             minute)"
            ),
        )
        .advise(message!(Verb::Check.on(name), " benchmarks the disk")),
    )
}

/// Reports a certificate that has expired or expires soon (PaxosCertificateExpiresSoon).
fn check_certificate(status: &NodeStatus) -> Option<Problem> {
    let name = &status.name;
    let left_ms = status.certificate_expires_ms?.saturating_sub(status.time_ms);
    let (severity, state) = match left_ms.div_ceil(DAY_MS) {
        0 => (Severity::Degrades, "has expired, so clients refuse to connect".to_owned()),
        days @ ..=CERTIFICATE_WARNING_DAYS => {
            (Severity::Warning, format!("expires within {}", pluralize(days as usize, "day")))
        }
        _ => return None,
    };
    Some(Problem::new(severity, message!("the certificate of {name} {state}")).advise(message!(Verb::UpNoRestart.on(name), " replaces it without a restart. If the inventory uses your own certificate files, renew them first")))
}

/// Reports a node that ignores its wall clock.
fn check_clock(status: &NodeStatus) -> Option<Problem> {
    let name = &status.name;
    status.awaits_clock_synchronization.then(|| {
        let cause = message!(
            "the clock of {name} has not been synchronized since its host booted. While that holds \
             for a majority, keys with an absolute expiry time can expire late"
        );
        Problem::new(Severity::Warning, cause)
            .advise(message!("check chrony or systemd-timesyncd on the host of {name}"))
    })
}

/// Reports a previous leader that stepped down because it was slow.
fn check_resignation(status: &NodeStatus) -> Option<Problem> {
    let (name, why) = (&status.name, status.resignation?);
    let ago = duration(status.time_ms.saturating_sub(why.time_ms));
    let causes = if why.was_cpu_starved() {
        CPU_STARVATION_CAUSES
    } else {
        "network latency or packet loss"
    };
    Some(
        Problem::new(
            Severity::Warning,
            message!("{name} stepped down as leader {ago} ago, because {why}"),
        )
        .advise(message!("check the host of {name} for {causes}")),
    )
}

/// Recommends a leadership transfer if the leader spends most of its time waiting for a CPU and one
/// of the `candidates` does not (alert PaxosLeaderSlow). If all nodes are CPU-starved, as on a
/// single busy machine, a different leader would not help. A starved leader that has little work to
/// do is not reported, because it steps down automatically.
fn check_slow_cpu(leader: &NodeStatus, candidates: &[&NodeStatus]) -> Option<Problem> {
    let leader_load = leader.loop_load?;
    let is_starved =
        leader_load.waiting >= SLOW_WAITING_MIN && leader_load.working >= SLOW_WORKING_MIN;
    let loads = candidates.iter().filter_map(|status| Some((status, status.loop_load?)));
    let not_starved = loads.filter(|(_, load)| load.waiting <= load.working.min(FREE_WAITING_MAX));
    let (successor, _) = not_starved.min_by(|(_, a), (_, b)| a.waiting.total_cmp(&b.waiting))?;
    let (name, successor, percent) = (&leader.name, &successor.name, leader_load.waiting * 100.0);
    is_starved.then(|| {
        Problem::new(Severity::Degrades, message!(
            "the leader {name} is slow, because it is waiting for a CPU {percent:.0}% of the time"
        )).advise(message!(
            Verb::MemberLead.with(successor),
            " speeds up requests. Then check the host of {name} for {CPU_STARVATION_CAUSES}"
        ))
    })
}

/// Recommends the candidate with the fastest disk, if the leader's disk is much slower.
fn check_slower_disk(leader: &NodeStatus, candidates: &[&NodeStatus]) -> Option<Problem> {
    let leader_us = leader.sync_p99_us?;
    let sync_times =
        candidates.iter().filter_map(|status| Some((status.sync_p99_us?, &status.name)));
    let (other_us, other) = sync_times.min()?;
    let (name, latency, other_latency) = (&leader.name, millis(leader_us), millis(other_us));
    let too_slow_us = SLOW_LEADER_US.max(other_us.saturating_mul(SLOWER_DISK_FACTOR));
    (leader_us >= too_slow_us).then(|| {
        Problem::new(
            Severity::Warning,
            message!(
                "the leader {name} has a slower disk than {other} (fsync takes {latency}, versus \
             {other_latency} on {other})"
            ),
        )
        .advise(message!(Verb::MemberLead.with(other), " speeds up writes"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_is_reported_30_days_before_it_expires() {
        let on_day = |day: u64, certificate_expires_ms| {
            let (name, time_ms) = ("n1".to_owned(), day * DAY_MS);
            let status = NodeStatus { name, time_ms, certificate_expires_ms, ..Default::default() };
            check_node(&status).next().map(|finding| (finding.severity, finding.cause.to_string()))
        };
        let expires_ms = Some(100 * DAY_MS);
        assert_eq!((on_day(69, expires_ms), on_day(200, None)), (None, None));
        let soon = "the certificate of n1 expires within 30 days".to_owned();
        assert_eq!(on_day(70, expires_ms), Some((Severity::Warning, soon)));
        assert_eq!(on_day(101, expires_ms).unwrap().0, Severity::Degrades);
    }
}
