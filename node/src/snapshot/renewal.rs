//! Rewrites all of a node's large files from the data in memory, after one of them was found to be
//! corrupt. Once two new snapshots exist, the regular trim removes the old snapshots and segments.

use paxos::Replica;

use super::Snapshots;
use super::file::name_of;

impl Snapshots {
    /// Returns the names of the snapshot files that the node would try to load at startup.
    pub fn needed_files(&self) -> Vec<String> {
        let newest = self.kept.keys().rev().take(2);
        newest.chain(&self.unreadable).map(|below| name_of(*below)).collect()
    }

    /// Returns the names of the snapshot files that the node failed to read and has not replaced
    /// yet.
    pub(crate) fn unreadable_files(&self) -> impl Iterator<Item = String> {
        self.unreadable.iter().map(|below| name_of(*below))
    }

    /// Keeps writing snapshots until two new ones cover all slots currently in the journal.
    pub fn renew(&mut self, replica: &Replica) {
        let last = replica.last_slot().unwrap_or_default().max(replica.first_kept());
        self.renewed_below = Some(last.max(self.newest_below()).next());
    }

    pub fn is_renewing(&self) -> bool {
        self.renewed_below.is_some_and(|below| self.kept.range(below..).count() < 2)
    }
}
