//! Gives a backup the users that the new cluster is to have, before any host receives it. No node
//! ever holds the backup's own users, so an interrupted restore cannot leave them in effect.

use std::fs::File;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use api::format::{pluralize, sanitize_text};
use api::messages::Verb;
use api::users::{StoredUsers, UsersOnDisk};
use deploy::artifacts::backup_file::BackupFile;
use deploy::artifacts::release::default_binary;
use deploy::discovery::facts::{AllFacts, survey_all};
use deploy::local_file;
use deploy::manage::users::on_disk;
use deploy::manage::users::restored::{RestoredUsers, list_names, revoked_access_risk};
use deploy::plan::{Group, Risk};
use deploy::remote::fleet::Fleet;

use super::Restore;
use crate::error::{Error, Kind, Result, file_error};
use crate::files::{backup_input, backup_users};
use crate::job::{self, Context};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Choice {
    /// The users in the hosts' data, or those in the backup if no host has newer ones.
    #[default]
    Newest,
    /// The users in the backup, even if they have been removed or changed since.
    Backup,
    /// No users. Add them afterward with `user add`.
    None,
}

#[derive(Default)]
pub(super) struct Prepared {
    /// The file that the hosts receive.
    pub(super) file: BackupFile,
    pub(super) risks: Vec<Risk>,
    /// The time since the backup's last write, by this machine's clock.
    pub(super) age_ms: Option<u64>,
    /// The backup's users and the chosen ones, if the choice depends on the hosts.
    basis: Option<(UsersOnDisk, StoredUsers)>,
    /// Keeps `file` open if it is a copy. The copy has no name, so it disappears with this process.
    _copy: Option<File>,
}

/// Chooses the users, shows them, and writes a copy of the backup if they differ from its own.
pub(super) async fn prepare(
    restore: &Restore<'_>,
    context: &Context,
    fleet: &Fleet,
) -> Result<Prepared> {
    let (original, choice) = (&restore.file, restore.start.users);
    // The inventory's release may be older, or built only for the hosts' architecture.
    let in_inventory = restore.desired.releases.get(std::env::consts::ARCH);
    let binary = match default_binary().or_else(|it| in_inventory.map(|r| r.path.clone()).ok_or(it))
    {
        Ok(binary) => binary,
        Err(_) if choice == Choice::Backup => {
            let risks = vec![revoked_access_risk("the users in the backup")];
            return Ok(Prepared { file: original.clone(), risks, ..Prepared::default() });
        }
        Err(error) => {
            return Err(error.and_hint("`--users backup` needs no node binary on this machine"));
        }
    };
    let backup = backup_users::read(&binary, &original.path).await?;
    let mut users = match choice {
        Choice::Backup => RestoredUsers::of_backup(&backup),
        Choice::None => RestoredUsers::none(&backup),
        Choice::Newest => {
            let facts = survey_all(fleet).await?;
            copy_releases(restore, context, fleet, &facts).await?;
            let (users, errors) = read_newest(restore, fleet, &facts, &backup).await;
            for error in errors {
                context.ui.warn(error.to_string());
            }
            users
        }
    };
    // The reason for a recovery is that acknowledged writes may be lost, or belong to a history
    // that is given up. Any of them may have been a revocation.
    users.is_current &= restore.command != Verb::Recover;
    let (file, copy) = match users.stored == backup.stored {
        true => (original.clone(), None),
        false => {
            let (file, copy) = write_copy(&binary, &original.path, &users.stored).await?;
            (file, Some(copy))
        }
    };
    let last_write = UNIX_EPOCH + Duration::from_millis(backup.time_ms);
    let age_ms =
        (backup.time_ms > 0).then(|| last_write.elapsed().unwrap_or_default().as_millis() as u64);
    // The users are wrong if the restore is going to be rejected, because running nodes are not read.
    let request = restore.request(context, &file, &[], None);
    if request.draft(Group::Nodes, &survey_all(fleet).await?).is_ok() {
        context.ui.say_lines(describe(&users, &backup.stored));
    }
    let risks = users.risks();
    let basis = (choice == Choice::Newest).then_some((backup, users.stored));
    Ok(Prepared { file, risks, age_ms, basis, _copy: copy })
}

