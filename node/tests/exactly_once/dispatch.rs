//! Dispatches client commands the way the data thread does, replying directly to those that do not
//! need the store.

use std::sync::Arc;
use std::time::Duration;

use node::data::Data;
use node::data::clients::ClientId;
use paxos::Now;
use store::Users;
use store::commands::{
    self, ClusterView, CommandContext, ConnectionState, ServerStats, ServerView, Spec,
};
use store::resp::Command;

/// A minimal server view that exposes only the connections and the users to commands.
struct Server<'a>(&'a Data);

impl ServerView for Server<'_> {
    fn cluster(&self) -> ClusterView {
        ClusterView::default()
    }
    fn users(&self) -> Arc<Users> {
        Arc::clone(self.0.users())
    }
    fn is_open(&self) -> bool {
        true
    }
    fn connections(&self) -> Vec<ConnectionState> {
        self.0.clients.table.iter().map(|(_, client)| client.connection.clone()).collect()
    }
    fn wall_clock(&self) -> Duration {
        Duration::ZERO
    }
    fn stats(&self) -> ServerStats {
        ServerStats::default()
    }
    fn followers_with_last_write(&self) -> usize {
        0
    }
}

pub(super) fn send(data: &mut Data, now: Now, id: ClientId, command: Command<'_>) {
    if let Some(spec) = data.command(now, id, command) {
        respond(data, now, id, spec, command);
    }
}

/// Resumes all deferred commands. Returns whether there were any.
pub(super) fn resume_deferred(data: &mut Data, now: Now) -> bool {
    let mut has_resumed = false;
    for deferred in data.take_deferred() {
        has_resumed = true;
        if let Some(spec) = data.resume(now, &deferred) {
            respond(data, now, deferred.id, spec, deferred.command.as_command());
        }
    }
    has_resumed
}

fn respond(data: &mut Data, now: Now, id: ClientId, spec: &'static Spec, command: Command<'_>) {
    let mut connection =
        data.clients.table.get(id).expect("the client is connected").connection.clone();
    let mut activity = std::mem::take(&mut data.clients.statistics.activity);
    let server = Server(data);
    let mut context = CommandContext::new(&mut connection, &server, &mut activity);
    let reply = commands::execute_local(spec, &mut context, command);
    let unblocked = context.unblocked;
    data.clients.statistics.activity = activity;
    data.clients.table.get_mut(id).expect("the client is connected").replace_connection(connection);
    data.send_local_reply(now, id, spec, reply);
    if let Some((other, reply)) = unblocked {
        data.unblock(ClientId(other), &reply);
    }
}
