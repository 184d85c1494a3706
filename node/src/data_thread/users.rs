//! Opens and closes the node for clients without a login.

use store::LoginId;

use super::DataThread;

impl DataThread {
    /// A node that is no longer open closes the connections without a login. Returns their number.
    pub(super) fn set_open(&mut self, is_open: bool) -> usize {
        self.data.profile.is_open = is_open;
        if is_open {
            return 0;
        }
        let clients = self.data.clients.table.iter();
        let open =
            clients.filter(|(_, client)| client.logins().any(|login| login == LoginId::OPEN));
        let ids = Vec::from_iter(open.map(|(id, _)| id));
        for id in &ids {
            self.kill(*id);
        }
        ids.len()
    }
}
