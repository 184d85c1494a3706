//! The command line and the terminal of `paxosctl`, reduced to what the histories need.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use api::admin::SilenceChange;
use config::reader::Word;
use deploy::artifacts::backup_file::BackupFile;
use deploy::artifacts::release::Release;
use deploy::discovery::{facts, ids};
use deploy::driver::{self, Driver, GroupPlan, Notice, Operator as _, Options};
use deploy::execute::locking::Locking;
use deploy::execute::run::Run;
use deploy::plan::{
    self, DesiredState, Group, MemberChange, Operation, Patch, Quorum, Request, Risk, RiskKind,
};
use deploy::progress::Progress;
use deploy::protocol::Machine;
use deploy::remote::fleet::{self, Fleet};
use deploy::remote::ssh::Destination;
use deploy::{Error, Kind};

use super::operator::Operator;
use super::world::{Consent, store_versions};

pub(super) struct Command<'a> {
    operator: &'a Operator,
    words: Vec<&'a str>,
    own_machine: Machine,
    /// What `restore` and `recover` start from.
    backup: BackupFile,
}

impl<'a> Command<'a> {
    pub(super) fn new(operator: &'a Operator, line: &'a str) -> Command<'a> {
        let backup = BackupFile { path: "/dev/null".into(), bytes: 0, digest: "b".repeat(64) };
        Command {
            operator,
            words: line.split(' ').collect(),
            own_machine: Machine::default(),
            backup,
        }
    }

    fn has(&self, word: &str) -> bool {
        self.words.contains(&word)
    }

    fn value(&self, option: &str) -> Option<&'a str> {
        self.words.iter().skip_while(|word| **word != option).nth(1).copied()
    }

    fn list(&self, option: &str) -> Vec<String> {
        self.value(option).iter().flat_map(|text| text.split(',')).map(str::to_owned).collect()
    }

    pub(super) fn consent(&self) -> Consent {
        let kind = |word: String| {
            RiskKind::WORDS.iter().find(|(known, _)| *known == word).expect("a kind of risk").1
        };
        let has_any = |words: &[&str]| words.iter().any(|word| self.has(word));
        Consent {
            risks: self.list("--allow").into_iter().map(kind).collect(),
            names_member: self.has("member"),
            starts_nodes: has_any(&["start", "member", "-n", "restore", "recover"]),
            stops_all: has_any(&["--all", "--accept-quorum-loss", "recover"]),
        }
    }

    fn operation(&self) -> Operation<'_> {
        let restore = |set_aside| Operation::Restore {
            file: &self.backup,
            set_aside,
            is_drill: false,
            risks: &[],
            age_ms: None,
        };
        match self.words[..] {
            ["up", "--new-ca", ..] => Operation::ReplaceCa,
            ["up", "--no-restart", ..] => Operation::Reload,
            ["up", "--finish", ..] => Operation::Finish,
            ["up", ..] => Operation::Up { saved_pins: None },
            ["start", ..] => Operation::Start,
            ["restart", "--reboot", ..] => Operation::Reboot { own_machine: &self.own_machine },
            ["restart", ..] => Operation::Restart,
            ["rollback", ..] => Operation::RollBack,
            ["stop", ..] if self.consent().stops_all => {
                Operation::Stop { quorum: Quorum::MayBeLost }
            }
            ["stop", ..] => Operation::Stop { quorum: Quorum::Keep },
            ["destroy", ..] => Operation::Destroy,
            ["restore", ..] => restore(self.has("--set-aside")),
            ["recover", ..] => restore(true),
            ["member", "add", name, ..] => Operation::Member(MemberChange::Add(name)),
            ["member", "promote", name, ..] => Operation::Member(MemberChange::Promote(name)),
            ["member", "remove", name, ..] => Operation::Member(MemberChange::Remove(name)),
            ["member", "rebuild", name, ..] => Operation::Member(MemberChange::Rebuild(name)),
            ["member", "replace", old, new, ..] => {
                Operation::Member(MemberChange::Replace { old, new })
            }
            _ => panic!("the simulator has no command {:?}", self.words),
        }
    }

    fn options(&self) -> Options<'_> {
        let (seconds, operator, names) = (3_600, self.operator.name.to_owned(), self.list("-n"));
        let silence = match self.has("--all") {
            true => SilenceChange::Cluster { seconds, operator },
            false => SilenceChange::Hosts { seconds, operator, names },
        };
        let deadline = tokio::time::Instant::now() + Duration::from_secs(600);
        let line = if self.has("recover") {
            "restore --set-aside FILE".into()
        } else {
            self.words.join(" ")
        };
        Options {
            skips_unreachable: self.has("--skip-unreachable"),
            lock_deadline: self.has("--lock-wait").then_some(deadline),
            silence: self.has("--silence").then_some(silence),
            // Waiting is free, but each poll takes CPU time.
            health_timeout: Duration::from_secs(3),
            catch_up_timeout: Duration::from_secs(3),
            boot_timeout: Duration::from_secs(20),
            ..Options::new(line, 8)
        }
    }

    fn releases(&self) -> BTreeMap<String, Release> {
        let digest = self.operator.declared.release.to_string().repeat(64);
        let (store_versions, path) = (Some(store_versions(&digest)), "/dev/null".into());
        let release =
            Release { path, digest, bytes: 0, store_versions, version: None, local_only: None };
        ["x86_64", "aarch64"].map(|arch| (arch.to_owned(), release.clone())).into()
    }

    /// Returns whether the hosts differed from the inventory.
    pub(super) async fn run(&self, terminal: &Terminal) -> deploy::Result<bool> {
        let mut inventory = self.operator.inventory();
        let destination = |host: &hosts::Host| Destination::of(&inventory, host);
        let mut nodes = fleet::connect(&Vec::from_iter(&inventory.hosts), 8, destination).await;
        ids::identify(&mut inventory, &mut nodes).await;
        if let ["member", "rebuild", name, ..] = self.words[..] {
            driver::renew_id(&mut inventory, &mut nodes, name).await?;
        }
        let fresh_uuid = &format!("{:032x}", self.operator.world().counter);
        let desired =
            DesiredState { inventory: &inventory, releases: &self.releases(), fresh_uuid };
        if self.has("recover") {
            stop_to_read_disks(&desired, &nodes, terminal).await?;
        }
        let names = self.list("-n");
        let mut request = Request::new(self.operation(), desired, self.operator.name.to_owned());
        request.selected.retain(|host| names.is_empty() || names.contains(&host.name));
        (request.has_selection, request.named_hosts) = (!names.is_empty(), &names);
        request.is_dry_run = self.has("--dry-run");
        request.patch =
            self.value("--run").map(|line| Patch { line, timeout: Duration::from_secs(60) });
        let applied = Driver::new(request, &nodes, terminal, self.options()).run().await?;
        if !self.has("member") {
            Error::merge([&applied.skipped_nodes[..], &applied.failed_services].concat())?;
        }
        if !self.has("--dry-run") {
            applied.ensure_no_difference_remains()?;
        }
        match applied.postponed_upgrades.is_empty() {
            true => Ok(applied.has_differences()),
            false => Err(Error::new(Kind::Partly, "a restart was postponed")),
        }
    }
}

