//! Clients that a test drives itself. They run on the first gateway's machine, so their bytes and
//! their disconnects reach it without any delay.

use bytes::BytesMut;
use gateway_core::Socket;

use crate::simulation::Simulation;

#[derive(Default)]
pub struct Inbox {
    pub bytes: BytesMut,
    pub is_closed: bool,
}

impl Simulation {
    pub(crate) fn connect_locally(&mut self) -> Socket {
        let host = &mut self.gateways.hosts[0];
        let socket = host.gateway.accept();
        host.inboxes.insert(socket, Inbox::default());
        socket
    }

    pub(crate) fn send_locally(&mut self, socket: Socket, line: &str) {
        let bytes = format!("{line}\r\n").into_bytes();
        self.at_gateway(0, |gateway, now_us| gateway.on_received(now_us, socket, &bytes));
    }

    pub(crate) fn disconnect_locally(&mut self, socket: Socket) {
        self.at_gateway(0, |gateway, now_us| gateway.on_eof(now_us, socket));
    }

    pub(crate) fn inbox(&mut self, socket: Socket) -> &mut Inbox {
        self.gateways.hosts[0].inboxes.get_mut(&socket).expect("the client is local")
    }
}
