//! A test client that spawns `paxos-host serve` and sends it requests.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

use paxos_host::digest;
use paxos_host::protocol::{AnyRequest, Failure, Frame, GREETING, Holder, Put, PutTarget, Request};
use paxos_host::protocol::{Exec, TakeLock};
use serde::de::DeserializeOwned;

pub(crate) struct Serve {
    child: Child,
    from: BufReader<ChildStdout>,
    /// The concatenated payloads of all data frames received so far.
    pub(crate) data: Vec<u8>,
}

impl Serve {
    pub(crate) fn start(command: &mut Command) -> Serve {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut from = BufReader::new(child.stdout.take().unwrap());
        assert!((&mut from).lines().any(|line| line.unwrap().starts_with(GREETING)));
        Serve { child, from, data: Vec::new() }
    }

    /// Sends a request and its payload without waiting for the response.
    pub(crate) fn send(&mut self, request: impl Request, bytes: &[u8]) {
        let request: AnyRequest = request.into();
        let line = serde_json::to_string(&request).unwrap() + "\n";
        self.child.stdin.as_ref().unwrap().write_all(&[line.as_bytes(), bytes].concat()).unwrap();
    }

    pub(crate) fn response<T: DeserializeOwned>(&mut self) -> Result<T, Failure> {
        loop {
            let mut line = String::new();
            self.from.read_line(&mut line).unwrap();
            match serde_json::from_str(&line).expect("paxos-host exited") {
                Frame::Data { bytes, .. } => {
                    (&mut self.from).take(bytes as u64).read_to_end(&mut self.data).unwrap();
                }
                Frame::Received(_) => {}
                Frame::Done(response) => return Ok(response),
                Frame::Failed(failure) => return Err(failure),
            }
        }
    }

    pub(crate) fn try_ask<R: Request>(&mut self, request: R) -> Result<R::Response, Failure> {
        self.send(request, &[]);
        self.response()
    }

    #[track_caller]
    pub(crate) fn ask<R: Request>(&mut self, request: R) -> R::Response {
        self.try_ask(request).unwrap()
    }

    /// Asserts that the request fails with an error that contains `expected`.
    #[track_caller]
    pub(crate) fn assert_rejected(&mut self, request: impl Request, expected: &str) {
        let Err(failure) = self.try_ask(request) else {
            panic!("expected an error containing: {expected}")
        };
        assert!(failure.to_string().contains(expected), "{failure:?}");
    }

    pub(crate) fn put(&mut self, place: PutTarget, bytes: &[u8]) -> Result<(), Failure> {
        let digest = digest::of_bytes(bytes);
        self.send(Put { place, bytes: bytes.len() as u64, is_compressed: false, digest }, bytes);
        self.response()
    }

    pub(crate) fn lock(&mut self, who: &str) -> Result<(), Failure> {
        self.try_ask(TakeLock(Holder { who: who.to_owned(), ..Holder::default() }))
    }

    /// Runs a shell command as the node's account and returns its output.
    #[track_caller]
    pub(crate) fn as_node(&mut self, line: &str) -> String {
        let output = self.ask(Exec { line: line.to_owned(), as_node: true, seconds: 60 });
        assert_eq!(output.status, 0, "{line}: {output:?}");
        output.stdout
    }

    /// Closes the connection, as a killed `paxosctl` does.
    pub(crate) fn hang_up(&mut self) {
        self.child.stdin = None;
    }

    pub(crate) fn await_exit(&mut self) {
        self.hang_up();
        self.child.wait().unwrap();
    }
}

impl Drop for Serve {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
