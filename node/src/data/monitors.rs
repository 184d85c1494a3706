//! Streams executed commands to clients that have sent `MONITOR`.

use store::activity::Activity;

use super::clients::{Client, ClientId, ClientTable};

#[derive(Debug, Default)]
pub(super) struct Monitors(Vec<ClientId>);

impl Monitors {
    pub(super) fn add(&mut self, id: ClientId, activity: &mut Activity) {
        if !self.0.contains(&id) {
            self.0.push(id);
        }
        activity.is_monitored = true;
    }

    /// Sends the new lines to all monitors. Call this at the end of each iteration. A monitor that
    /// would miss a line is disconnected.
    pub(super) fn send_lines(&mut self, clients: &mut ClientTable, activity: &mut Activity) {
        if self.0.is_empty() {
            return;
        }
        let lines = activity.take_monitor_lines();
        self.0.retain(|id| {
            clients.get(*id).is_some_and(|it| it.connection.is_monitor && !it.is_ending())
        });
        for id in &self.0 {
            match &lines {
                // A monitor gets lines only after the replies to its earlier requests.
                Some(lines)
                    if lines.is_empty() || clients.get(*id).is_some_and(Client::has_pending) => {}
                Some(lines) => _ = clients.send_push(*id, lines),
                None => clients.disconnect_to_free_memory(
                    *id,
                    "commands are executing faster than a MONITOR client can read them",
                ),
            }
        }
        activity.is_monitored = !self.0.is_empty();
    }
}
