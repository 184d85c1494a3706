//! Each reason why a node may fail to start, on one node and on a majority. The commands must name
//! the cause, and must not replace data that may be intact. The lab tests with the same name check
//! that a real host detects each cause.

use api::start_error::{Reason, StartError};
use deploy::Kind;
use deploy::plan::RiskKind::{self, IntactData, MissingData, UnmountedVolume};
use deploy::protocol::{Cause, Data, Directory, DirectoryProblem, Survey, Volume};

use super::operator::Operator;

#[derive(Clone, Copy, PartialEq)]
enum Guard {
    /// `member rebuild` and `recover` ask about this risk.
    Asks(RiskKind),
    /// Only `recover` asks.
    RecoverAsks(RiskKind),
    /// Both commands fail.
    Rejects,
    /// The data is lost, so the advice is one of these commands.
    Replaces,
}
use Guard::{Asks, RecoverAsks, Rejects, Replaces};

type Defect = fn(&mut Survey);

fn blank(survey: &mut Survey, volume: Volume) -> &mut Survey {
    (survey.data.content, survey.data_volume) = (Data::Blank, volume);
    survey
}

fn unmounted() -> Volume {
    Volume::NotMounted { mount_point: "/var/lib/paxos".to_owned() }
}

fn directory(survey: &mut Survey, cause: Cause) {
    let location = "/var/lib/paxos".to_owned();
    survey.problems.push(DirectoryProblem { directory: Directory::Data, location, cause });
}

fn reports(survey: &mut Survey, reason: Reason) {
    survey.diagnosis = serde_json::to_string(&StartError::new(reason, "details")).ok();
}

const UNMOUNTED: Defect = |it| _ = blank(it, unmounted());

/// The cause that the commands must name, how the host shows it, and what protects the data.
const CASES: &[(&str, Defect, Guard)] = &[
    ("is not mounted at /var/lib/paxos", UNMOUNTED, Asks(UnmountedVolume)),
    // A stale copy lies below the mount point.
    ("is not mounted at /var/lib/paxos", |it| it.data_volume = unmounted(), Asks(UnmountedVolume)),
    ("the cause is unknown", |it| _ = blank(it, Volume::Unrecorded), Asks(MissingData)),
    ("where /etc/fstab expects it", |it| directory(it, Cause::Unmounted), Rejects),
    (
        "but the node last ran on the volume mounted at /var/lib",
        |it| _ = blank(it, Volume::Other { recorded: "/var/lib".into(), present: "/new".into() }),
        Asks(MissingData),
    ),
    ("is read-only", |it| directory(it, Cause::ReadOnly), Rejects),
    ("its disk is full", |it| reports(it, Reason::DiskFull), Asks(IntactData)),
    (
        "does not exist",
        |it| blank(it, Volume::Same).data.is_missing = true,
        RecoverAsks(MissingData),
    ),
    (
        "but its subdirectory paxos does",
        |it| blank(it, Volume::Same).data.nested_node = Some("paxos".into()),
        Asks(MissingData),
    ),
    ("wrong owner or mode", |it| reports(it, Reason::Permissions), Rejects),
    ("a port is in use", |it| reports(it, Reason::PortInUse), Asks(IntactData)),
    ("requires a different release", |it| reports(it, Reason::UnsupportedFormat), Asks(IntactData)),
    ("belong to another node", |it| reports(it, Reason::Foreign), RecoverAsks(IntactData)),
    ("holds no data, although its volume is mounted", |it| _ = blank(it, Volume::Same), Replaces),
    ("its data is corrupt", |it| reports(it, Reason::Corrupt), Replaces),
    ("it is fenced", |it| reports(it, Reason::Fenced), Replaces),
];

fn set_defect(ann: &Operator, numbers: &[u8], defect: Option<Defect>) {
    for number in numbers {
        let mut world = ann.world();
        let machine = world.machine(*number);
        (machine.defect, machine.cannot_start) = (defect, defect.is_some());
        machine.process.take_if(|_| defect.is_some());
    }
}

async fn check(victims: &[u8], destructive: &str) {
    let is_majority = victims.len() > 1;
    let healthy = Operator::with_cluster(3, |_| ()).await;
    for &(cause, defect, guard) in CASES {
        let ann = healthy.fork();
        let disks = || ann.each(|it| it.disk.as_ref().map(|disk| disk.identity.clone()));
        let before = disks();
        set_defect(&ann, victims, Some(defect));
        ann.wait(Default::default()).await;
        assert!(ann.ctl("start -n n1").await.prints(cause).error.is_some());
        let problems = ann.status().await.problems;
        let status = String::from_iter(problems.iter().map(|it| format!("{it}\n")));
        assert!(status.contains(cause), "{cause:?} is not in {status}");
        match guard {
            Replaces => {
                let advice = problems[0].next_command().unwrap().to_string();
                assert_eq!(advice, if is_majority { "stop --all" } else { destructive });
                ann.ctl(&advice).await.succeeds();
                ann.ctl(destructive).await.succeeds();
                ann.assert_converged().await;
                continue;
            }
            RecoverAsks(MissingData) if !is_majority => assert!(status.contains("move it back")),
            RecoverAsks(_) if !is_majority => drop(ann.ctl(destructive).await.fails(Kind::Guard)),
            RecoverAsks(risk) => drop(ann.ctl(destructive).await.asks(&[risk]).prints(cause)),
            Asks(_) | Rejects => {
                let is_destructive = |word: &&str| status.contains(word);
                assert_eq!(
                    ["recover", "rebuild", "restore "].into_iter().find(is_destructive),
                    None,
                    "{status}"
                );
                let risks = if let Asks(risk) = guard { vec![risk] } else { Vec::new() };
                assert!(ann.ctl(destructive).await.asks(&risks).prints(cause).error.is_some());
            }
        }
        set_defect(&ann, victims, None);
        ann.ctl("start").await.succeeds();
        ann.assert_converged().await;
        assert_eq!(disks(), before, "{cause}");
    }
}

#[tokio::test(start_paused = true)]
async fn each_failure_of_one_node_is_reported_and_its_advice_loses_nothing() {
    check(&[1], "member rebuild n1").await;
}

#[tokio::test(start_paused = true)]
async fn each_failure_of_a_majority_is_reported_and_its_advice_loses_nothing() {
    check(&[1, 2], "recover").await;
}

#[tokio::test(start_paused = true)]
async fn override_replaces_a_volume_that_is_gone_for_good() {
    let ann = Operator::with_cluster(3, |_| ()).await;
    set_defect(&ann, &[1], Some(UNMOUNTED));
    ann.wait(Default::default()).await;
    ann.ctl("member rebuild n1 --allow missing-data,intact-data").await.asks(&[UnmountedVolume]);
    ann.ctl("member rebuild n1 --allow unmounted-volume").await.succeeds();
    ann.assert_converged().await;
    set_defect(&ann, &[2, 3], Some(UNMOUNTED));
    ann.ctl("recover --allow unmounted-volume").await.succeeds();
    ann.assert_converged().await;
}
