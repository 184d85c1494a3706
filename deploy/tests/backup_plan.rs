//! Tests the plans for the inventory's `[backup]` table.

use std::fs;
use std::time::Duration;

use deploy::artifacts::backup_file::BackupFile;
use deploy::artifacts::backup_job;
use deploy::digest;
use deploy::plan::{self, DesiredState, RiskKind, Step};
use deploy::protocol::BackupDigests;
use hosts::Backup;
use tempfile::NamedTempFile;

use crate::risks::risks_of_up;
use crate::world::{UUID, World, steps_of, text};

/// Adds a `[backup]` table to the inventory and returns the environment file that the table refers
/// to.
fn add_backup_table(world: &mut World) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, "# a comment\nKEY=hunter2\n").unwrap();
    world.inventory.backup = Some(Backup {
        every: Duration::from_secs(3600),
        send: vec!["restic".to_owned()],
        environment: Some(file.path().to_owned()),
    });
    file
}

fn cluster_with_backups() -> (World, NamedTempFile) {
    let mut world = World::running();
    let file = add_backup_table(&mut world);
    let settings = backup_job::settings(world.inventory.backup.as_ref().unwrap(), None);
    for facts in world.facts.values_mut() {
        facts.installed.backup_job = BackupDigests {
            settings: Some(digest::of_bytes(settings.as_bytes())),
            environment: Some(digest::of_bytes(br#"{"KEY":"hunter2"}"#)),
        };
    }
    (world, file)
}

#[test]
fn new_secret_is_tested_without_a_restart_and_never_printed() {
    let (world, file) = cluster_with_backups();
    assert!(!world.plan().unwrap().differs());
    fs::write(&file, "KEY=hunter3").unwrap();
    let mut plan = world.plan().unwrap();
    assert_eq!(plan.restarts(), 0);
    plan.limit_to_reloads(&world.facts).unwrap();
    assert!(matches!(
        steps_of(&plan, 2)[..],
        [Step::TryBackup, Step::SetUpBackups { changes_environment: true, .. }]
    ));
    assert!(!format!("{plan:?}").contains("hunter"));
    fs::write(&file, "\nKEY hunter3").unwrap();
    let error = format!("{:?}", world.plan().unwrap_err());
    assert!(error.contains("line 2") && !error.contains("hunter"), "{error}");
}

#[test]
fn missing_environment_file_keeps_secrets_and_reports_hosts_without_them() {
    let (mut world, file) = cluster_with_backups();
    drop(file);
    assert!(!world.plan().unwrap().differs());
    world.inventory.backup.as_mut().unwrap().every *= 2;
    world.of(3).installed.backup_job = BackupDigests::default();
    let plan = world.plan().unwrap();
    assert!(matches!(steps_of(&plan, 1)[1], Step::SetUpBackups { changes_environment: false, .. }));
    assert_eq!(steps_of(&plan, 3), []);
    assert!(text(&plan).contains("backups are not set up on n3 because"), "{}", text(&plan));
}

#[test]
fn missing_table_disables_backups_only_after_confirmation() {
    let (mut world, _file) = cluster_with_backups();
    world.inventory.backup = None;
    let plan = world.plan().unwrap();
    assert_eq!(steps_of(&plan, 1), [Step::StopBackups]);
    assert_eq!(risks_of_up(&world), [RiskKind::NoBackups]);
}

#[test]
fn restore_sets_backups_up_but_does_not_depend_on_the_storage() {
    let mut world = World::new();
    let _file = add_backup_table(&mut world);
    let desired =
        DesiredState { inventory: &world.inventory, releases: &world.releases, fresh_uuid: UUID };
    let plan = plan::restore(&desired, &world.facts, &BackupFile::default(), false).unwrap();
    assert!(matches!(steps_of(&plan, 1)[..], [.., Step::CopyInventory, Step::SetUpBackups { .. }]));
}
