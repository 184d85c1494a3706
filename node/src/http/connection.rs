//! A small HTTP/1.1 server for read-only pages. It reads only the head of a request.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout, timeout_at};

use super::pages;

/// Maximum length of a request without its body, in bytes.
const HEADER_BYTES_MAX: usize = 8 << 10;
const SEND_WITHIN: Duration = Duration::from_secs(5);

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Request {
    pub(super) method: String,
    pub(super) path: String,
    /// The hosts for which the request is meant (`Host`), and whose web page sends it (`Origin`).
    pub(super) hosts: Vec<String>,
    /// Whether the connection stays open. False after a request with a body, which is not read.
    keep_alive: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Answer {
    pub(super) status: u16,
    pub(super) content_type: &'static str,
    pub(super) body: String,
}

impl Answer {
    pub(super) fn plain(status: u16, body: impl Into<String>) -> Answer {
        Answer { status, content_type: "text/plain; charset=utf-8", body: body.into() }
    }

    pub(super) fn html(body: &str) -> Answer {
        let body = body.to_owned();
        Answer { status: 200, content_type: "text/html; charset=utf-8", body }
    }

    fn encode(&self, with_body: bool, keep_alive: bool) -> Vec<u8> {
        let reason = match self.status {
            200 => "OK",
            400 => "Bad Request",
            403 => "Forbidden",
            404 => "Not Found",
            405 => "Method Not Allowed\r\nallow: GET, HEAD",
            431 => "Request Header Fields Too Large",
            _ => "Service Unavailable",
        };
        let (status, content_type, length) = (self.status, self.content_type, self.body.len());
        let connection = if keep_alive { "keep-alive" } else { "close" };
        let body = if with_body { self.body.as_str() } else { "" };
        format!(
            "HTTP/1.1 {status} {reason}\r\ncontent-type: {content_type}\r\n\
             cache-control: no-store\r\ncontent-length: {length}\r\n{protection}\
             connection: {connection}\r\n\r\n{body}",
            protection = *pages::PROTECTION
        )
        .into_bytes()
    }
}

/// Answers requests until the client disconnects or exceeds a limit, or `lifetime_max` has passed.
pub(super) async fn serve(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    header_timeout: Duration,
    lifetime_max: Duration,
    answer: impl Fn(&Request) -> Answer,
) -> io::Result<()> {
    let end = Instant::now() + lifetime_max;
    let mut received = Vec::with_capacity(1 << 10);
    loop {
        let head_until = end.min(Instant::now() + header_timeout);
        let length = loop {
            let length = head_length(&received);
            if length.is_some() || received.len() >= HEADER_BYTES_MAX {
                break length;
            }
            let mut rest = (&mut stream).take((HEADER_BYTES_MAX - received.len()) as u64);
            if timeout_at(head_until, rest.read_buf(&mut received)).await?? == 0 {
                return Ok(());
            }
        };
        let request = length.and_then(|length| parse(&received[..length]));
        let answer = match (&request, length) {
            (Some(request), _) => answer(request),
            (None, Some(_)) => Answer::plain(400, "this port speaks HTTP/1.1\n"),
            (None, None) => Answer::plain(
                431,
                format!("the head of this request is longer than {HEADER_BYTES_MAX} bytes\n"),
            ),
        };
        received.drain(..length.unwrap_or_default());
        let keep_alive = request.as_ref().is_some_and(|request| request.keep_alive);
        let with_body = request.is_none_or(|request| request.method != "HEAD");
        let bytes = answer.encode(with_body, keep_alive);
        timeout(SEND_WITHIN, stream.write_all(&bytes)).await??;
        // Otherwise, a client that sends many requests at once would delay the health pages.
        tokio::task::yield_now().await;
        if !keep_alive {
            return stream.shutdown().await;
        }
    }
}

/// Returns the length of the first request head. Lines that a person types may end with only `\n`.
fn head_length(received: &[u8]) -> Option<usize> {
    let end_of = |separator: &[u8]| {
        let at = received.windows(separator.len()).position(|bytes| bytes == separator);
        at.map(|at| at + separator.len())
    };
    end_of(b"\n\n").into_iter().chain(end_of(b"\n\r\n")).min()
}

pub(super) fn parse(head: &[u8]) -> Option<Request> {
    let mut lines = std::str::from_utf8(head).ok()?.lines();
    let mut words = lines.next()?.split(' ');
    let (method, target) = (words.next()?.to_owned(), words.next()?);
    // Proxies send a complete URL, such as `http://n1:7381/status`.
    let target = match target.strip_prefix("http://") {
        Some(address) => address.find('/').map_or("/", |at| &address[at..]),
        None => target,
    };
    let path = target.split(['?', '#']).next()?.to_owned();
    let mut keep_alive = words.next()?.strip_prefix("HTTP/1.")? != "0";
    let (mut has_body, mut hosts) = (false, Vec::new());
    for line in lines.filter(|line| !line.is_empty()) {
        let (name, value) = line.split_once(':')?;
        let value = value.trim().to_ascii_lowercase();
        match name.to_ascii_lowercase().as_str() {
            "connection" if value == "close" => keep_alive = false,
            "connection" if value == "keep-alive" => keep_alive = true,
            "host" => hosts.push(value),
            "origin" => hosts.push(value.split("://").last()?.to_owned()),
            "content-length" | "transfer-encoding" => has_body = true,
            _ => {}
        }
    }
    Some(Request { method, path, hosts, keep_alive: keep_alive && !has_body })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends these bytes to the server as a client, and then closes the sending side. Returns all
    /// answers of the server.
    async fn answers(bytes: &[u8]) -> String {
        let (mut reader, stream) = tokio::io::duplex(1 << 16);
        reader.write_all(bytes).await.unwrap();
        reader.shutdown().await.unwrap();
        let page = |request: &Request| Answer::plain(200, format!("<{}>", request.path));
        let minute = Duration::from_secs(60);
        serve(stream, minute, minute, page).await.unwrap();
        let mut text = String::new();
        reader.read_to_string(&mut text).await.unwrap();
        text
    }

    fn bodies(answers: &str) -> Vec<&str> {
        answers
            .split("HTTP/1.1 ")
            .skip(1)
            .map(|one| one.split_once("\r\n\r\n").unwrap().1)
            .collect()
    }

    #[tokio::test]
    async fn requests_on_one_connection_are_answered_in_order() {
        let text = answers(b"GET /a?b=c HTTP/1.1\r\nHost: n1\r\n\r\nHEAD /b HTTP/1.1\n\nGET http://n1:7381/c HTTP/1.1\r\n\r\n").await;
        assert_eq!(bodies(&text), ["</a>", "", "</c>"], "{text}");
        assert_eq!(text.matches("content-length: 4\r\n").count(), 3, "{text}");
    }

    #[tokio::test]
    async fn a_connection_ends_after_a_body_an_old_version_or_by_request() {
        for first in [
            "GET / HTTP/1.0\r\n\r\n",
            "GET / HTTP/1.1\r\nConnection: close\r\n\r\n",
            "POST / HTTP/1.1\r\nContent-Length: 3\r\n\r\nabc",
            "POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        ] {
            let text = answers(format!("{first}GET /second HTTP/1.1\r\n\r\n").as_bytes()).await;
            assert_eq!(bodies(&text), ["</>"], "{first}: {text}");
            assert!(text.contains("\r\nconnection: close\r\n"), "{text}");
        }
    }

    #[tokio::test]
    async fn invalid_request_is_refused() {
        for (bytes, expect) in [
            ("*1\r\n$4\r\nPING\r\n\r\n".to_owned(), "HTTP/1.1 400 "),
            ("GET / HTTP/2.0\r\n\r\n".to_owned(), "HTTP/1.1 400 "),
            ("GET / HTTP/1.1\r\nno header\r\n\r\n".to_owned(), "HTTP/1.1 400 "),
            (format!("GET /{} HTTP/1.1\r\n\r\n", "a".repeat(HEADER_BYTES_MAX)), "HTTP/1.1 431 "),
        ] {
            let text = answers(bytes.as_bytes()).await;
            assert!(text.starts_with(expect) && bodies(&text).len() == 1, "{bytes:?}: {text}");
        }
        assert_eq!(answers(b"GET / HTTP/1.1\r\nHost").await, "");
    }
}
