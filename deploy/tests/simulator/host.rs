//! An in-memory `paxos-host`.

use std::time::Duration;

use deploy::plan::RiskKind;
use deploy::protocol::{
    self, AnyRequest, Boot, Connection, Data, Failure, LockStatus, Output, Probe, PutTarget,
    Reachability, Start, Started, StatusResponse, Stopped, SupervisorState, Survey,
};
use deploy::{digest, layout};
use serde::Serialize;
use tokio::time::Instant;

use super::node::identity;
use super::world::{
    BOOT_TIME, Disk, GATEWAY, Lock, MONITOR, Machine, Process, World, setting, store_versions,
};

fn done(response: impl Serialize) -> Result<String, Failure> {
    Ok(serde_json::to_string(&response).expect("all keys are strings"))
}

fn fail<T>(why: &str) -> Result<T, Failure> {
    Err(Failure::Other(why.to_owned()))
}

impl World {
    /// Handles a request that has arrived over `connection`, and checks that it keeps the quorum.
    pub(super) fn serve(
        &mut self,
        number: u8,
        connection: u64,
        request: AnyRequest,
    ) -> Result<String, Failure> {
        match self.machine(number).lock.as_mut().filter(|lock| lock.connection == connection) {
            Some(lock) => lock.renewed_at = Instant::now(),
            None if request.needs_lock() => return Err(Failure::LockLost),
            None => {}
        }
        let must_keep_quorum = (request.needs_lock()
            || matches!(request, AnyRequest::AskNode(_) | AnyRequest::Exec(_)))
            && !self.consent.stops_all
            && self.voters().len() > 2
            && self.should_have_quorum();
        let described = must_keep_quorum.then(|| format!("{:.80}", format!("{request:?}")));
        let response = self.respond(number, connection, request);
        if let Some(request) = described {
            self.require(self.should_have_quorum(), || {
                format!("{request} on machine {number} broke the quorum")
            });
        }
        self.advance();
        response
    }

    fn respond(
        &mut self,
        number: u8,
        connection: u64,
        request: AnyRequest,
    ) -> Result<String, Failure> {
        let machine = self.machine(number);
        match request {
            AnyRequest::ReadSurvey(_) => done(self.survey(number)),
            AnyRequest::ReadStatus(_) => done(match machine.process {
                None => StatusResponse::Stopped,
                Some(_) => self
                    .status_json(number)
                    .map_or(StatusResponse::Unresponsive, StatusResponse::Text),
            }),
            AnyRequest::ReadFile(it) => done(machine.files.get(it.0.name())),
            AnyRequest::RunProbe(_) => done(Probe::default()),
            AnyRequest::Connect(it) => {
                let connections = vec![Connection::Refused { took_us: 100 }; it.0.len()];
                done(Reachability { connections, listeners: Vec::new() })
            }
            AnyRequest::Exec(it) => {
                let status = i32::from(it.line == format!("fail-on-{number}"));
                machine.commands.push(it.line);
                done(Output { status, ..Output::default() })
            }
            AnyRequest::AskNode(it) => done(self.run_node(number, &it.arguments)),
            AnyRequest::ReadLogs(_)
            | AnyRequest::TestReboot(_)
            | AnyRequest::ReadAudit(_)
            | AnyRequest::TestLock(_)
            | AnyRequest::RenewLock(_) => done(()),
            AnyRequest::AppendAudit(it) => {
                machine.audit += &(it.0 + "\n");
                done(())
            }
            AnyRequest::FindProgram(_) => done(true),
            AnyRequest::ShowLock(_) => done(machine.lock_status()),
            AnyRequest::TakeLock(it) => {
                machine.lock.take_if(|lock| lock.connection == connection);
                machine.lock_status().map_or(Ok(()), |held| Err(Failure::Locked(held)))?;
                machine.lock = Some(Lock { connection, holder: it.0, renewed_at: Instant::now() });
                done(())
            }
            AnyRequest::ReleaseLock(_) => {
                machine.lock.take_if(|lock| lock.connection == connection);
                done(())
            }
            AnyRequest::Start(it) => self.start(number, it).and_then(done),
            AnyRequest::Stop(_) => done(self.stop(number)),
            AnyRequest::Hold(_) => {
                machine.is_held = true;
                done(self.stop(number))
            }
            AnyRequest::Reboot(_) => {
                self.end_process(number);
                let machine = self.machine(number);
                machine.power_off();
                machine.boots_at = Some(Instant::now() + BOOT_TIME);
                done(())
            }
            AnyRequest::Format(_) => self.format(number).and_then(done),
            request => machine.change_files(request),
        }
    }

    fn status_json(&self, number: u8) -> Option<String> {
        match number < MONITOR {
            true => done(self.status(number)?).ok(),
            false => done(self.service_status(number)?).ok(),
        }
    }

