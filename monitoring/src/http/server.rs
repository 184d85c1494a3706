//! Serves read-only HTTP endpoints with hyper. Each connection gets a single response, and is
//! limited in time and memory.

use std::io;
use std::time::Duration;

use hyper::Response;
use hyper::body::Incoming;
use hyper::header::{ALLOW, CACHE_CONTROL, CONNECTION, CONTENT_TYPE, HOST, ORIGIN};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;

/// Maximum size of a request line and its headers, in bytes. This is the lowest limit that hyper
/// allows.
pub const HEADER_BYTES_MAX: usize = 8 << 10;
pub const SEND_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, PartialEq, Eq)]
pub struct Request {
    pub method: String,
    pub path: String,
    /// The part of the URL after `?`.
    pub query: String,
    /// The hosts named by the `Host` header (the request's target) and the `Origin` header (the web
    /// page that sent it).
    pub hosts: Vec<String>,
}

impl Request {
    /// Extracts the fields that our endpoints need. Returns `None` if `Host` or `Origin` is
    /// invalid.
    fn from_hyper(request: hyper::Request<Incoming>) -> Option<Request> {
        let mut hosts = Vec::new();
        for host in request.headers().get_all(HOST) {
            hosts.push(host.to_str().ok()?.to_ascii_lowercase());
        }
        for origin in request.headers().get_all(ORIGIN) {
            hosts.push(origin.to_str().ok()?.split("://").last()?.to_ascii_lowercase());
        }
        // Reject more than two hosts, because validating each one takes time. A valid request has
        // one `Host` and at most one `Origin`.
        (hosts.len() <= 2).then(|| Request {
            method: request.method().to_string(),
            path: request.uri().path().to_owned(),
            query: request.uri().query().unwrap_or_default().to_owned(),
            hosts,
        })
    }
}

#[derive(Debug, PartialEq, Eq)]
pub struct HttpResponse {
    pub status: u16,
    pub content_type: &'static str,
    pub body: String,
}

impl HttpResponse {
    pub fn plain(status: u16, body: impl Into<String>) -> HttpResponse {
        HttpResponse { status, content_type: "text/plain; charset=utf-8", body: body.into() }
    }

    pub fn html(body: &str) -> HttpResponse {
        let body = body.to_owned();
        HttpResponse { status: 200, content_type: "text/html; charset=utf-8", body }
    }

    fn into_response(self, headers: &[(&str, String)]) -> hyper::http::Result<Response<String>> {
        let mut response = Response::builder()
            .status(self.status)
            .header(CONTENT_TYPE, self.content_type)
            .header(CACHE_CONTROL, "no-store")
            .header(CONNECTION, "close");
        if self.status == hyper::StatusCode::METHOD_NOT_ALLOWED.as_u16() {
            response = response.header(ALLOW, "GET, HEAD");
        }
        for (name, value) in headers {
            response = response.header(*name, value);
        }
        response.body(self.body)
    }
}