impl Prepared {
    /// Fails if the old cluster has run and changed its users since they were shown.
    pub(super) async fn ensure_not_outdated(
        &self,
        restore: &Restore<'_>,
        fleet: &Fleet,
    ) -> Result<()> {
        let Some((backup, shown)) = &self.basis else { return Ok(()) };
        let (users, _) = read_newest(restore, fleet, &survey_all(fleet).await?, backup).await;
        if users.stored == *shown {
            return Ok(());
        }
        // Planning again would not help, because it would use the same copy of the backup.
        Err(Error::new(Kind::Guard, "cannot start a new cluster from a backup")
            .because("the users on the hosts have changed since they were shown")
            .hint("nothing was changed; run the command again"))
    }
}

async fn read_newest(
    restore: &Restore<'_>,
    fleet: &Fleet,
    facts: &AllFacts,
    backup: &UsersOnDisk,
) -> (RestoredUsers, Vec<Error>) {
    let (reports, errors) = on_disk::read(fleet, restore.desired.releases, facts).await;
    let voters = restore.desired.inventory.voters().count();
    (RestoredUsers::newest(backup, &reports, voters), errors)
}

/// Copies the inventory's release to the hosts that need it to read their users.
async fn copy_releases(
    restore: &Restore<'_>,
    context: &Context,
    fleet: &Fleet,
    facts: &AllFacts,
) -> Result<()> {
    let (inventory, releases) = (restore.desired.inventory, restore.desired.releases);
    if facts.values().all(|host| on_disk::missing_release(releases, host).is_none()) {
        return Ok(());
    }
    // Change no host for a restore that will be rejected.
    let request = restore.request(context, &restore.file, &[], None);
    request.review(Group::Nodes, request.draft(Group::Nodes, facts)?, facts)?;
    if context.global.dry_run {
        context.ui.warn("a dry run does not copy the release that reads the users on the hosts");
        return Ok(());
    }
    let progress = job::progress(context);
    let copy =
        async |fleet: &Fleet| on_disk::copy_releases(fleet, releases, facts, &progress).await;
    let what = "restore: copy the release that reads the users";
    restore.start.lock.run_with_lock(context, inventory, fleet, what, &progress, copy).await?;
    Ok(())
}

async fn write_copy(
    binary: &Path,
    backup: &Path,
    users: &StoredUsers,
) -> Result<(BackupFile, File)> {
    // Prefer the backup's directory, which is already trusted with this data.
    let copy = tempfile::tempfile_in(local_file::parent_dir(backup));
    let copy = copy.or_else(|_| tempfile::tempfile()).map_err(file_error("copy", backup))?;
    let out = copy.try_clone().map_err(file_error("copy", backup))?;
    backup_users::replace(binary, backup, users, out).await?;
    Ok((BackupFile::open(&backup_input::path_of(&copy))?, copy))
}

fn describe(users: &RestoredUsers, in_backup: &StoredUsers) -> String {
    let restored = &users.stored.users;
    let source = if users.hosts.is_empty() { "the backup" } else { &users.hosts.join(", ") };
    let mut lines = vec![match restored.is_empty() {
        true => "The new cluster will have no users.".to_owned(),
        false => format!("These users will be restored, as found in the data of {source}:"),
    }];
    for (name, user) in restored {
        let passwords = pluralize(user.passwords.len(), "password");
        lines.push(sanitize_text(&format!("  {name:.64} ({passwords}): {:.1000}", user.rules)));
    }
    let removed = Vec::from_iter(in_backup.users.keys().filter(|it| !restored.contains_key(*it)));
    if !removed.is_empty() {
        let names = list_names(removed.into_iter());
        lines.push(format!("These users in the backup will not be restored: {names}."));
    }
    lines.join("\n")
}
