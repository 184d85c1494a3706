//! Tests every combination of operation, role and risk. Each scenario triggers one kind of risk on
//! one host, and a table shows which operations then ask for confirmation.

use api::crash::{Cause, Crash, CrashReport, Position};
use api::receivers::Setting;
use api::service::Status;
use api::start_error::{Reason, StartError};
use config::reader::Word;
use deploy::artifacts::backup_file::BackupFile;
use deploy::artifacts::release::LocalOnly;
use deploy::artifacts::render;
use deploy::discovery::differences::Values;
use deploy::discovery::facts::{AllFacts, Data, Facts, PreviousDeployment};
use deploy::discovery::history::Author;
use deploy::manage::users::restored::revoked_access_risk;
use deploy::plan::{
    DesiredState, Group, MemberChange, Operation, Plan, Quorum, Request, Risk, RiskKind, Stage,
    Step,
};
use deploy::protocol::{Boot, Machine, Volatile, Volume};
use deploy::{digest, layout, role};
use hosts::{Host, Role};

use crate::member_plan::serving;
use crate::operators::use_release;
use crate::world::{UUID, World, configure, deployment, identity, process};

const UP: Operation<'_> = Operation::Up { saved_pins: None };

/// A running cluster and the host under test. `world` holds the facts for the group that `host`
/// belongs to.
struct Case {
    world: World,
    host: Host,
    /// The risks of the users in the backup that a restore is given.
    restore_risks: Vec<Risk>,
}

impl Case {
    fn new(role: Role) -> Case {
        let mut world = serving();
        let services =
            "[[gateway]]\naddress = '10.0.0.21'\n[monitoring.host]\naddress = '10.0.0.30'";
        let text = format!("{}{services}", world.inventory.text);
        world.inventory.services =
            hosts::parse(&text, "demo.toml", "/tmp".as_ref()).unwrap().services;
        let host = world.inventory.all_hosts().find(|host| host.role() == role).unwrap().clone();
        let mut case = Case { world, host, restore_risks: Vec::new() };
        if role != Role::Node {
            case.install_service();
        }
        for (id, facts) in case.world.facts.iter_mut().filter(|(_, it)| it.process.is_some()) {
            facts.machine.boot_id = id.to_string();
            facts.supervisor.boot = Boot::Cron;
            facts.supervisor.available_boot = Boot::Cron;
            facts.installed.releases.push("0".repeat(12));
            let deployment = deployment("0", &facts.settings.text);
            facts.installed.previous =
                Some(PreviousDeployment { deployment, text: facts.settings.text.clone() });
        }
        case
    }

    fn install_service(&mut self) {
        let Case { world, host, .. } = self;
        let setup = render::setup(&world.inventory, host);
        let mut current = deployment("a", "");
        current.setup = setup.name();
        let mark =
            digest::of_bytes(role::settings::owner_marker(&world.inventory, host).as_bytes());
        let mut facts = Facts {
            process: Some(process(100, current.clone())),
            status: None,
            service_status: Some(Status::default()),
            ..world.facts[&1].clone()
        };
        facts.installed.files = [(layout::COMPANION.to_owned(), mark)].into();
        facts.installed.current = Some(current);
        facts.data_dir.content = Data::Identity(identity(host.id));
        facts.supervisor.setup = Some(setup);
        world.facts = AllFacts::from([(host.id, facts)]);
        self.install_settings(|_, _| ());
    }

    fn facts(&mut self) -> &mut Facts {
        self.world.of(self.host.id)
    }

    /// Gives the host the settings from an inventory modified by `edit`. Returns the host's setting
    /// values before and after the change.
    fn install_settings(&mut self, edit: impl Fn(&mut hosts::Inventory, &mut Host)) -> [Values; 2] {
        let (mut inventory, mut host) = (self.world.inventory.clone(), self.host.clone());
        edit(&mut inventory, &mut host);
        let before = self.facts().settings.values.clone();
        let text = role::settings_toml(&inventory, &host, None, Some(UUID)).unwrap();
        configure(self.facts(), &text);
        [before, self.facts().settings.values.clone()]
    }

    fn record_change_by_bob(&mut self, [before, after]: [Values; 2], is_rollback: bool) {
        let author = Author { who: "bob".into(), when: "noon".into() };
        self.facts().installed.history.record(author, &before.diff(&after), is_rollback);
    }