/// Responds to one request, provided that its headers arrive within `header_timeout`. `headers` are
/// added to the response. The caller then closes the connection.
pub async fn serve<F: Future<Output = HttpResponse>>(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    header_timeout: Duration,
    headers: &[(&str, String)],
    response: impl Fn(Request) -> F,
) -> io::Result<()> {
    let response_is_ready = Notify::new();
    let respond = |request| async {
        let response = match Request::from_hyper(request) {
            Some(request) => response(request).await,
            None => HttpResponse::plain(400, "invalid Host or Origin header\n"),
        };
        response_is_ready.notify_one();
        response.into_response(headers)
    };
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(header_timeout)
        .max_buf_size(HEADER_BYTES_MAX)
        .keep_alive(false)
        .half_close(true)
        .serve_connection(TokioIo::new(stream), service_fn(respond));
    let send_timeout = async {
        response_is_ready.notified().await;
        tokio::time::sleep(SEND_TIMEOUT).await;
    };
    tokio::select! {
        result = connection => match result {
            // hyper has already responded to the invalid request.
            Err(error) if error.is_parse() => Ok(()),
            result => result.map_err(io::Error::other),
        },
        () = send_timeout => Err(io::ErrorKind::TimedOut.into()),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::time::Instant;

    use super::*;

    const HEADER_TIMEOUT: Duration = Duration::from_secs(60);

    async fn echo(request: Request) -> HttpResponse {
        HttpResponse::plain(
            200,
            format!("<{} {} {}>", request.path, request.query, request.hosts.join(",")),
        )
    }

    /// Sends `requests` to the server and shuts down the sending side. Returns everything that the
    /// server sent back.
    async fn responses(requests: &str) -> String {
        let (mut client, mut stream) = duplex(1 << 20);
        client.write_all(requests.as_bytes()).await.unwrap();
        client.shutdown().await.unwrap();
        let served = serve(&mut stream, HEADER_TIMEOUT, &[], echo).await;
        drop(stream);
        let mut text = String::new();
        client.read_to_string(&mut text).await.unwrap();
        assert_eq!(served.is_err(), text.is_empty(), "{served:?}: {text}");
        text
    }

    #[tokio::test]
    async fn only_the_first_request_on_a_connection_gets_a_response() {
        for (first, expected_body) in [
            (
                "GET /a?b=c HTTP/1.1\r\nHost: N1\r\nOrigin: http://N2:80\r\n\r\n",
                "</a b=c n1,n2:80>",
            ),
            ("HEAD /b HTTP/1.1\n\n", "</b  >"),
            ("GET http://n1:7381/c HTTP/1.0\r\nOrigin: null\r\n\r\n", "</c  null>"),
            ("POST /d HTTP/1.1\r\nContent-Length: 3\r\n\r\nabc", "</d  >"),
            ("POST /e HTTP/1.1\r\nContent-Length: 999999\r\n\r\n", "</e  >"),
        ] {
            let text = responses(&format!("{first}GET /second HTTP/1.1\r\n\r\n")).await;
            let (_, body) = text.split_once("\r\n\r\n").unwrap();
            assert_eq!(body, if first.starts_with("HEAD") { "" } else { expected_body }, "{text}");
            assert!(
                text.contains(&format!("\r\ncontent-length: {}\r\n", expected_body.len())),
                "{text}"
            );
            assert!(text.contains("\r\nconnection: close\r\n"), "{text}");
        }
    }

    #[tokio::test]
    async fn invalid_request_is_rejected() {
        for (request, code) in [
            ("*1\r\n$4\r\nPING\r\n".to_owned(), 400),
            (format!("GET / HTTP/1.1\r\n{}\r\n", "Host: a\r\n".repeat(3)), 400),
            ("GET / HTTP/2.0\r\n\r\n".to_owned(), 400),
            ("GET / HTTP/1.1\r\nno header\r\n\r\n".to_owned(), 400),
            (format!("GET /{} HTTP/1.1\r\n\r\n", "a".repeat(HEADER_BYTES_MAX)), 431),
        ] {
            let text = responses(&request).await;
            assert!(text.starts_with(&format!("HTTP/1.1 {code} ")), "{request:?}: {text}");
        }
        assert_eq!(responses("GET / HTTP/1.1\r\nHost").await, "");
    }

    #[tokio::test(start_paused = true)]
    async fn client_that_stops_sending_or_never_reads_is_disconnected() {
        for (request, limit) in [
            ("", HEADER_TIMEOUT),
            ("GET / HTTP/1.1\r\nHost", HEADER_TIMEOUT),
            ("GET / HTTP/1.1\r\n\r\n", SEND_TIMEOUT),
        ] {
            // The response does not fit in this buffer.
            let (mut client, mut stream) = duplex(32);
            client.write_all(request.as_bytes()).await.unwrap();
            let began = Instant::now();
            assert!(serve(&mut stream, HEADER_TIMEOUT, &[], echo).await.is_err());
            assert_eq!(began.elapsed(), limit, "{request:?}");
        }
    }
}
