//! Installs releases, settings and the service that runs the node on the hosts.

use std::time::SystemTime;

use hosts::Host;
use monitoring::date::rfc3339;
use paxos_host::protocol::{Boot, PutTarget, Select, SetUp, TextFile, WriteAccess, WriteSettings};

use crate::artifacts::certificates::AutomaticCa;
use crate::artifacts::render;
use crate::discovery::history::Author;
use crate::error::Result;
use crate::execute::run::Run;
use crate::plan::HostPlan;
use crate::remote::fleet::Member;

pub(crate) async fn upload(run: &Run<'_>, member: &Member, plan: &HostPlan) -> Result<()> {
    let release = plan.release.as_ref().expect("a plan with an Upload step has a release");
    let name = release.name();
    run.progress.step(&plan.name, format!("copy {name} ({} KiB)", release.bytes >> 10));
    let on_sent = run.progress.transfer(&plan.name, "copy");
    let action = format!("copy and run release {name}");
    member
        .session
        .upload(&action, &release.path, PutTarget::Release, &release.digest, &on_sent)
        .await
}

/// Records the planned change in each host's history before it takes effect. This does not count as
/// a completed step because it changes no node.
pub(crate) async fn record_history(run: &Run<'_>, hosts: &[&HostPlan]) -> Result<()> {
    let author =
        Author { who: run.operator.as_str().into(), when: rfc3339(SystemTime::now()).into() };
    let plan_of = |host: &Host| hosts.iter().find(|plan| plan.id == host.id);
    let write = async |member: Member| {
        let plan = plan_of(&member.host).expect("the plan contains every selected host");
        let mut history = plan.history.clone();
        history.record(author.clone(), &plan.transition.differences(), plan.is_rollback());
        member.write_file(TextFile::History, Some(history.to_json())).await
    };
    run.fleet.all(|host| plan_of(host).is_some(), write).await.map(drop)
}

/// Writes the new settings to the hosts without activating them. They take effect at the next start
/// or restart, so this changes no node and does not count as a completed step.
pub(crate) async fn stage_deployment(run: &Run<'_>, hosts: &[&HostPlan]) -> Result<()> {
    let plan_of = |host: &Host| hosts.iter().find(|plan| plan.id == host.id);
    let write = async |member: Member| {
        let plan = plan_of(&member.host).expect("the plan contains every selected host");
        write_settings(&member, plan).await
    };
    run.fleet.all(|host| plan_of(host).is_some(), write).await.map(drop)
}

pub(crate) async fn select(_: &Run<'_>, member: &Member, plan: &HostPlan) -> Result<()> {
    write_settings(member, plan).await?;
    let deployment = plan.deployment.clone().expect("a plan with a Deploy step has a deployment");
    member.call("select the release and settings", Select(deployment)).await
}

async fn write_settings(member: &Member, plan: &HostPlan) -> Result<()> {
    let (settings, _) = config::split_node_toml(&plan.node_toml);
    member.call("write the settings", WriteSettings(settings.to_owned())).await
}

/// Stores the plan's automatic CA on the host, or removes the host's copy if the plan has none.
pub(crate) async fn write_ca(_: &Run<'_>, member: &Member, plan: &HostPlan) -> Result<()> {
    member.write_file(TextFile::Ca, plan.ca.as_ref().map(AutomaticCa::to_secret_pem)).await
}

pub(crate) async fn write_access(member: &Member, plan: &HostPlan, reloads: bool) -> Result<()> {
    let text = plan.access_toml();
    let action = if reloads { "reload the settings" } else { "write the access settings" };
    member.call(action, WriteAccess { text: text.to_owned(), reloads }).await
}

pub(crate) async fn set_up_supervisor(
    run: &Run<'_>,
    member: &Member,
    plan: &HostPlan,
) -> Result<()> {
    let setup = render::setup(run.inventory, &member.host);
    let role = run.plan.role;
    let text = match member.call(&format!("set up the {role} service"), SetUp(setup)).await? {
        Boot::None => format!("the {role} will not start at boot: `paxosctl check` explains why"),
        boot => format!("{boot} starts the {role} at boot"),
    };
    run.progress.step(&plan.name, text);
    Ok(())
}

/// Saves a copy of the inventory on the host in case the original is lost, and the list of
/// services for the node's status page.
pub(crate) async fn copy_inventory(run: &Run<'_>, member: &Member, _: &HostPlan) -> Result<()> {
    member.write_file(TextFile::Preset, render::preset_file(run.inventory)?).await?;
    let services = render::service_listings(run.inventory, &member.host);
    member.write_file(TextFile::Services, services).await?;
    member.write_file(TextFile::Inventory, Some(run.inventory.text.clone())).await
}