    fn provoke(&mut self, kind: RiskKind) {
        match kind {
            RiskKind::Downgrade => {
                use_release(&mut self.world, "b");
                for release in self.world.releases.values_mut() {
                    release.version = "0.4.0".parse().ok();
                }
                for facts in self.world.facts.values_mut() {
                    facts.installed.versions.insert("a".repeat(12), "0.10.0".parse().unwrap());
                    facts.installed.versions.insert("0".repeat(12), "0.9.0".parse().unwrap());
                }
            }
            RiskKind::Disconnect => {
                use_release(&mut self.world, "b");
                if let Some(status) = &mut self.facts().service_status {
                    status.client_count = 1;
                }
            }
            RiskKind::EmptyCluster | RiskKind::VolatileStorage => {
                for facts in self.world.facts.values_mut() {
                    *facts = Facts { arch: facts.arch.clone(), ..Facts::default() };
                    facts.installed.has_orphaned_boot_entry = kind == RiskKind::EmptyCluster;
                    facts.data_dir.volatile =
                        (kind == RiskKind::VolatileStorage).then_some(Volatile::InMemory);
                }
            }
            RiskKind::IntactData => {
                stop(self.facts());
                self.facts().start_error = Some(StartError::new(Reason::PortInUse, ""));
            }
            RiskKind::MissingData => {
                stop(self.facts());
                self.facts().data_dir.content = Data::Blank;
            }
            // Only nodes record which volume holds their data. Here, the volume is unmounted, and
            // the directory underneath the mount point holds a stale copy of the data.
            RiskKind::UnmountedVolume if self.host.is_node() => {
                stop(self.facts());
                self.facts().data_dir.volume = Volume::NotMounted { mount_point: "/var".into() };
            }
            // The simulator covers the removal of members, which needs several plans.
            RiskKind::UnmountedVolume | RiskKind::RemoveMember => {}
            RiskKind::Lockout => _ = self.install_settings(|_, host| host.client_port = 7000),
            RiskKind::LessSecurity => {
                self.host.listen = [0, 0, 0, 0].into();
                self.install_settings(|_, host| host.listen = [127, 0, 0, 1].into());
            }
            RiskKind::NoBackups => {
                self.facts().installed.backup_job.settings = Some("digest".to_owned())
            }
            RiskKind::OtherCluster if self.host.is_node() => {
                self.install_settings(|inventory, _| inventory.cluster.name = "other".to_owned());
            }
            // This cluster's addresses are string prefixes of the other cluster's (port 6379 versus
            // 63790), and must not be mistaken for them.
            RiskKind::OtherCluster => {
                self.install_settings(|inventory, _| {
                    for node in &mut inventory.hosts {
                        node.client_port = 63_790;
                        node.http_port = 17_381;
                    }
                });
                stop(self.facts());
            }
            RiskKind::RevokedAccess => self.restore_risks.push(revoked_access_risk("the user app")),
            RiskKind::WrongClock => {
                self.restore_risks.push(deploy::plan::wrong_clock_risk("n1", 60_000))
            }
            RiskKind::UndoOthers => {
                let change = self.install_settings(|inventory, host| {
                    inventory.security.scrape_from.push("10.0.9.0/24".to_owned());
                    inventory.monitoring.alerts.receivers.slack =
                        Some(Setting::Variable("URL".into()));
                    if let hosts::RoleSettings::Gateway { hold, .. } = &mut host.role_settings {
                        *hold *= 2;
                    }
                });
                self.record_change_by_bob(change, false);
            }
            RiskKind::UndoRollback => {
                use_release(&mut self.world, "b");
                let change =
                    ["b", "a"].map(|it| Values::default().with_release(Some(&it.repeat(12))));
                self.record_change_by_bob(change, true);
            }
            RiskKind::UndoStop => {
                stop(self.facts());
                self.facts().supervisor.is_held_stopped = true;
            }
        }
    }

