//! Snapshots of the whole output, as it appears on an 80×24 terminal.

use std::time::Duration;

use api::service::{AlertStatus, Status};
use api::status::{self, Configuration, Member, MemberRole, NodeStatus, Peer};
use clap::Parser;
use monitoring::health::{self, Expectations, Observations};
use monitoring::sample::{Failure, Reading, Sample, Target, Via};

use super::*;
use crate::cli::Global;
use crate::commands::status::watch;

const RELEASE: &str = "0.4.0+eb9f2c31aabb";

fn node(id: u32) -> Sample {
    let member = |id| {
        let [peer, client, http] = [7380, 6379, 7381].map(|port| format!("10.0.0.1{id}:{port}"));
        Member { id, name: format!("n{id}"), role: MemberRole::Voter, peer, client, http }
    };
    let peer = |id| Peer { id, connected: true, ..Peer::default() };
    let status = NodeStatus {
        cluster: "prod".into(),
        name: format!("n{id}"),
        id,
        version: "0.4.0".into(),
        build: "eb9f2c31aabb".into(),
        role: if id == 3 { status::Role::Leader } else { status::Role::Follower },
        leader: Some(3),
        leader_contact_ms: Some(10),
        leader_for_ms: Some(8_040_000),
        leader_changes: 4,
        configuration: Configuration {
            members: (1..=3).map(member).collect(),
            ..Default::default()
        },
        chosen_slot: 1_204_118,
        applied_slot: 1_204_118,
        peers: (1..=3).filter(|other| *other != id).map(peer).collect(),
        can_accept: true,
        disk_free_bytes: 59,
        disk_total_bytes: 100,
        store_bytes: 1_288_490_189,
        store_limit_bytes: 12_636_808_806,
        sync_p99_us: Some(900),
        ..NodeStatus::default()
    };
    let (host, http) = (format!("10.0.0.1{id}"), member(id).http);
    let target = Target { node: status.name.clone(), id, host, http };
    Sample { target, outcome: Ok(Reading { status, via: Via::Http }) }
}

fn service(name: &str, role: Role, host: &str) -> ServiceSample {
    let alerts = AlertStatus { receivers: vec!["slack".into()], ..AlertStatus::default() };
    let alerts = (role == Role::Monitor).then_some(alerts);
    let status = Status { release: RELEASE.into(), alerts, ..Status::default() };
    ServiceSample { name: name.into(), role, host: host.into(), outcome: Ok(status) }
}

/// Returns the status of three nodes, a gateway and a monitor, after `change`.
fn evaluate(change: impl FnOnce(&mut Observations)) -> ClusterStatus {
    let mut observations = Observations::from(Vec::from_iter((1..=3).map(node)));
    observations.services = vec![
        service("gw-10.0.0.21", Role::Gateway, "10.0.0.21"),
        service("monitor", Role::Monitor, "10.0.0.30"),
    ];
    change(&mut observations);
    health::evaluate(&observations, &Expectations { cluster: "prod".into(), ..Default::default() })
}

fn fail(observations: &mut Observations, id: u32, failure: Failure) {
    observations.nodes[id as usize - 1].outcome = Err(failure);
    for reading in observations.nodes.iter_mut().filter_map(|it| it.outcome.as_mut().ok()) {
        reading
            .status
            .peers
            .iter_mut()
            .filter(|it| it.id == id)
            .for_each(|it| it.connected = false);
    }
}

fn unreachable() -> Failure {
    Failure::Unreachable("no route to host".into())
}

fn text_of(status: &ClusterStatus, activity: &[String], columns: usize) -> String {
    #[derive(Parser)]
    struct Options {
        #[command(flatten)]
        global: Global,
    }
    let ui = Ui::new(&Options::parse_from(["paxosctl"]).global);
    view(&ui, status, &Extras { activity, wide: None }).to_text(columns)
}

#[track_caller]
fn screen(status: &ClusterStatus, activity: &[String]) -> String {
    let text = text_of(status, activity, 80);
    // Two rows remain for the name of the inventory and for the prompt.
    assert!(text.lines().count() <= 22, "{text}");
    assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
    text
}

#[test]
fn healthy() {
    insta::assert_snapshot!(screen(&evaluate(|_| {}), &[]));
}

#[test]
fn node_stopped_by_an_operator() {
    insta::assert_snapshot!(screen(&evaluate(|it| fail(it, 1, Failure::StoppedByOperator)), &[]));
}