    fn survey(&self, number: u8) -> Survey {
        let machine = &self.machines[&number];
        let file = |name: &str| machine.files.get(name).cloned();
        let unconfirmed =
            machine.process.as_ref().and_then(|it| Some(it.unconfirmed.as_ref()?.0.clone()));
        let (current, previous) = match &unconfirmed {
            Some(it) => (Some(it.deployment.clone()), machine.current.clone()),
            None => (machine.current.clone(), machine.previous.clone()),
        };
        let digested =
            ["inventory.toml", "preset.toml", "services.json", "companion", "members.toml"];
        let digest_of =
            |name: &str| Some((name.to_owned(), digest::of_bytes(file(name)?.as_bytes())));
        let members = file("members.toml").unwrap_or_default();
        let mut survey = Survey {
            arch: if machine.is_arm { "aarch64" } else { "x86_64" }.to_owned(),
            offered_agent: self.new_agent.unwrap_or('a').to_string().repeat(12),
            previous_store_versions: previous.as_ref().map(|it| store_versions(&it.release)),
            releases: machine.releases.clone(),
            settings: current.as_ref().and_then(|it| machine.settings.get(&it.settings).cloned()),
            current,
            previous: previous.map(|it| (it.clone(), machine.settings[&it.settings].clone())),
            access: file("access.toml"),
            ca: file(deploy::layout::CA),
            history: file("history.json"),
            declared_users: file("users.json"),
            inventory: file("inventory.toml").filter(|_| machine.process.is_none()),
            digests: digested.into_iter().filter_map(digest_of).collect(),
            member_ids: members
                .lines()
                .filter_map(|line| setting(line, "id")?.parse().ok())
                .collect(),
            process: machine.process.as_ref().map(|it| protocol::Process {
                pid: machine.start_count,
                uptime_seconds: it.started_at.elapsed().as_secs(),
                release: it.deployment.release.clone(),
                deployment: it.deployment.clone(),
            }),
            status: self.status_json(number),
            supervisor: SupervisorState {
                setup: machine.setup.clone(),
                boot: if machine.setup.is_some() { Boot::System } else { Boot::None },
                available_boot: Boot::System,
                is_agent_running: machine.process.is_some(),
                is_stopped: machine.is_stopped,
                is_held_stopped: machine.is_held,
                can_start_alongside: number >= GATEWAY && machine.process.is_some(),
                draining_count: machine.draining.len(),
                unconfirmed,
                ..SupervisorState::default()
            },
            ..Survey::default()
        };
        survey.supervisor.is_outdated =
            survey.current.as_ref().is_some_and(|it| it.agent != survey.offered_agent);
        let unfinished = machine.missing_backup.as_ref().map(|_| layout::UNFINISHED_BACKUP.into());
        survey.data.backup = unfinished.or(machine.backup.clone());
        survey.data.missing_backup.clone_from(&machine.missing_backup);
        survey.data.replaced_by.clone_from(&machine.replaced_by);
        survey.machine.boot_id = format!("{number}-{}", machine.boot_count);
        if let Some(disk) = &machine.disk {
            (survey.data.content, survey.data.has_tombstone) =
                (Data::Identity(disk.identity.clone()), disk.has_tombstone);
        }
        if let Some(show) = machine.defect {
            show(&mut survey);
        }
        survey
    }

    fn format(&mut self, number: u8) -> Result<(), Failure> {
        self.counter += 1;
        let (unique, machine) = (self.counter, self.machine(number));
        let (Some(current), None) = (&machine.current, &machine.disk) else {
            return fail("the host has no settings, or has data");
        };
        let value = |key| setting(&machine.settings[&current.settings], key);
        let (id, uuid) = (
            value("id").map_or(0, |id| id.parse().expect("a number")),
            value("cluster_uuid").unwrap_or("0"),
        );
        let identity = identity(id, uuid, format!("{unique:016x}"), format!("{unique:064x}"));
        let uuid = identity.cluster_uuid.clone();
        machine.disk = Some(Disk { identity, known: Default::default(), has_tombstone: false });
        let is_used =
            self.cluster.as_ref().is_some_and(|it| it.uuid == uuid && it.disks.contains_key(&id));
        self.require(!is_used, || format!("id {id} got a second disk"));
        Ok(())
    }