    /// Returns `None` if the operation does not apply to this role.
    fn plan<'a>(&'a self, mut operation: Operation<'a>) -> Option<deploy::Result<Plan>> {
        if let Operation::Restore { risks, .. } = &mut operation {
            *risks = &self.restore_risks;
        }
        let World { inventory, releases, facts } = &self.world;
        let mut facts = facts.clone();
        if self.host.is_node() {
            prepare_nodes(&mut facts, operation);
        }
        let request = Request {
            operation,
            desired: DesiredState { inventory, releases, fresh_uuid: UUID },
            selected: inventory
                .hosts
                .iter()
                .chain([&self.host].into_iter().filter(|it| !it.is_node()))
                .collect(),
            // Without a selection, a rollback would depend on the nodes' release.
            has_selection: matches!(operation, Operation::RollBack),
            named_hosts: &[],
            operator: "ann".to_owned(),
            is_recorded: false,
            is_dry_run: false,
            nodes_release: None,
            member_addresses: Vec::new(),
            patch: None,
        };
        let stage = if self.host.is_node() { Stage::Nodes } else { Stage::Services };
        let group: Group<'_> = request.groups(stage).pop()?;
        Some(request.draft(group, &facts).and_then(|draft| request.review(group, draft, &facts)))
    }
}

fn stop(facts: &mut Facts) {
    facts.process = None;
    facts.status = None;
    facts.service_status = None;
}

/// Adjusts the facts for operations that apply only to a cluster that is not serving requests.
fn prepare_nodes(all: &mut AllFacts, operation: Operation<'_>) {
    let position = Position { slot: 101, node: 2, start: 1, batch: 7, index: 3 };
    let crash = Crash { position, command: "LREM".into(), time_ms: 1, cause: Cause::OutOfMemory };
    for facts in all.values_mut().filter(|facts| facts.installed.has_settings()) {
        match operation {
            Operation::Restore { .. } => stop(facts),
            Operation::Skip { .. } => {
                facts.crashes =
                    Some(CrashReport { crash: Some(crash.clone()), ..CrashReport::default() });
            }
            _ => {}
        }
    }
}

#[test]
fn development_build_is_uploaded_only_to_this_machine_for_each_role() {
    for &(_, role) in Role::WORDS {
        let mut case = Case::new(role);
        let local_only =
            LocalOnly { defect: "is not static".to_owned(), boot_id: "own".to_owned() };
        case.world.releases.get_mut("x86_64").unwrap().local_only = Some(local_only);
        assert!(case.plan(UP).unwrap().is_ok(), "a {role} already has this release");
        for facts in case.world.facts.values_mut() {
            facts.supervisor.is_outdated = true;
        }
        assert!(case.plan(UP).unwrap().is_err(), "a {role} would get this paxos-host");
        for facts in case.world.facts.values_mut() {
            facts.supervisor.is_outdated = false;
        }
        use_release(&mut case.world, "b");
        assert!(case.plan(Operation::Reload).unwrap().is_ok(), "a reload uploads nothing");
        let error = case.plan(UP).unwrap().unwrap_err().to_string();
        assert!(error.contains("development build"), "{role}: {error}");
        for facts in case.world.facts.values_mut() {
            facts.machine.boot_id = "own".to_owned();
        }
        assert!(case.plan(UP).unwrap().is_ok(), "{role}");
    }
}

