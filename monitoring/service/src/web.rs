//! HTTP and HTTPS requests to a URL. Errors never include the URL, because it may be secret.

use std::io;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, PROXY_AUTHORIZATION, USER_AGENT};
use hyper::{Method, Request, Uri};
use hyper_util::client::proxy::matcher::Intercept;
use hyper_util::rt::TokioIo;
use monitoring::http;
use monitoring::monitor::alertmanager::Destination;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

pub(super) async fn get(url: String) -> Result<String> {
    request(Method::GET, &url, None, String::new()).await
}

pub(super) async fn get_with_proxy(Destination { url, proxy }: Destination) -> Result<String> {
    request(Method::GET, &url, proxy.as_ref(), String::new()).await
}

pub(super) async fn post(url: String, json: String) -> Result<String> {
    request(Method::POST, &url, None, json).await
}

pub(super) async fn delete(url: String) -> Result<String> {
    request(Method::DELETE, &url, None, String::new()).await
}

/// Percent-encodes the value of a query parameter.
pub(super) fn encode(value: &str) -> String {
    value.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

/// Sends an HTTP request and returns the response body. Fails unless the status is 2xx.
async fn request(
    method: Method,
    url: &str,
    proxy: Option<&Intercept>,
    body: String,
) -> Result<String> {
    let url: Uri = url.parse()?;
    let authority = url.authority().context("the URL has no host")?.as_str();
    let path = match url.query() {
        Some(query) => format!("{}?{query}", url.path()),
        None => url.path().to_owned(),
    };
    let mut request = Request::builder().method(method).header(USER_AGENT, "paxos-monitor");
    let mut host = authority;
    if let Some((credentials, rest)) = authority.rsplit_once('@') {
        host = rest;
        request =
            request.header(AUTHORIZATION, format!("Basic {}", BASE64_STANDARD.encode(credentials)));
    }
    // A proxy reads a plain HTTP request itself. An HTTPS request goes through a tunnel.
    request = match proxy.filter(|_| !is_https(&url)) {
        Some(proxy) => authorize(request, proxy).uri(format!("http://{host}{path}")),
        None => request.uri(path),
    };
    let request = request.header(HOST, host).header(CONTENT_TYPE, "application/json").body(body)?;
    let connection = async {
        match proxy {
            None => connect(&url).await,
            Some(proxy) if is_https(&url) => start_tls(&url, open_tunnel(proxy, &url).await?).await,
            Some(proxy) => connect(proxy.uri()).await,
        }
    };
    let response = http::send(connection, request, RESPONSE_TIMEOUT).await?;
    let (name, code) = (host_name(&url), response.code);
    ensure!((200..300).contains(&code), "{name} responded with status {code}");
    Ok(response.text)
}

fn authorize(
    request: hyper::http::request::Builder,
    proxy: &Intercept,
) -> hyper::http::request::Builder {
    match proxy.basic_auth() {
        Some(credentials) => request.header(PROXY_AUTHORIZATION, credentials),
        None => request,
    }
}

async fn connect(url: &Uri) -> io::Result<Box<dyn Stream>> {
    let stream = TcpStream::connect((host_name(url), port(url))).await?;
    if is_https(url) { start_tls(url, stream).await } else { Ok(Box::new(stream)) }
}

async fn start_tls(url: &Uri, stream: impl Stream + 'static) -> io::Result<Box<dyn Stream>> {
    let tls = TlsConnector::from(certificate::client_config(certificate::roots(None)));
    let name = host_name(url).to_owned().try_into().map_err(io::Error::other)?;
    Ok(Box::new(tls.connect(name, stream).await?))
}

/// Asks the proxy for a connection to the host of `url` (RFC 9110, section 9.3.6).
async fn open_tunnel(proxy: &Intercept, url: &Uri) -> io::Result<impl Stream + 'static> {
    let target = format!("{}:{}", url.host().unwrap_or_default(), port(url));
    let request = authorize(Request::connect(&target).header(HOST, &target), proxy);
    let request = request.body(String::new()).map_err(io::Error::other)?;
    let stream = TokioIo::new(connect(proxy.uri()).await?);
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(stream).await.map_err(io::Error::other)?;
    tokio::spawn(connection.with_upgrades());
    let response = sender.send_request(request).await.map_err(io::Error::other)?;
    if !response.status().is_success() {
        let code = response.status().as_u16();
        return Err(io::Error::other(format!("the proxy responded with status {code}")));
    }
    Ok(TokioIo::new(hyper::upgrade::on(response).await.map_err(io::Error::other)?))
}

fn is_https(url: &Uri) -> bool {
    url.scheme_str() == Some("https")
}

fn host_name(url: &Uri) -> &str {
    url.host().unwrap_or_default().trim_matches(['[', ']'])
}

fn port(url: &Uri) -> u16 {
    url.port_u16().unwrap_or(if is_https(url) { 443 } else { 80 })
}

#[cfg(test)]
mod tests {
    use hyper_util::client::proxy::matcher::Matcher;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// Sends an HTTPS request through a proxy that responds with `status`. Returns the proxy's
    /// request, the first byte in the tunnel, and the client's error.
    async fn through_proxy(status: &str) -> (String, Option<u8>, String) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let matcher =
            Matcher::builder().all(format!("http://ann:pw@{}", listener.local_addr().unwrap()));
        let url = "https://ping.invalid/secret".to_owned();
        let proxy = matcher.build_lossy().intercept(&url.parse().unwrap());
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap().into());
            }
            stream
                .write_all(format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n").as_bytes())
                .await
                .unwrap();
            (head, stream.read_u8().await.ok())
        };
        let ((head, byte), result) =
            tokio::join!(serve, get_with_proxy(Destination { url, proxy }));
        (head, byte, result.unwrap_err().to_string())
    }

    #[tokio::test]
    async fn https_request_starts_tls_inside_a_tunnel() {
        const TLS_HANDSHAKE: u8 = 22;
        let (head, byte, _) = through_proxy("200 OK").await;
        assert!(head.starts_with("CONNECT ping.invalid:443 "), "{head}");
        assert!(head.contains("Basic YW5uOnB3") && !head.contains("secret"), "{head}");
        assert_eq!(byte, Some(TLS_HANDSHAKE));
        assert_eq!(through_proxy("407 No").await.2, "the proxy responded with status 407");
    }
}