    fn start(
        &mut self,
        number: u8,
        Start { restarts, keeps_clients, unconfirmed, confirm_seconds }: Start,
    ) -> Result<Started, Failure> {
        let (may_undo_stop, may_disconnect) = (
            self.consent.starts_nodes || self.consent.risks.contains(&RiskKind::UndoStop),
            keeps_clients || self.consent.risks.contains(&RiskKind::Disconnect),
        );
        let machine = self.machine(number);
        let (was_held, was_running) = (machine.is_held, machine.process.is_some());
        (machine.is_stopped, machine.is_held) = (false, false);
        if was_running && !restarts && unconfirmed.is_none() {
            return Ok(Started { pid: machine.start_count, is_new: false });
        }
        self.require(!was_held || may_undo_stop, || {
            format!("machine {number} was started unasked")
        });
        self.require(number < GATEWAY || !was_running || may_disconnect, || {
            "the gateway's clients were disconnected unasked".to_owned()
        });
        let machine = self.machine(number);
        let mut draining = std::mem::take(&mut machine.draining);
        draining.extend(machine.process.as_ref().map(|it| it.deployment.clone()));
        draining.retain(|_| keeps_clients && machine.has_lasting_clients);
        self.end_process(number);
        self.enroll(number);
        let machine = self.machine(number);
        machine.draining = draining;
        machine.start_confirmed();
        let Some(Process { deployment, unconfirmed: pending, .. }) = &mut machine.process else {
            return fail("the node exited");
        };
        if let Some(unconfirmed) = unconfirmed {
            deployment.clone_from(&unconfirmed.deployment);
            *pending = Some((unconfirmed, Instant::now() + Duration::from_secs(confirm_seconds)));
        }
        Ok(Started { pid: machine.start_count, is_new: true })
    }

    fn end_process(&mut self, number: u8) -> bool {
        let id = self.machine(number).id();
        if id.is_some() && id == self.leader() {
            self.transfer_leadership(None);
        }
        self.machine(number).draining.clear();
        self.machine(number).process.take().is_some()
    }

    fn stop(&mut self, number: u8) -> Stopped {
        self.machine(number).is_stopped = true;
        Stopped { was_running: self.end_process(number), was_killed: false, is_recorded: true }
    }
}

impl Machine {
    fn lock_status(&self) -> Option<LockStatus> {
        self.lock.as_ref().map(|lock| LockStatus { holder: lock.holder.clone(), is_ending: false })
    }

    fn change_files(&mut self, request: AnyRequest) -> Result<String, Failure> {
        let name_of = |text: &str| digest::name(&digest::of_bytes(text.as_bytes())).to_owned();
        match request {
            AnyRequest::Put(it) if matches!(it.place, PutTarget::Release) => {
                self.releases.push(digest::name(&it.digest).to_owned());
            }
            AnyRequest::Put(it) if matches!(it.place, PutTarget::Backup) => {
                (self.backup, self.missing_backup) = (Some(layout::backup(&it.digest)), None);
            }
            AnyRequest::Wipe(_) => {
                *self = Machine {
                    lock: self.lock.take(),
                    boot_count: self.boot_count,
                    ..Machine::default()
                };
            }
            AnyRequest::WriteFile(it) => {
                self.files.remove(it.file.name());
                self.files.extend(it.text.map(|text| (it.file.name(), text)));
            }
            AnyRequest::WriteSettings(it) => _ = self.settings.insert(name_of(&it.0), it.0),
            AnyRequest::WriteAccess(it) => _ = self.files.insert("access.toml", it.text),
            AnyRequest::SetUp(it) => {
                self.setup = Some(it.0);
                self.is_stopped &= self.process.is_none();
                return done(Boot::System);
            }
            AnyRequest::Select(it) => {
                (self.current, self.previous, self.process) = (Some(it.0), None, None);
                (self.is_stopped, self.is_held) = (true, false);
            }
            AnyRequest::Confirm(it) => {
                let pending = self.process.as_mut().map(|process| &mut process.unconfirmed);
                if pending.and_then(|pending| pending.take_if(|(own, _)| *own == it.0)).is_none() {
                    return done(self.failed.as_ref().filter(|failed| failed.unconfirmed == it.0));
                }
                self.previous = self.current.replace(it.0.deployment).filter(|_| !it.0.is_rollback);
            }
            AnyRequest::Undo(it) => {
                self.roll_back("paxosctl asked for it");
                return done(self.failed.as_ref().filter(|failed| failed.unconfirmed == it.0));
            }
            AnyRequest::KeepStopped(_) | AnyRequest::SetAside(_) if self.process.is_some() => {
                return fail("the node is still running");
            }
            AnyRequest::KeepStopped(_) => self.is_stopped = true,
            AnyRequest::SetAside(it) => {
                self.replaced_by.extend(it.backup.clone());
                (self.backup, self.missing_backup) = (None, it.backup);
                (self.defect, self.cannot_start) = (None, false);
                (self.disk, self.current, self.previous) = (None, None, None);
                self.files.retain(|name, _| !["access.toml", "members.toml"].contains(name));
                return done("replaced");
            }
            AnyRequest::Retire(it) => {
                let disk = self.disk.as_mut().filter(|disk| disk.identity.id == it.id);
                self.files.retain(|name, _| disk.is_none() || *name != layout::CA);
                return done(disk.map(|disk| disk.has_tombstone = true).is_some());
            }
            other => panic!("the simulated host does not handle {other:?}"),
        }
        done(())
    }
}