/// Table legend: `ASKS` means that the plan has this risk and asks for confirmation, `-` that it
/// does not, `no` that the plan is rejected, and `.` that the operation does not apply to the role.
#[test]
fn each_operation_asks_about_each_risk_of_each_role() {
    let file = &BackupFile { path: "demo.paxos".into(), bytes: 1, digest: "b".repeat(64) };
    let own_machine = &Machine { boot_id: "own".to_owned(), ..Machine::default() };
    let operations = [
        ("up", UP),
        ("reload", Operation::Reload),
        ("finish", Operation::Finish),
        ("start", Operation::Start),
        ("restart", Operation::Restart),
        ("reboot", Operation::Reboot { own_machine }),
        ("rollback", Operation::RollBack),
        ("stop", Operation::Stop { quorum: Quorum::MayBeLost }),
        ("destroy", Operation::Destroy),
        ("member", Operation::Member(MemberChange::Add("n4"))),
        (
            "restore",
            Operation::Restore { file, set_aside: true, is_drill: false, risks: &[], age_ms: None },
        ),
        ("skip", Operation::Skip { unchecked: &[] }),
    ];
    for &(_, role) in Role::WORDS {
        let case = Case::new(role);
        for (name, operation) in operations {
            let calm = case.plan(operation).map(|plan| plan.expect(name));
            assert!(
                calm.is_none_or(|plan| plan.risks.is_empty()),
                "{name} always asks for confirmation for a {role}"
            );
        }
    }
    let line = |first: String, cells: [&str; 12]| {
        format!("{first:25}{}", cells.map(|cell| format!("{cell:9}")).concat().trim_end())
    };
    let mut table = vec![line("risk and role".to_owned(), operations.map(|(name, _)| name))];
    for &(word, kind) in RiskKind::WORDS.iter().filter(|it| it.1 != RiskKind::RemoveMember) {
        for &(_, role) in Role::WORDS {
            let mut case = Case::new(role);
            case.provoke(kind);
            let cells = operations.map(|(_, operation)| match case.plan(operation) {
                Some(Ok(plan)) if plan.risks.iter().any(|risk| risk.kind == kind) => "ASKS",
                Some(Ok(_)) => "-",
                Some(Err(_)) => "no",
                None => ".",
            });
            table.push(line(format!("{word} {role}"), cells));
        }
    }
    insta::assert_snapshot!(table.join("\n"), @r"
    risk and role            up       reload   finish   start    restart  reboot   rollback stop     destroy  member   restore  skip
    disconnect node          -        -        -        -        -        -        -        -        -        -        -        -
    disconnect gateway       ASKS     -        .        -        ASKS     .        ASKS     -        -        -        -        .
    disconnect monitor       -        -        .        -        -        .        -        -        -        -        -        .
    downgrade node           ASKS     -        -        -        -        -        -        -        -        ASKS     ASKS     -
    downgrade gateway        ASKS     -        .        -        -        .        -        -        -        -        -        .
    downgrade monitor        ASKS     -        .        -        -        .        -        -        -        -        -        .
    empty-cluster node       ASKS     no       no       no       no       no       no       -        -        no       -        no
    empty-cluster gateway    -        -        .        no       no       .        no       -        -        -        -        .
    empty-cluster monitor    -        -        .        no       no       .        no       -        -        -        -        .
    intact-data node         -        -        no       -        -        -        -        -        -        -        -        -
    intact-data gateway      -        -        .        -        -        .        -        -        -        -        -        .
    intact-data monitor      -        -        .        -        -        .        -        -        -        -        -        .
    lockout node             ASKS     no       -        -        -        -        no       -        -        -        ASKS     -
    lockout gateway          ASKS     -        .        -        -        .        -        -        -        -        -        .
    lockout monitor          -        -        .        -        -        .        -        -        -        -        -        .
    less-security node       ASKS     -        -        -        -        -        no       -        -        -        ASKS     -
    less-security gateway    ASKS     -        .        -        -        .        -        -        -        -        -        .
    less-security monitor    ASKS     -        .        -        -        .        -        -        -        -        -        .
    missing-data node        no       no       no       no       no       no       -        -        -        -        ASKS     no
    missing-data gateway     -        -        .        no       no       .        -        -        -        -        no       .
    missing-data monitor     -        -        .        no       no       .        -        -        -        -        no       .
    no-backups node          ASKS     ASKS     -        -        -        -        -        -        -        -        ASKS     -
    no-backups gateway       -        -        .        -        -        .        -        -        -        -        -        .
    no-backups monitor       -        -        .        -        -        .        -        -        -        -        -        .
    other-cluster node       -        -        -        -        ASKS     ASKS     no       ASKS     no       -        -        ASKS
    other-cluster gateway    ASKS     ASKS     .        ASKS     ASKS     .        ASKS     ASKS     ASKS     -        -        .
    other-cluster monitor    ASKS     ASKS     .        ASKS     ASKS     .        ASKS     ASKS     ASKS     -        -        .
    revoked-access node      -        -        -        -        -        -        -        -        -        -        ASKS     -
    revoked-access gateway   -        -        .        -        -        .        -        -        -        -        -        .
    revoked-access monitor   -        -        .        -        -        .        -        -        -        -        -        .
    undo-others node         ASKS     ASKS     -        -        -        -        -        -        -        -        -        -
    undo-others gateway      ASKS     -        .        -        -        .        -        -        -        -        -        .
    undo-others monitor      ASKS     ASKS     .        -        -        .        -        -        -        ASKS     ASKS     .
    undo-rollback node       ASKS     -        -        -        -        -        -        -        -        ASKS     ASKS     -
    undo-rollback gateway    ASKS     -        .        -        -        .        -        -        -        -        -        .
    undo-rollback monitor    ASKS     -        .        -        -        .        -        -        -        -        -        .
    undo-stop node           ASKS     -        no       -        ASKS     ASKS     ASKS     -        -        -        -        -
    undo-stop gateway        ASKS     -        .        -        ASKS     .        ASKS     -        -        -        -        .
    undo-stop monitor        ASKS     -        .        -        ASKS     .        ASKS     -        -        -        -        .
    unmounted-volume node    ASKS     -        no       ASKS     ASKS     ASKS     ASKS     -        -        -        ASKS     ASKS
    unmounted-volume gateway -        -        .        -        -        .        -        -        -        -        -        .
    unmounted-volume monitor -        -        .        -        -        .        -        -        -        -        -        .
    volatile-storage node    ASKS     no       no       no       no       no       no       -        -        no       ASKS     no
    volatile-storage gateway ASKS     -        .        no       no       .        no       -        -        -        -        .
    volatile-storage monitor ASKS     -        .        no       no       .        no       -        -        -        -        .
    wrong-clock node         -        -        -        -        -        -        -        -        -        -        ASKS     -
    wrong-clock gateway      -        -        .        -        -        .        -        -        -        -        -        .
    wrong-clock monitor      -        -        .        -        -        .        -        -        -        -        -        .
    ");
}

/// Returns a gateway that has a client and supports draining. `paxosctl` offers a newer agent.
fn busy_gateway() -> Case {
    let mut case = Case::new(Role::Gateway);
    let facts = case.facts();
    facts.service_status =
        Some(Status { pid: 100, client_count: 1, can_share_ports: true, ..Status::default() });
    facts.supervisor.can_start_alongside = true;
    facts.supervisor.is_outdated = true;
    facts.offered_agent = "c".repeat(12);
    facts.installed.previous.as_mut().unwrap().deployment.setup =
        facts.installed.current.clone().unwrap().setup;
    case
}

#[test]
fn running_gateway_keeps_its_agent_and_the_plan_converges() {
    let mut case = busy_gateway();
    case.facts().supervisor.draining_count = 2;
    assert!(!case.plan(UP).unwrap().unwrap().differs());
    stop(case.facts());
    let plan = case.plan(UP).unwrap().unwrap();
    assert_eq!(plan.hosts[0].deployment.as_ref().unwrap().agent, "c".repeat(12));
}

/// Table legend: `keeps` means that no client connection is closed. `ASKS` means that the plan has
/// the disconnect risk and asks for confirmation.
#[test]
fn gateway_upgrade_keeps_its_clients_or_asks_for_confirmation() {
    let row = |name: &str, edit: fn(&mut Case)| {
        let mut case = busy_gateway();
        use_release(&mut case.world, "b");
        edit(&mut case);
        let [up, rollback, restart] =
            [UP, Operation::RollBack, Operation::Restart].map(|operation| {
                let plan = case.plan(operation).unwrap().unwrap();
                let asks = plan.risks.iter().any(|risk| risk.kind == RiskKind::Disconnect);
                match (plan.hosts[0].keeps_clients(), asks) {
                    (true, false) => "keeps",
                    (false, true) => "ASKS",
                    _ => "?",
                }
            });
        format!("{name:14}{up:9}{rollback:9}{restart}")
    };
    let table = [
        "situation     up       rollback restart".to_owned(),
        row("one draining", |case| case.facts().supervisor.draining_count = 1),
        row("two draining", |case| case.facts().supervisor.draining_count = 2),
        row("old agent", |case| case.facts().supervisor.can_start_alongside = false),
        row("silent", |case| case.facts().service_status = None),
        row("new port", |case| case.host.http_port += 1),
        row("new limit", |case| case.host.limits.nofile = Some(4096)),
    ];
    insta::assert_snapshot!(table.join("\n"), @r"
    situation     up       rollback restart
    one draining  keeps    keeps    ASKS
    two draining  ASKS     keeps    ASKS
    old agent     ASKS     ASKS     ASKS
    silent        ASKS     ASKS     ASKS
    new port      ASKS     keeps    ASKS
    new limit     ASKS     keeps    ASKS
    ");
}

#[test]
fn older_inventory_shows_the_receiver_that_it_would_remove() {
    let mut case = Case::new(Role::Monitor);
    assert!(case.plan(UP).unwrap().unwrap().is_empty());
    case.provoke(RiskKind::UndoOthers);
    let lines = case.plan(UP).unwrap().unwrap().lines_without_name();
    assert_eq!(lines[0].text, "~ alerts.slack: $URL -> not set");
}

#[test]
fn removal_of_the_last_receiver_is_a_risk_without_a_history() {
    let mut case = Case::new(Role::Monitor);
    case.provoke(RiskKind::UndoOthers);
    case.facts().installed.history = Default::default();
    assert_eq!(case.plan(UP).unwrap().unwrap().risks.first().unwrap().kind, RiskKind::UndoOthers);
}

#[test]
fn postponed_gateway_only_gets_the_release_uploaded() {
    let mut case = Case::new(Role::Gateway);
    case.provoke(RiskKind::Disconnect);
    let mut plan = case.plan(UP).unwrap().unwrap();
    plan.postpone_start(&case.world.facts);
    let lines = Vec::from_iter(plan.lines_without_name().into_iter().map(|line| line.text));
    assert_eq!(lines, ["+ copy release bbbbbbbbbbbb (1.0 MiB)"]);
}

#[test]
fn gateway_gets_new_members_despite_a_rejected_release_which_is_not_recorded() {
    let mut case = Case::new(Role::Gateway);
    case.provoke(RiskKind::UndoRollback);
    case.world.inventory.hosts.pop();
    let mut plan = case.plan(UP).unwrap().unwrap();
    assert!(plan.may_reload_despite_risks());
    plan.postpone_start(&case.world.facts);
    assert_eq!(plan.hosts[0].steps[1..], [deploy::plan::Step::WriteAccess { reloads: true }]);
}

/// Returns a monitor that sends alerts to a webhook, and an inventory that replaces the webhook with
/// `alertmanager_config` and removes a node.
fn monitor_that_gets_a_custom_config() -> Case {
    let mut case = Case::new(Role::Monitor);
    case.install_settings(|inventory, _| {
        inventory.monitoring.alerts.receivers.webhook = Some(Setting::Literal("http://old".into()));
    });
    if let hosts::RoleSettings::Monitor(monitor) = &mut case.host.role_settings {
        monitor.alertmanager_config = Some("/etc/am.yml".into());
    }
    case.world.inventory.hosts.pop();
    case
}

#[test]
fn monitor_gets_new_targets_first_and_new_receivers_after_the_confirmation() {
    let mut case = monitor_that_gets_a_custom_config();
    for is_running in [true, false] {
        if !is_running {
            stop(case.facts());
        }
        let plan = case.plan(UP).unwrap().unwrap();
        assert_eq!(plan.schedule().last().unwrap().step, &Step::ChangeReceivers);
        let monitor = &plan.hosts[0];
        assert!(monitor.steps.contains(&Step::WriteAccess { reloads: is_running }));
        assert!(monitor.access_toml().contains("http://old"));
        assert_eq!(
            monitor.access_toml().matches("[[nodes]]").count(),
            case.world.inventory.hosts.len()
        );
        assert!(!monitor.node_toml.contains("http://old"));
    }
}

#[test]
fn monitor_that_is_not_restarted_keeps_the_receivers_that_a_custom_config_replaces() {
    let case = monitor_that_gets_a_custom_config();
    let mut postponed = case.plan(UP).unwrap().unwrap();
    postponed.postpone_start(&case.world.facts);
    for plan in [postponed, case.plan(Operation::Reload).unwrap().unwrap()] {
        assert_eq!(plan.hosts[0].steps, [Step::WriteAccess { reloads: true }]);
        assert!(plan.hosts[0].access_toml().contains("http://old") && plan.risks.is_empty());
    }
}

#[test]
fn new_data_dir_of_a_service_cannot_be_combined_with_a_new_release() {
    let mut case = Case::new(Role::Gateway);
    case.host.data_dir = "/srv/new".into();
    case.facts().data_dir.content = Data::Blank;
    assert!(case.plan(UP).unwrap().is_ok());
    use_release(&mut case.world, "b");
    assert!(case.plan(UP).unwrap().unwrap_err().to_string().contains("could not be rolled back"));
}
