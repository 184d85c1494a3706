//! HTTP and HTTPS requests to a URL. Errors never include the URL, because it may be secret.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, USER_AGENT};
use hyper::{Method, Request, Uri};
use monitoring::http;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn get(url: String) -> Result<String> {
    request(Method::GET, &url, String::new()).await
}

pub(super) async fn post(url: String, json: String) -> Result<String> {
    request(Method::POST, &url, json).await
}

/// Sends an HTTP request and returns the response body. Fails unless the status is 2xx.
async fn request(method: Method, url: &str, body: String) -> Result<String> {
    let url: Uri = url.parse()?;
    let authority = url.authority().context("the URL has no host")?;
    let path = match url.query() {
        Some(query) => format!("{}?{query}", url.path()),
        None => url.path().to_owned(),
    };
    let mut request =
        Request::builder().method(method).uri(path).header(USER_AGENT, "paxos-monitor");
    request = match authority.as_str().rsplit_once('@') {
        Some((credentials, host)) => request
            .header(HOST, host)
            .header(AUTHORIZATION, format!("Basic {}", BASE64_STANDARD.encode(credentials))),
        None => request.header(HOST, authority.as_str()),
    };
    let request = request.header(CONTENT_TYPE, "application/json").body(body)?;
    let host = authority.host().trim_matches(['[', ']']);
    let connect = |default_port| TcpStream::connect((host, url.port_u16().unwrap_or(default_port)));
    let response = if url.scheme_str() == Some("https") {
        let tls = TlsConnector::from(certificate::client_config(certificate::roots(None)));
        let name = host.to_owned().try_into()?;
        let connect = async { tls.connect(name, connect(443).await?).await };
        http::send(connect, request, RESPONSE_TIMEOUT).await?
    } else {
        http::send(connect(80), request, RESPONSE_TIMEOUT).await?
    };
    ensure!((200..300).contains(&response.code), "{host} responded with status {}", response.code);
    Ok(response.text)
}
