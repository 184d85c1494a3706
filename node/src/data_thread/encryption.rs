//! Decides which clients must use TLS, and replaces the TLS settings at runtime.

use std::io;

use super::DataThread;
use super::connections::ClientSocket;
use crate::client_tls::ClientTls;
use crate::data::clients::ClientId;

const TLS_REQUIRED: &[u8] =
    b"-ERR this port accepts only TLS: connect with rediss:// or with redis-cli --tls\r\n";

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
    pub(super) fn replace_tls(&mut self, tls: Option<ClientTls>) {
        self.tls = tls;
        let plain: Vec<ClientId> = self.connections.plaintext_clients().collect();
        if self.requires_tls() && !plain.is_empty() {
            tracing::warn!(
                count = plain.len(),
                "TLS is now required; closing plaintext connections"
            );
            for id in plain {
                self.kill(id);
            }
        }
    }
}
