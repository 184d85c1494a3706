//! Reads the users from the data that a restore replaces.

use std::collections::BTreeMap;

use api::format::sanitize_text;
use api::users::UsersOnDisk;
use paxos_host::protocol::{Output, PutTarget, ReadUsers};

use crate::artifacts::release::Release;
use crate::discovery::facts::{AllFacts, Data, Facts};
use crate::error::{Error, Kind, Result};
use crate::layout;
use crate::progress::Progress;
use crate::remote::fleet::{Fleet, Member};
use crate::remote::ssh::excerpt;

/// The maximum number of directories that are tried on one host.
const DIRECTORIES_MAX: usize = 100;

type Releases = BTreeMap<String, Release>;

/// Returns the release that must be copied to a host before its users can be read. The installed
/// release may be too old to read them.
pub fn missing_release<'a>(releases: &'a Releases, facts: &Facts) -> Option<&'a Release> {
    let has_data = facts.data_dir.content != Data::Blank
        || facts.data_dir.left_in.is_some()
        || !facts.data_dir.old_data.is_empty();
    let is_missing =
        |it: &&Release| !facts.installed.releases.iter().any(|name| *name == it.name());
    releases.get(&facts.arch).filter(|_| has_data).filter(is_missing)
}

/// Stores each host's [`missing_release`] without deploying it. Needs the operator lock.
pub async fn copy_releases(
    fleet: &Fleet,
    releases: &Releases,
    facts: &AllFacts,
    progress: &Progress,
) -> Result<()> {
    let copy = async |Member { host, session }| {
        let Some(release) = missing_release(releases, &facts[&host.id]) else { return Ok(()) };
        let action = format!("copy and run release {}", release.name());
        let on_sent = progress.transfer(&host.name, "copy");
        session.upload(&action, &release.path, PutTarget::Release, &release.digest, &on_sent).await
    };
    fleet.all(|_| true, copy).await.map(drop)
}

/// Returns the users in the newest readable data of each host that has any, by host name, and an
/// error for each host whose data cannot be read. Changes nothing.
pub async fn read(
    fleet: &Fleet,
    releases: &Releases,
    facts: &AllFacts,
) -> (BTreeMap<String, UsersOnDisk>, Vec<Error>) {
    let read = async |member: Member| {
        let facts = &facts[&member.host.id];
        let Some(release) = releases.get(&facts.arch) else { return Ok(None) };
        read_host(&member, release, facts).await
    };
    let (mut reports, mut errors) = (BTreeMap::new(), Vec::new());
    for (member, outcome) in fleet.each(|_| true, read).await {
        match outcome {
            Ok(report) => reports.extend(report.map(|it| (member.host.name.clone(), it))),
            Err(error) => errors.push(error),
        }
    }
    (reports, errors)
}

async fn read_host(
    member: &Member,
    release: &Release,
    facts: &Facts,
) -> Result<Option<UsersOnDisk>> {
    // A running node makes the restore fail, unless an interrupted run of that restore started it.
    // The users that this run chose then came from the data that it set aside.
    let has_data = facts.data_dir.content != Data::Blank && facts.process.is_none();
    let data_dir = has_data.then(|| member.host.data_dir.display().to_string());
    let current = Vec::from_iter(data_dir.iter().chain(&facts.data_dir.left_in));
    let mut old =
        Vec::from_iter(facts.data_dir.old_data.iter().filter(|it| !it.ends_with(layout::RECOVERY)));
    // Sort `replaced-TIME` by time, after the shorter names that an operator has chosen.
    old.sort_by_key(|path| (path.len(), *path));
    // Data that was set aside is stale, unless the restore that set it aside is still unfinished.
    let unloaded_backup = facts.data_dir.missing_backup.as_ref().or(facts.data_dir.backup.as_ref());
    let is_interrupted =
        unloaded_backup.is_some_and(|name| facts.data_dir.replaced_by.contains(name));
    let mut first_error = None;
    for directory in current.iter().chain(old.iter().rev()).take(DIRECTORIES_MAX) {
        match read_directory(member, release, directory).await {
            Ok(Some(mut report)) => {
                report.counts_for_quorum &=
                    first_error.is_none() && (is_interrupted || current.contains(directory));
                return Ok(Some(report));
            }
            Ok(None) => {}
            Err(error) => _ = first_error.get_or_insert(error),
        }
    }
    first_error.map_or(Ok(None), Err)
}

async fn read_directory(
    member: &Member,
    release: &Release,
    directory: &str,
) -> Result<Option<UsersOnDisk>> {
    let action = "read the users in the old data";
    let request = ReadUsers { release: release.name().to_owned(), directory: directory.to_owned() };
    let Output { status, stdout, stderr } = member.call(action, request).await?;
    let error = |cause: &str| {
        member.session.error(Kind::Remote, action).because(format!("{:.400}", sanitize_text(cause)))
    };
    if status != 0 {
        return Err(error(&excerpt(&stderr, 4)));
    }
    // Do not sanitize the report, because that would change the ACL rules.
    serde_json::from_str(&stdout).map_err(|cause| error(&cause.to_string()))
}
