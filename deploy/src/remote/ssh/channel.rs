//! A channel to one `paxos-host serve` process: sends requests and reads the response frames. The
//! host may be compromised, so every response has a size limit and a time limit.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use api::format::sanitize_text;
use openssh::Stdio;
use paxos_host::protocol::{AnyRequest, BYTES_PER_SECOND_MIN, Failure, Frame, PIECE_BYTES};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::io::{AsyncBufRead, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::time::{Instant, timeout};

use super::destination::Destination;
use super::loader::{Loader, login_command};
use super::login::Connection;
use super::login_errors::reason;
use super::text::{last_lines, read_line};
use super::uploads;
use crate::digest;
use crate::error::{Error, Kind, Result};

/// Timeout for the host to open a session on the connection.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// Size limit for responses that are parsed. Parsed TOML can take several hundred times its length
/// in memory.
const PARSED_BYTES_MAX: u64 = 384 << 10;
/// Size limit for a node's JSON output. The largest possible output is a list of 1,000 users with 4
/// KiB of rules each.
const NODE_BYTES_MAX: u64 = 5 << 20;
/// Size limit for responses that are only displayed or saved, and for the total data that one
/// request collects.
pub(super) const LONG_BYTES_MAX: u64 = 16 << 20;
/// Timeout for the first byte of a download. The host reads and verifies the entire file first.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(3600);
const STALL_TIMEOUT: Duration = Duration::from_millis(if cfg!(test) { 500 } else { 60_000 });

/// Receives the data frames of a response, along with the total size of the file.
pub(super) trait Receiver: Send {
    fn receive(
        &mut self,
        bytes: &[u8],
        total_bytes: u64,
    ) -> impl Future<Output = io::Result<()>> + Send;
}

/// The bytes that follow a request, and a callback that receives how many of them have arrived.
pub(super) type Payload<'a> =
    (&'a mut (dyn AsyncRead + Send + Unpin), &'a (dyn Fn(u64) + Send + Sync));

pub(super) struct Channel {
    to: Box<dyn AsyncWrite + Send + Unpin>,
    from: Box<dyn AsyncBufRead + Send + Unpin>,
    /// True while every round trip has been so long that the host is probably in another network.
    /// A single slow one may only mean that a machine was busy.
    pub(super) is_distant: bool,
    _child: Option<openssh::Child<Arc<openssh::Session>>>,
}

impl Channel {
    /// Starts `paxos-host` on an ssh connection, and waits until it is ready for requests.
    pub(super) async fn open(
        connection: &Connection,
        destination: &Destination,
    ) -> Result<Channel> {
        let lost_error = |cause: String| {
            Error::new(Kind::Ssh, "cannot start paxos-host on the host")
                .on(&*destination.name)
                .because("the ssh connection was lost")
                .because(cause)
                .hint("check the host and the network, then run the command again")
        };
        let marker =
            format!("paxosctl-{}", digest::random(8).expect("the system provides random bytes"));
        let mut ssh = connection.ssh.clone().arc_raw_command(login_command(&marker));
        ssh.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let began = Instant::now();
        let spawned = timeout(OPEN_TIMEOUT, ssh.spawn()).await;
        let is_distant = began.elapsed() > uploads::NEARBY_ROUND_TRIP;
        let spawned = spawned
            .map_err(|_| lost_error(format!("the host did not respond within {OPEN_TIMEOUT:?}")))?;
        let mut child = spawned.map_err(|error| lost_error(reason(&error)))?;
        let mut to = child.stdin().take().expect("stdin was piped");
        let mut from = BufReader::new(child.stdout().take().expect("stdout was piped"));
        let mut errors = child.stderr().take().expect("stderr was piped");
        // Only the login shell and its profile write to stderr. Drain it, because a full pipe would
        // block them.
        let errors = tokio::spawn(async move {
            let mut first = Vec::new();
            let _ = (&mut errors).take(4096).read_to_end(&mut first).await;
            let _ = tokio::io::copy(&mut errors, &mut tokio::io::sink()).await;
            last_lines(&String::from_utf8_lossy(&first), 4)
        });
        let loader = Loader::new(destination, &marker, &mut to, &mut from);
        if let Err(error) = loader.load().await {
            drop(to);
            let stderr_text = timeout(Duration::from_millis(200), errors).await;
            return Err(match stderr_text {
                Ok(Ok(stderr_text)) if error.kind == Kind::Ssh => error.because(stderr_text),
                _ => error,
            });
        }
        Ok(Channel { to: Box::new(to), from: Box::new(from), is_distant, _child: Some(child) })
    }

    /// Sends a request and reads its response. After an `io::Error`, the channel is unusable. A
    /// download fails if it stalls or if its average speed is too low.
    pub(super) async fn exchange<T: DeserializeOwned>(
        &mut self,
        request: &AnyRequest,
        payload: Option<Payload<'_>>,
        receiver: &mut impl Receiver,
    ) -> io::Result<Result<T, Failure>> {
        let line = serde_json::to_string(request)? + "\n";
        let sent_at = Instant::now();
        self.to.write_all(line.as_bytes()).await?;
        if let (AnyRequest::Put(put), Some(payload)) = (request, payload) {
            self.upload(request, put.bytes, payload).await?;
        }
        // `waited` excludes time spent in the receiver, which may be writing to a slow pipe.
        let (mut received, mut waited) = (0, Duration::ZERO);
        loop {
            let frame_timeout = match request {
                AnyRequest::Download(_) if received == 0 => FIRST_BYTE_TIMEOUT,
                AnyRequest::Download(_) => {
                    let allowed =
                        STALL_TIMEOUT + Duration::from_secs(received / BYTES_PER_SECOND_MIN);
                    allowed.saturating_sub(waited).min(STALL_TIMEOUT)
                }
                AnyRequest::Put(_) => request.timeout(),
                // No timeout is needed here, because `Session` enforces the request's timeout.
                _ => Duration::MAX,
            };
            let began = Instant::now();
            let too_slow_error = |_| match request {
                AnyRequest::Put(_) => io::Error::other("the host did not store the file in time"),
                _ => io::Error::other(format!(
                    "the host is sending fewer than {BYTES_PER_SECOND_MIN} bytes per second"
                )),
            };
            let (frame, data) = timeout(frame_timeout, Self::read_frame(&mut self.from, request))
                .await
                .map_err(too_slow_error)??;
            self.is_distant &= sent_at.elapsed() > uploads::NEARBY_ROUND_TRIP;
            if received > 0 {
                waited += began.elapsed();
            }
            match frame {
                Frame::Data { total_bytes, .. } => receiver.receive(&data, total_bytes).await?,
                Frame::Received(_) => return Err(unexpected_frame()),
                Frame::Done(response) => return Ok(Ok(response)),
                Frame::Failed(failure) => return Ok(Err(failure)),
            }
            received += data.len() as u64;
        }
    }

    /// Sends a request's payload, and waits until all of it has arrived. Fails only if it stalls.
    async fn upload(
        &mut self,
        request: &AnyRequest,
        total_bytes: u64,
        (source, on_arrived): Payload<'_>,
    ) -> io::Result<()> {
        let Channel { to, from, .. } = self;
        let send = async {
            let mut source = BufReader::with_capacity(PIECE_BYTES, source);
            tokio::io::copy_buf(&mut source, to).await.map(drop)
        };
        let watch = async {
            let stalled =
                |_| io::Error::other(format!("no data has arrived for {STALL_TIMEOUT:?}"));
            let mut arrived = 0;
            while arrived < total_bytes {
                let frame = timeout(STALL_TIMEOUT, Self::read_frame::<()>(from, request)).await;
                arrived = match frame.map_err(stalled)?? {
                    (Frame::Received(bytes), _) if bytes > arrived => bytes,
                    _ => return Err(unexpected_frame()),
                };
                on_arrived(arrived.min(total_bytes));
            }
            Ok(())
        };
        tokio::try_join!(send, watch).map(drop)
    }

    /// Reads one response frame: a line of JSON, plus the bytes that follow a `Frame::Data`. Raw
    /// command output is only displayed or saved, so it has a higher size limit and its backticks
    /// are not replaced.
    async fn read_frame<T: DeserializeOwned>(
        from: &mut Box<dyn AsyncBufRead + Send + Unpin>,
        request: &AnyRequest,
    ) -> io::Result<(Frame<T>, Vec<u8>)> {
        let is_raw_output = matches!(request, AnyRequest::Exec(_) | AnyRequest::ReadItem(_));
        let bytes_max = match request {
            _ if is_raw_output => LONG_BYTES_MAX,
            AnyRequest::AskNode(_) => NODE_BYTES_MAX,
            _ => PARSED_BYTES_MAX,
        };
        let lost_error =
            || io::Error::other("the ssh connection was lost before the host responded");
        let line = read_line(from, bytes_max).await?.ok_or_else(lost_error)?;
        if !line.starts_with('{') {
            return Err(io::Error::other(format!(
                "paxos-host exited on the host: {:.200}",
                sanitize_text(&line)
            )));
        }
        let frame = if is_raw_output {
            serde_json::from_str(&line)
        } else {
            parse_without_backticks(&line)
        };
        // Sanitize serde's error, because it quotes text from the host.
        let invalid = |error: serde_json::Error| {
            io::Error::other(format!(
                "the host's response is invalid: {:.200}",
                sanitize_text(&error.to_string())
            ))
        };
        let frame = frame.map_err(invalid)?;
        let mut data = Vec::new();
        if let Frame::Data { bytes, .. } = frame {
            if !(1..=PIECE_BYTES).contains(&bytes) {
                return Err(io::Error::other(format!(
                    "the host announced a frame of {bytes} bytes, but 1 to {PIECE_BYTES} are allowed"
                )));
            }
            data.resize(bytes, 0);
            from.read_exact(&mut data).await.map_err(|_| lost_error())?;
        }
        Ok((frame, data))
    }
}

fn unexpected_frame() -> io::Error {
    io::Error::other("the host's response is invalid: it does not match the request")
}

/// Parses JSON, and replaces all backticks in its strings. Backticks mark the commands that
/// `paxosctl` suggests, so text from a host must not contain any.
fn parse_without_backticks<T: DeserializeOwned>(json: &str) -> serde_json::Result<T> {
    fn clean(value: &mut Value) {
        match value {
            Value::String(text) => *text = text.replace('`', "'"),
            Value::Array(items) => items.iter_mut().for_each(clean),
            Value::Object(fields) => fields.values_mut().for_each(clean),
            _ => {}
        }
    }
    let mut value = serde_json::from_str(json)?;
    clean(&mut value);
    serde_json::from_value(value)
}

#[cfg(test)]
mod tests {
    use paxos_host::protocol::{Download, Put, PutTarget, ReadFile, TextFile};

    use super::*;

    impl Receiver for Vec<u8> {
        async fn receive(&mut self, bytes: &[u8], _: u64) -> io::Result<()> {
            self.extend(bytes);
            Ok(())
        }
    }

    async fn exchange(
        request: impl Into<AnyRequest>,
        host: impl AsyncRead + Send + Unpin + 'static,
    ) -> io::Result<Result<String, Failure>> {
        let (to, from) = (Box::new(tokio::io::sink()), Box::new(BufReader::new(host)));
        Channel { to, from, is_distant: false, _child: None }
            .exchange(&request.into(), None, &mut Vec::new())
            .await
    }

    async fn response(text: &'static str) -> io::Result<Result<String, Failure>> {
        exchange(ReadFile(TextFile::History), text.as_bytes()).await
    }

    #[tokio::test]
    async fn invalid_response_is_rejected_with_a_sanitized_error() {
        for (text, expected) in [
            ("{\"done\":\"cut off", "connection was lost"),
            ("{\"data\":{\"bytes\":9,\"total_bytes\":9}}\ncut", "connection was lost"),
            ("Killed\x1b[2J\n", "paxos-host exited on the host: Killed"),
            ("{\"done\":7}\n", "is invalid"),
            ("{\"\\u001b[2J`reboot`\":7}\n", "is invalid"),
            ("{\"data\":{\"bytes\":0,\"total_bytes\":0}}\n", "a frame of 0 bytes"),
            ("{\"data\":{\"bytes\":99999999999,\"total_bytes\":0}}\n", "a frame of 99999999999"),
        ] {
            let output = response(text).await.unwrap_err().to_string();
            assert!(output.contains(expected) && !output.contains(['\x1b', '`']), "{output}");
        }
    }

    #[tokio::test]
    async fn longest_list_of_users_is_accepted() {
        let list = "u".repeat(1_000 * 4_400);
        let line = io::Cursor::new(format!("{{\"done\":\"{list}\"}}\n"));
        let request = paxos_host::protocol::AskNode { arguments: Vec::new(), seconds: 60 };
        assert_eq!(exchange(request, line).await.unwrap().unwrap().len(), list.len());
    }

    #[tokio::test]
    async fn endless_line_is_rejected() {
        let endless = exchange(ReadFile(TextFile::History), tokio::io::repeat(b'{')).await;
        assert_eq!(endless.unwrap_err().to_string(), "the host's response exceeds 384 KiB");
    }

    #[tokio::test]
    async fn host_cannot_suggest_a_command() {
        let done = response("{\"done\":\"run `a` or \\u0060b\\u0060\"}\n").await.unwrap();
        assert_eq!(done.unwrap(), "run 'a' or 'b'");
        let failed = response("{\"failed\":{\"Other\":\"run `a`\"}}\n").await.unwrap();
        assert_eq!(failed, Err(Failure::Other("run 'a'".to_owned())));
    }

    #[tokio::test(start_paused = true)]
    async fn one_quick_response_shows_that_the_host_is_nearby() {
        let (mut host, from) = tokio::io::duplex(4096);
        let (to, from) = (Box::new(tokio::io::sink()), Box::new(BufReader::new(from)));
        let mut channel = Channel { to, from, is_distant: true, _child: None };
        let (request, mut data) = (ReadFile(TextFile::History).into(), Vec::new());
        for (delay_ms, is_distant) in [(100, true), (1, false), (100, false)] {
            let respond = async {
                tokio::time::sleep(Duration::from_millis(delay_ms)).await;
                host.write_all(b"{\"done\":null}\n").await
            };
            let exchange = channel.exchange::<()>(&request, None, &mut data);
            assert_eq!(tokio::try_join!(exchange, respond).unwrap().0, Ok(()));
            assert_eq!(channel.is_distant, is_distant, "after {delay_ms} ms");
        }
    }

    #[tokio::test]
    async fn upload_fails_only_if_it_stalls() {
        for (step, is_ok) in [(1, true), (0, false)] {
            let (mut host, from) = tokio::io::duplex(4096);
            tokio::spawn(async move {
                for count in 1..=20 {
                    let frame = format!("{{\"received\":{count}}}\n");
                    host.write_all(frame.repeat(step).as_bytes()).await.unwrap();
                    tokio::time::sleep(STALL_TIMEOUT / 10).await;
                }
                host.write_all(b"{\"done\":null}\n").await.unwrap();
            });
            let (to, from) = (Box::new(tokio::io::sink()), Box::new(BufReader::new(from)));
            let mut channel = Channel { to, from, is_distant: false, _child: None };
            let (place, digest) = (PutTarget::Release, String::new());
            let put = Put { place, bytes: 20, is_compressed: false, digest }.into();
            let payload: Payload<'_> = (&mut &[0; 20][..], &|_| ());
            let outcome = channel.exchange::<()>(&put, Some(payload), &mut Vec::new()).await;
            assert_eq!(outcome.is_ok(), is_ok, "{outcome:?}");
        }
    }

    #[tokio::test]
    async fn host_cannot_make_a_download_endless() {
        for pause in [STALL_TIMEOUT / 10, Duration::from_secs(3600)] {
            let (mut host, from) = tokio::io::duplex(4096);
            tokio::spawn(async move {
                let frame = b"{\"data\":{\"bytes\":1,\"total_bytes\":99999999}}\nx";
                while host.write_all(frame).await.is_ok() {
                    tokio::time::sleep(pause).await;
                }
            });
            let error = exchange(Download { arguments: Vec::new() }, from).await.unwrap_err();
            assert!(error.to_string().contains("bytes per second"), "{error}");
        }
    }
}
