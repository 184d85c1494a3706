//! Puts the hosts into each state for which `status` has advice, and follows it literally.

use deploy::Kind;
use deploy::protocol::{Cause, Directory, DirectoryProblem, Survey, Volume};

use super::operator::{Operator, node};
use super::world::{GATEWAY, MONITOR};

async fn whole_system() -> Operator {
    Operator::with_cluster(3, |it| (it.has_gateway, it.has_monitor) = (true, true)).await
}

/// Each step is a part of the first problem's cause, and the command that `status` must suggest.
async fn follow(ann: &Operator, steps: &[(&str, &str)]) {
    for (cause, command) in steps {
        assert_eq!(ann.advice(cause).await, *command);
        ann.ctl(&format!("{command} --allow disconnect")).await.succeeds();
    }
    ann.assert_converged().await;
    assert_eq!(ann.status().await.problems, []);
}

fn freeze(ann: &Operator, number: u8) {
    ann.world().machine(number).process.as_mut().unwrap().is_frozen = true;
}

#[tokio::test(start_paused = true)]
async fn stopped_hosts_are_started() {
    let ann = whole_system().await;
    ann.ctl("stop -n n1").await.succeeds();
    follow(&ann, &[("n1 was stopped by an operator", "start -n n1")]).await;
    ann.ctl("stop -n gw").await.succeeds();
    ann.ctl("up").await.succeeds();
    follow(&ann, &[("gw was stopped by an operator", "start -n gw")]).await;
    ann.ctl("stop --all").await.succeeds();
    follow(&ann, &[("n1, n2, n3 and 2 more were stopped by an operator", "start")]).await;
}

#[tokio::test(start_paused = true)]
async fn killed_and_frozen_processes_are_started_again() {
    let ann = whole_system().await;
    for (number, name) in [(2, "n2"), (GATEWAY, "gw"), (MONITOR, "monitor")] {
        ann.world().machine(number).process = None;
        follow(&ann, &[(&format!("{name} is down"), &format!("start -n {name}"))]).await;
        freeze(&ann, number);
        let cause = format!("{name} is running, but not responding");
        follow(&ann, &[(&cause, &format!("restart -n {name}"))]).await;
    }
    [2, 3].into_iter().for_each(|number| freeze(&ann, number));
    let stop = ("is running, but not responding", "stop -n n2,n3 --accept-quorum-loss");
    follow(&ann, &[stop, ("n2 and n3 were stopped by an operator", "start -n n2,n3")]).await;
}

#[tokio::test(start_paused = true)]
async fn missing_and_outdated_services_are_installed() {
    let mut ann = whole_system().await;
    ann.ctl("destroy -n gw").await.succeeds();
    follow(&ann, &[("gw is not installed", "up")]).await;

    ann.world().machine(GATEWAY).has_lasting_clients = true;
    ann.declared.release = 'b';
    ann.ctl("up -n n1,n2,n3").await.succeeds();
    let steps = [
        ("gw runs a different release", "up -n gw"),
        ("gw is still draining", "restart -n gw"),
        ("monitor runs a different release", "up -n monitor"),
    ];
    follow(&ann, &steps).await;
}

#[tokio::test(start_paused = true)]
async fn hosts_without_power_get_no_command_that_loses_data() {
    let mut ann = whole_system().await;
    for (numbers, cause) in
        [(&[MONITOR][..], "monitor does not respond"), (&[2, 3], "n2 and n3 respond to neither")]
    {
        numbers.iter().for_each(|it| ann.world().machine(*it).power_off());
        assert_eq!(ann.advice(cause).await, "");
        numbers.iter().for_each(|it| ann.world().machine(*it).power_on());
        follow(&ann, &[]).await;
    }
    ann.world().machine(3).power_off();
    ann.declared.nodes.push(node(4));
    let replace = ann.advice("n3 (id 3) is unreachable").await;
    assert_eq!(replace, "member replace n3 n4");
    ann.ctl(&replace).await.succeeds();
    ann.declared.nodes.remove(2);
    ann.ctl("up").await.succeeds();
    follow(&ann, &[]).await;
}

#[tokio::test(start_paused = true)]
async fn rebuild_waits_for_a_quorum_of_the_others() {
    let ann = whole_system().await;
    ann.ctl("stop -n n2").await.succeeds();
    {
        let mut world = ann.world();
        let n1 = world.machine(1);
        (n1.disk, n1.process) = (None, None);
        n1.defect = Some(|survey| survey.data_volume = Volume::Same);
    }
    ann.ctl("member rebuild n1").await.fails(Kind::Unavailable);
    ann.ctl("start -n n2").await.succeeds();
    follow(&ann, &[("holds no data", "member rebuild n1")]).await;
    ann.ctl("member rebuild n1").await.succeeds().prints("No changes");
}

/// Any member of a group could replace a binary that root runs. `up` must install nothing, but the
/// commands that read or stop must work.
#[tokio::test(start_paused = true)]
async fn commands_suggest_the_same_fix_for_a_shared_directory() {
    const FIX: &str = "chmod go-w /opt";
    let shared: fn(&mut Survey) = |survey| {
        let (directory, cause) = (Directory::Deploy, Cause::WritableByOthers);
        survey.problems.push(DirectoryProblem { directory, location: "/opt".to_owned(), cause });
    };
    let mut ann = Operator::new(3);
    let set =
        |ann: &Operator, defect| (1..=3).for_each(|it| ann.world().machine(it).defect = defect);
    set(&ann, Some(shared));
    ann.ctl("up").await.fails(Kind::Remote).prints(FIX);
    assert_eq!(ann.each(|it| it.releases.len()), [0; 3]);
    set(&ann, None);
    ann.ctl("up").await.succeeds();

    set(&ann, Some(shared));
    ann.ctl("up").await.prints(FIX).prints("No changes");
    assert!(ann.status().await.problems[0].to_string().contains(FIX));
    for line in ["restart -n n1", "stop --all", "start"] {
        ann.ctl(line).await.succeeds();
    }
    ann.declared.preset = "wan";
    ann.ctl("up").await.fails(Kind::Remote).prints(FIX);
}

#[tokio::test(start_paused = true)]
async fn rejected_login_is_the_cause_that_every_command_names() {
    let mut ann = Operator::new(3);
    ann.world().machine(1).rejects_login = true;
    ann.ctl("up").await.fails(Kind::Ssh).prints("denied").never_prints("--skip-unreachable");
    ann.world().machine(1).rejects_login = false;
    ann.ctl("up").await.succeeds();

    ann.declared.nodes.push(node(4));
    let lines = "member add n4, member remove n3, member replace n3 n4, recover, restart, start, stop --all, up";
    for numbers in [1..=1, 1..=4] {
        numbers.for_each(|it| ann.world().machine(it).rejects_login = true);
        for line in lines.split(", ") {
            ann.ctl(line).await.fails(Kind::Ssh).prints("Permission denied");
        }
        assert!(!ann.advice("n1").await.starts_with("start"));
    }
    assert_eq!(ann.each(|it| it.start_count), [1, 1, 1, 0]);
}
