//! Enables or disables access without authentication.

use store::UserId;

use super::DataThread;

impl DataThread {
    /// Sets whether clients may skip authentication. If they may not, closes the connections that
    /// skipped it and returns their number.
    pub(super) fn set_open(&mut self, is_open: bool) -> usize {
        self.data.profile.is_open = is_open;
        if is_open {
            return 0;
        }
        let clients = self.data.clients.table.iter();
        let open =
            clients.filter(|(_, client)| client.user_ids().any(|user_id| user_id == UserId::OPEN));
        let ids = Vec::from_iter(open.map(|(id, _)| id));
        for id in &ids {
            self.kill(*id);
        }
        ids.len()
    }
}
