//! Opens and closes the node for clients without a login, and reports failed logins.

use monitoring::metrics::FAILED_LOGINS;
use store::LoginId;

use super::DataThread;
use crate::data::clients::ClientId;

impl DataThread {
    /// A node that is no longer open closes the connections without a login. Returns their number.
    pub(super) fn set_open(&mut self, is_open: bool) -> usize {
        self.is_open = is_open;
        if is_open {
            return 0;
        }
        let clients = self.data.clients.iter();
        let open =
            clients.filter(|(_, client)| client.logins().any(|login| login == LoginId::OPEN));
        let ids = Vec::from_iter(open.map(|(id, _)| id));
        for id in &ids {
            self.kill(*id);
        }
        ids.len()
    }

    pub(super) fn note_failed_login(&self, id: ClientId) {
        self.latest_status.metrics.exposition.counter(&FAILED_LOGINS).inc();
        self.connections.trace_failed_login(id);
    }
}
