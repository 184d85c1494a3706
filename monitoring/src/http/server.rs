//! A small HTTP/1.1 server for read-only pages. It reads only the head of one request, and answers it.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};

/// Maximum length of a request without its body, in bytes.
pub const HEADER_BYTES_MAX: usize = 8 << 10;
pub const SEND_WITHIN: Duration = Duration::from_secs(5);

#[derive(Debug, PartialEq, Eq)]
pub struct Request {
    pub method: String,
    pub path: String,
    /// The part of the URL behind `?`.
    pub query: String,
    /// The hosts for which the request is meant (`Host`), and whose web page sends it (`Origin`).
    pub hosts: Vec<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Answer {
    pub status: u16,
    pub content_type: &'static str,
    pub body: String,
}

impl Answer {
    pub fn plain(status: u16, body: impl Into<String>) -> Answer {
        Answer { status, content_type: "text/plain; charset=utf-8", body: body.into() }
    }

    pub fn html(body: &str) -> Answer {
        let body = body.to_owned();
        Answer { status: 200, content_type: "text/html; charset=utf-8", body }
    }

    fn encode(&self, with_body: bool, headers: &str) -> Vec<u8> {
        let reason = match self.status {
            200 => "OK",
            400 => "Bad Request",
            403 => "Forbidden",
            404 => "Not Found",
            405 => "Method Not Allowed\r\nallow: GET, HEAD",
            _ => "Service Unavailable",
        };
        let (status, content_type, length) = (self.status, self.content_type, self.body.len());
        let body = if with_body { self.body.as_str() } else { "" };
        format!(
            "HTTP/1.1 {status} {reason}\r\ncontent-type: {content_type}\r\n\
             cache-control: no-store\r\ncontent-length: {length}\r\n{headers}\
             connection: close\r\n\r\n{body}"
        )
        .into_bytes()
    }
}

/// Answers one request, if its head arrives within `header_timeout`. `headers` are further lines for the
/// head of the answer. The caller then closes the connection.
pub async fn serve<F: Future<Output = Answer>>(
    stream: &mut TcpStream,
    header_timeout: Duration,
    headers: &str,
    answer: impl FnOnce(Request) -> F,
) -> io::Result<()> {
    let head_until = Instant::now() + header_timeout;
    let mut received = Vec::with_capacity(1 << 10);
    while head_length(&received).is_none() && received.len() < HEADER_BYTES_MAX {
        let mut rest = (&mut *stream).take((HEADER_BYTES_MAX - received.len()) as u64);
        if timeout_at(head_until, rest.read_buf(&mut received)).await?? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        // A client of Redis or TLS at the wrong port would never send the end of a head.
        if !received[0].is_ascii_alphabetic() {
            break;
        }
    }
    let request = head_length(&received).and_then(|length| parse(&received[..length]));
    let with_body = request.as_ref().is_none_or(|request| request.method != "HEAD");
    let hint =
        || format!("this port speaks HTTP/1.1, with heads of up to {HEADER_BYTES_MAX} bytes\n");
    let answer = match request {
        Some(request) => answer(request).await,
        None => Answer::plain(400, hint()),
    };
    timeout(SEND_WITHIN, stream.write_all(&answer.encode(with_body, headers))).await?
}

/// Returns the length of the first request head. Lines that a person types may end with only `\n`.
fn head_length(received: &[u8]) -> Option<usize> {
    let end_of = |separator: &[u8]| {
        let at = received.windows(separator.len()).position(|bytes| bytes == separator);
        at.map(|at| at + separator.len())
    };
    end_of(b"\n\n").into_iter().chain(end_of(b"\n\r\n")).min()
}

pub fn parse(head: &[u8]) -> Option<Request> {
    let mut lines = std::str::from_utf8(head).ok()?.lines();
    let mut words = lines.next()?.split(' ');
    let (method, target) = (words.next()?.to_owned(), words.next()?);
    // Proxies send a complete URL, such as `http://n1:7381/status`.
    let target = match target.strip_prefix("http://") {
        Some(address) => address.find('/').map_or("/", |at| &address[at..]),
        None => target,
    };
    let path = target.split(['?', '#']).next()?.to_owned();
    words.next()?.strip_prefix("HTTP/1.")?;
    let mut hosts = Vec::new();
    for line in lines.filter(|line| !line.is_empty()) {
        let (name, value) = line.split_once(':')?;
        let value = value.trim().to_ascii_lowercase();
        match name.to_ascii_lowercase().as_str() {
            "host" => hosts.push(value),
            "origin" => hosts.push(value.split("://").last()?.to_owned()),
            _ => {}
        }
    }
    let query = target.split_once('?').map_or("", |(_, query)| query).to_owned();
    // Each host takes time to check, and a valid request has one `Host` and at most one `Origin`.
    (hosts.len() <= 2).then_some(Request { method, path, query, hosts })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends these bytes to the server as a client, and then closes the sending side. Returns all
    /// answers of the server.
    async fn answers(bytes: &[u8]) -> String {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut reader = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut stream, _) = listener.accept().await.unwrap();
        reader.write_all(bytes).await.unwrap();
        reader.shutdown().await.unwrap();
        let page =
            |request: Request| async move { Answer::plain(200, format!("<{}>", request.path)) };
        let minute = Duration::from_secs(60);
        let _ = serve(&mut stream, minute, "", page).await;
        stream.shutdown().await.unwrap();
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
    async fn only_the_first_request_of_a_connection_is_answered() {
        for (first, body) in [
            ("GET /a?b=c HTTP/1.1\r\nHost: n1\r\n\r\n", "</a>"),
            ("HEAD /b HTTP/1.1\n\n", ""),
            ("GET http://n1:7381/c HTTP/1.0\r\n\r\n", "</c>"),
            ("POST /d HTTP/1.1\r\nContent-Length: 3\r\n\r\nabc", "</d>"),
        ] {
            let text = answers(format!("{first}GET /second HTTP/1.1\r\n\r\n").as_bytes()).await;
            assert_eq!(bodies(&text), [body], "{first}: {text}");
            assert!(text.contains("\r\ncontent-length: 4\r\n"), "{text}");
            assert!(text.contains("\r\nconnection: close\r\n"), "{text}");
        }
    }

    #[tokio::test]
    async fn invalid_request_is_refused() {
        for (bytes, expect) in [
            ("*1\r\n$4\r\nPING\r\n".to_owned(), "HTTP/1.1 400 "),
            (format!("GET / HTTP/1.1\r\n{}\r\n", "Host: a\r\n".repeat(3)), "HTTP/1.1 400 "),
            ("GET / HTTP/2.0\r\n\r\n".to_owned(), "HTTP/1.1 400 "),
            ("GET / HTTP/1.1\r\nno header\r\n\r\n".to_owned(), "HTTP/1.1 400 "),
            (format!("GET /{} HTTP/1.1\r\n\r\n", "a".repeat(HEADER_BYTES_MAX)), "HTTP/1.1 400 "),
        ] {
            let text = answers(bytes.as_bytes()).await;
            assert!(text.starts_with(expect) && bodies(&text).len() == 1, "{bytes:?}: {text}");
        }
        assert_eq!(answers(b"GET / HTTP/1.1\r\nHost").await, "");
    }
}