#[test]
fn lost_host() {
    insta::assert_snapshot!(screen(&evaluate(|it| fail(it, 1, unreachable())), &[]));
}

#[test]
fn dead_monitor() {
    insta::assert_snapshot!(screen(
        &evaluate(|it| it.services[1].outcome = Err(unreachable())),
        &[]
    ));
}

#[test]
fn lost_majority_hides_its_consequences() {
    let status = evaluate(|it| {
        fail(it, 2, unreachable());
        fail(it, 3, unreachable());
        let remaining = &mut it.nodes[0].outcome.as_mut().unwrap().status;
        (remaining.leader, remaining.isolation) = (None, Some("isolated".into()));
        it.services[0].outcome.as_mut().unwrap().problem = Some("it reaches no node".into());
        let monitor = it.services[1].outcome.as_mut().unwrap();
        monitor.down_target_count = 2;
        monitor.alerts.as_mut().unwrap().critical = vec!["PaxosNoQuorum".into()];
    });
    insta::assert_snapshot!(screen(&status, &[]));
}

#[test]
fn two_hundred_gateways_share_rows() {
    let status = evaluate(|it| {
        let gateway = |number| service(&format!("gw{number}"), Role::Gateway, "10.0.1.1");
        it.services.splice(0..1, (1..=200).map(gateway));
        it.services[6].outcome = Err(Failure::Stopped("it is not running".into()));
    });
    insta::assert_snapshot!(screen(&status, &[]));
}

#[test]
fn watch_shows_the_time_and_rates() {
    let now = evaluate(|_| {});
    let mut before = now.clone();
    before.chosen_slot -= 2_400;
    before.store_bytes -= 3 << 20;
    let mut activity = vec!["2027-01-04T03:00:00Z".to_owned()];
    activity.extend(watch::rates(&before, &now, Duration::from_secs(2)));
    insta::assert_snapshot!(screen(&now, &activity));
}

fn lines_in_a_pipe(status: &ClusterStatus) -> Vec<String> {
    text_of(status, &[], usize::MAX).lines().map(str::to_owned).collect()
}

#[test]
fn healthy_status_fits_into_80_columns_without_a_terminal() {
    let lines = lines_in_a_pipe(&evaluate(|_| {}));
    assert!(lines.iter().all(|line| line.len() <= 80), "{lines:#?}");
}

#[test]
fn standalone_gateways_are_listed_with_their_release() {
    let rows = |count: u8, installed_release: &str| {
        let gateway = |number| StandaloneGateway {
            host: format!("10.0.1.{number}"),
            release: (number > 1).then(|| "0.5.0".to_owned()),
            count: 1,
            obstacle: None,
        };
        let lines = lines_in_a_pipe(&evaluate(|it| {
            let node = &mut it.nodes[1].outcome.as_mut().unwrap().status;
            node.standalone_gateways = (1..=count).map(gateway).collect();
            it.services[0].outcome.as_mut().unwrap().release = installed_release.to_owned();
        }));
        let rows = lines.iter().filter(|line| line.contains("standalone"));
        Vec::from_iter(rows.map(|row| Vec::from_iter(row.split_whitespace()).join(" ")))
    };
    let old = "standalone gateway 10.0.1.1 connected - - - 0.4";
    let new = "standalone gateway 10.0.1.2 connected - - - 0.5.0";
    assert_eq!(rows(2, RELEASE), [old, new]);
    assert_eq!(rows(2, "0.4.0+another"), [new], "the old one may be the inventory's");
    assert_eq!(rows(41, RELEASE)[1], "40 standalone gateway - connected - - - 0.5.0");
}

#[test]
fn gateways_that_would_not_serve_a_new_client_degrade_the_cluster() {
    let obstacle = Some(status::Obstacle::UntrustedCertificate);
    let status = evaluate(|it| {
        let gateway = |host: &str, obstacle| {
            let release = Some("0.6.0".to_owned());
            StandaloneGateway { host: host.to_owned(), release, count: 1, obstacle }
        };
        let node = &mut it.nodes[1].outcome.as_mut().unwrap().status;
        node.standalone_gateways = vec![gateway("10.0.1.2", obstacle), gateway("10.0.1.3", None)];
        let installed = it.services[0].outcome.as_mut().unwrap();
        (installed.problem, installed.obstacle) = (obstacle.map(|it| it.cause().into()), obstacle);
    });
    insta::assert_snapshot!(screen(&status, &[]));
}