/// The first half of `recover`, without the merging of the disks.
async fn stop_to_read_disks(
    desired: &DesiredState<'_>,
    nodes: &Fleet,
    terminal: &Terminal,
) -> deploy::Result<()> {
    let facts = facts::survey_all(nodes).await?;
    if plan::interrupted_restore(&facts).is_some() {
        return Ok(());
    }
    let plan = plan::read_disks(desired, &facts)?;
    terminal.accept(&plan.risks)?;
    let progress = terminal.progress(Group::Nodes);
    let stop =
        async |nodes: &Fleet| Run::new(desired.inventory, &plan, nodes, &progress).execute().await;
    let (inventory, operator, command) = (desired.inventory, "ann", "recover");
    Locking { inventory, operator, command, deadline: None, progress: &progress }
        .run(nodes, stop)
        .await
        .map(drop)
}

/// Answers yes to everything but the risks that are not `allowed`.
#[derive(Default)]
pub(super) struct Terminal {
    allowed: BTreeSet<RiskKind>,
    pub(super) declined: RefCell<BTreeSet<RiskKind>>,
    pub(super) output: RefCell<String>,
    /// What the steps report. Other tasks write to it.
    pub(super) steps: Arc<Mutex<String>>,
}

impl Terminal {
    pub(super) fn new(allowed: BTreeSet<RiskKind>) -> Terminal {
        Terminal { allowed, ..Terminal::default() }
    }

    fn say(&self, line: impl std::fmt::Display) {
        *self.output.borrow_mut() += &format!("{line}\n");
    }
}

impl driver::Operator for Terminal {
    fn show(&self, plans: &[GroupPlan<'_>], _: usize) {
        for GroupPlan { plan, .. } in
            plans.iter().filter(|it| matches!(it.group, Group::Nodes) || it.plan.differs())
        {
            plan.lines().into_iter().chain([plan.summary()]).for_each(|line| self.say(line));
        }
    }

    fn accept(&self, risks: &BTreeSet<Risk>) -> deploy::Result<()> {
        let open =
            Vec::from_iter(risks.iter().map(|it| it.kind).filter(|it| !self.allowed.contains(it)));
        self.declined.borrow_mut().extend(&open);
        risks.iter().for_each(|risk| self.say(format!("risk: {}; {}", risk.effect, risk.remedy)));
        if open.is_empty() { Ok(()) } else { Err(Error::usage("a risk was not allowed")) }
    }

    fn confirm(&self, _: &[GroupPlan<'_>]) -> deploy::Result<()> {
        Ok(())
    }

    fn notify(&self, notice: Notice<'_>) {
        match notice {
            Notice::Warnings(texts) => texts.iter().for_each(|text| self.say(text)),
            Notice::CaInUse(path, certificates) => std::fs::write(path, certificates).unwrap(),
            _ => {}
        }
    }

    fn progress(&self, _: Group<'_>) -> Progress {
        let steps = self.steps.clone();
        Progress::new(move |event| *steps.lock().unwrap() += &format!("{event:?}\n"))
    }

    fn is_interrupted(&self) -> bool {
        false
    }
}
