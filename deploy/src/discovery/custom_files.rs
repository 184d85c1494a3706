//! Validates the inventory's custom files with the `promtool` on the monitor's host, which has the
//! same version as the Prometheus that will load them.

use api::custom_files::{CustomFiles, redact_yaml_error};
use api::format::sanitize_text;
use api::receivers::redact_urls;
use hosts::{CustomFileKind, Host, Inventory};
use paxos_host::protocol::{PromtoolCheck, RunPromtool, Secret};

use crate::artifacts::custom_files::{self, LocalFile, Wanted};
use crate::discovery::facts;
use crate::error::{Error, Kind, Result};
use crate::remote::fleet::Member;
use crate::role;

/// Fails if `up` would send invalid files to the monitor. Call this before the nodes are changed.
/// An unreachable monitor is not an error here, because it must not prevent a repair of the nodes.
pub async fn check_changes(inventory: &Inventory, host: &Host) -> Result<()> {
    let Some(monitor) = host.monitor().filter(|it| !it.custom_files.is_empty()) else {
        return Ok(());
    };
    let Ok(fleet) = role::report::connect(inventory, host).await else { return Ok(()) };
    let member = &fleet.members[0];
    let Ok(facts) = facts::read(member).await else { return Ok(()) };
    match custom_files::read(monitor, &facts.installed.custom_files)? {
        Wanted::Known(files) if custom_files::manifest(&files) != facts.installed.custom_files => {
            check(member, &files).await.map(drop)
        }
        Wanted::Known(_) | Wanted::Unknown(_) => Ok(()),
    }
}

/// Validates the files, and returns them in the monitor's format.
pub(crate) async fn check(member: &Member, files: &[LocalFile]) -> Result<CustomFiles> {
    // Check each file as it was written, so that the line numbers in an error are right.
    for file in files {
        let check = match file.kind {
            CustomFileKind::Rules => PromtoolCheck::Rules,
            CustomFileKind::ScrapeConfigs | CustomFileKind::RemoteWrite => PromtoolCheck::Config,
            CustomFileKind::Dashboard => continue,
        };
        if let Some(output) = find_errors(member, check, file.text.clone()).await? {
            let name = custom_files::file_name(&file.path);
            return Err(
                file.error(format!("promtool: {}", output.replace(RunPromtool::PATH, &name)))
            );
        }
    }
    let converted = custom_files::convert(files)?;
    let suffix = converted.prometheus.config_suffix();
    if !suffix.is_empty()
        && let Some(output) =
            find_errors(member, PromtoolCheck::Config, format!("scrape_configs:\n{suffix}")).await?
    {
        return Err(Error::usage("cannot combine `scrape_config_files` and `remote_write_files`")
            .because(format!("promtool: {output}")));
    }
    Ok(converted)
}

/// Returns promtool's error output, or `None` if it accepts `text`.
async fn find_errors(
    member: &Member,
    check: PromtoolCheck,
    text: String,
) -> Result<Option<String>> {
    let Some(output) =
        member.call("run promtool", RunPromtool { check, text: Secret(text) }).await?
    else {
        return Err(Error::new(Kind::Guard, "cannot check the monitor's custom files")
            .on(&*member.host.name)
            .because("promtool is not installed on the host")
            .hint("install it next to Prometheus (Debian: apt install prometheus)"));
    };
    let errors = redact_yaml_error(&output.stderr);
    let errors = redact_urls(&sanitize_text(errors.trim_start_matches("FAILED: ")));
    Ok((output.status != 0).then(|| format!("{errors:.1000}")))
}
