//! Decides which clients must use TLS, and replaces the TLS settings at runtime.

use std::io;

use super::DataThread;
use super::connections::ClientSocket;
use crate::client_tls::ClientTls;
use crate::data::clients::ClientId;

const TLS_REQUIRED: &[u8] = b"-ERR this port accepts only TLS: connect through a gateway, or with \
    rediss:// or redis-cli --tls and the cluster's CA certificate\r\n";

impl DataThread {
    fn requires_tls(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| !tls.allows_plain)
    }

    /// Peeks at the client's first byte to choose between TLS and plaintext. Returns false if the
    /// client is rejected for not using TLS.
    pub(super) fn choose_transport(
        &mut self,
        id: ClientId,
        socket: &ClientSocket,
    ) -> io::Result<bool> {
        socket.transport.decide(&socket.stream, self.tls.as_ref())?;
        let is_rejected = self.requires_tls() && socket.transport.is_plain();
        if is_rejected {
            self.data.clients.reply_protocol_error(id, TLS_REQUIRED);
            self.connections.log_tls_failure(socket, "the client is not using TLS");
        }
        Ok(!is_rejected)
    }

    /// Replaces the TLS settings. New connections get the new certificate, and existing TLS
    /// connections stay open. If TLS is now required, plaintext connections are closed.
    ///
    /// A gateway's plaintext connections are closed even if plaintext is allowed. The gateway may
    /// have been given the CA since it opened them, and its clients do not notice a reconnect.
    pub(super) fn replace_tls(&mut self, tls: Option<ClientTls>) {
        self.tls = tls;
        if self.tls.is_none() {
            return;
        }
        let mut direct_count = 0;
        for id in Vec::from_iter(self.connections.plaintext_clients()) {
            let client = self.data.clients.table.get(id);
            if client.is_some_and(|it| it.is_heartbeat || it.connection.is_upstream()) {
                // Not `kill`, which would make the gateway disconnect its client too.
                self.data.close(id);
                self.connections.sockets[&id].abort.notify_one();
            } else if self.requires_tls() {
                self.kill(id);
                direct_count += 1;
            }
        }
        if direct_count > 0 {
            tracing::warn!(
                count = direct_count,
                "TLS is now required; closed plaintext connections"
            );
        }
    }
}
