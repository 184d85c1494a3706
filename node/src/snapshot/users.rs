//! Reads and replaces the users in a snapshot file, without holding its data in memory.
//!
//! `paxosctl` replaces a backup's users before any node receives the backup, so no node ever holds
//! a password that was revoked.

use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result};
use api::users::{StoredUser, StoredUsers, UsersOnDisk};
use journal::Disk;
use paxos::{Configuration, Role};
use store::{Loader, User, UserId, UserReplacement, Users};

use super::backup::locate;
use super::file::{self, CHUNK, END, HEAD};
use crate::consensus::RestoredState;

pub fn read_backup(path: &Path) -> Result<UsersOnDisk> {
    let (disk, name) = locate(path)?;
    let (state, time_ms) = read(&disk, name)?;
    Ok(describe(state.store.users(), time_ms, &state.configuration))
}

/// Like [`read`], for the newest readable snapshot in a node's directory. Changes nothing.
pub(crate) fn read_newest(disk: &dyn Disk) -> Result<Option<(RestoredState, u64)>> {
    let mut slots = Vec::from_iter(disk.list()?.iter().filter_map(|name| file::slot_of(name)));
    slots.sort_unstable();
    Ok(slots.into_iter().rev().find_map(|below| read(disk, &file::name_of(below)).ok()))
}

/// Verifies a snapshot. Returns its state, whose store contains only the users, and the wall time
/// of its last write.
fn read(disk: &dyn Disk, name: &str) -> Result<(RestoredState, u64)> {
    let (_, state) = file::read(disk, name, Loader::for_verification)?;
    let (.., (head, _)) = file::open(disk, name)?;
    Ok((state, head.time_ms.saturating_add_signed(head.wall_offset_ms)))
}

pub(crate) fn describe(users: &Users, time_ms: u64, configuration: &Configuration) -> UsersOnDisk {
    let mut stored = StoredUsers { revision: users.revision(), ..StoredUsers::default() };
    for User { name, rules, passwords } in users.iter() {
        let passwords = passwords.iter().map(|(id, digest)| (id.0, hex::encode(digest))).collect();
        stored.users.insert(name.clone(), StoredUser { rules: rules.clone(), passwords });
    }
    let voters = configuration.members.values().filter(|it| it.role == Role::Voter).count();
    UsersOnDisk { stored, time_ms, voters, counts_for_quorum: false }
}

fn parse(stored: StoredUsers) -> Result<Users> {
    let mut users = Vec::new();
    for (name, StoredUser { rules, passwords }) in stored.users {
        let mut user = User { name, rules, passwords: Vec::new() };
        for (id, digest) in passwords {
            let digest = hex::FromHex::from_hex(digest).context("a password digest is invalid")?;
            user.passwords.push((UserId(id), digest));
        }
        users.push(user);
    }
    Users::new(stored.revision, users).context("the ACL rules of a user are invalid")
}

/// Writes a copy of a backup to `out`, with `users` instead of the backup's own.
pub fn replace(path: &Path, users: StoredUsers, out: &mut impl Write) -> Result<()> {
    let (disk, name) = locate(path)?;
    // The copy gets a new state hash, which would hide a mismatch in the original.
    file::read(&disk, name, Loader::for_verification)?;
    let users = parse(users)?;
    let (_, below, configuration, (old_head, order)) = file::open(&disk, name)?;
    let copy_chunks = |write: &mut dyn FnMut(&[u8]) -> Result<()>| {
        let (mut frames, ..) = file::open(&disk, name)?;
        let version = configuration.store_version;
        let mut replacement = UserReplacement::new(old_head.clone(), version, &users);
        while let Some(chunk) = frames.next_chunk()? {
            write(replacement.keep(&chunk)?)?;
        }
        write(replacement.last_chunk())?;
        anyhow::Ok(replacement.head()?)
    };
    // The header comes first and holds the state hash, so read the chunks twice.
    let head = copy_chunks(&mut |_| Ok(()))?;
    let mut write_frame = file::frame_writer(out);
    write_frame(HEAD, &file::encode_head(below, &configuration, &(head, order))?)?;
    copy_chunks(&mut |chunk| Ok(write_frame(CHUNK, chunk)?))?;
    write_frame(END, &[])?;
    drop(write_frame);
    Ok(out.flush()?)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::Arc;

    use journal::RealDisk;
    use paxos::Slot;
    use store::{Applying, Store, UserChange, UsersRequest};

    use super::*;
    use crate::log::order::Order;

    const APPLYING: Applying = Applying { slot: 9, time_ms: 1_000, seed: 7 };

    fn change(store: &mut Store, name: &str, change: UserChange) {
        let revision = store.users().revision();
        let request = UsersRequest::Change { revision, name: name.to_owned(), change };
        store.apply_users_request(APPLYING, request.command().as_command()).expect("valid");
    }

    fn add(store: &mut Store, name: &str, password: u8) {
        change(store, name, UserChange::Add { digest: [password; 32], rules: "+get".to_owned() });
    }

    fn stored(store: &Store) -> StoredUsers {
        describe(store.users(), 0, &Configuration::default()).stored
    }

    /// Writes a backup of `store`, replaces its users, and loads the result as a node does.
    fn with_users(store: Store, users: StoredUsers) -> Store {
        let dir = tempfile::tempdir().expect("temporary directory");
        let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(dir.path()).expect("a disk"));
        let head = (store.snapshot_head(), Order::default());
        let members = Configuration { store_version: store.version(), ..Configuration::default() };
        let mut writer = file::Writer::create(&disk, Slot(10), &head, &members, None).expect("new");
        store.snapshot_chunks(|chunk| writer.chunk(chunk)).expect("write");
        writer.finish().expect("finish");
        let mut copy = fs::File::create(dir.path().join("copy")).expect("create");
        replace(&dir.path().join(file::name_of(Slot(10))), users, &mut copy).expect("replace");
        file::read(&*disk, "copy", Loader::new).expect("a valid backup").1.store
    }

    #[test]
    fn backup_with_replaced_users_equals_a_store_that_made_the_changes() {
        let mut store = Store::new();
        // The data spans several chunks, and includes a large collection.
        for key in 0..2_000 {
            let (key, value) = (key.to_string(), [b'v'; 400]);
            store.apply(APPLYING, &[b"SET", key.as_bytes(), &value]);
            store.apply(APPLYING, &[b"HSET", b"hash", key.as_bytes(), &value]);
        }
        add(&mut store, "app", 1);
        add(&mut store, "gone", 2);
        let mut later = store.clone();
        change(&mut later, "gone", UserChange::Remove);
        change(&mut later, "app", UserChange::AddPassword([3; 32]));
        add(&mut later, "web", 4);
        let restored = with_users(store, stored(&later));
        assert_eq!(stored(&restored), stored(&later));
        assert_eq!(restored.state_hash(), later.state_hash());
    }

    #[test]
    fn user_in_a_backup_without_any_write_can_be_removed() {
        let mut later = Store::new();
        add(&mut later, "app", 1);
        let mut restored = with_users(Store::new(), stored(&later));
        assert_eq!(stored(&restored), stored(&later));
        change(&mut restored, "app", UserChange::Remove);
        assert!(restored.users().is_empty());
    }
}
