//! Adds a password to a browser's requests, and passes them on to a Unix socket.
//!
//! A browser that knew the password would also attach it to the forms that other websites submit.
//! This proxy serves only the pages that came from it, and clients that are not browsers.

use std::io;
use std::path::Path;

use http_body_util::Either;
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, HOST, HeaderMap, HeaderValue, ORIGIN, X_FRAME_OPTIONS};
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpStream, UnixStream};

use super::access::is_address_or_localhost;

/// Serves one connection until it closes. `authorization` is the header value to add, if any.
/// `is_trusted` says whether the client's account may use the proxy.
pub async fn serve(
    client: TcpStream,
    is_trusted: bool,
    upstream: &Path,
    authorization: Option<&str>,
) -> io::Result<()> {
    let respond = |request: Request<Incoming>| async move {
        let (status, text) = if !is_trusted {
            (StatusCode::FORBIDDEN, "this tunnel belongs to another account".to_owned())
        } else if !is_same_origin(request.headers()) {
            (StatusCode::FORBIDDEN, "this tunnel does not serve other websites".to_owned())
        } else {
            match forward(request, upstream, authorization).await {
                Ok(response) => return Ok(response.map(Either::Left)),
                Err(error) => (StatusCode::BAD_GATEWAY, format!("no response: {error}")),
            }
        };
        Response::builder().status(status).body(Either::Right(text + "\n"))
    };
    let server = hyper::server::conn::http1::Builder::new();
    let connection = server.serve_connection(TokioIo::new(client), service_fn(respond));
    connection.await.map_err(io::Error::other)
}

/// A browser omits `Origin` only if the request changes nothing, and if no other website can read
/// the response.
fn is_same_origin(headers: &HeaderMap) -> bool {
    let Some(Ok(host)) = headers.get(HOST).map(HeaderValue::to_str) else { return false };
    let own_origin = format!("http://{host}");
    is_address_or_localhost(host) && headers.get_all(ORIGIN).iter().all(|it| *it == own_origin)
}

async fn forward(
    mut request: Request<Incoming>,
    upstream: &Path,
    authorization: Option<&str>,
) -> io::Result<Response<Incoming>> {
    if let Some(value) = authorization {
        request.headers_mut().insert(AUTHORIZATION, value.parse().map_err(io::Error::other)?);
    }
    let stream = TokioIo::new(UnixStream::connect(upstream).await?);
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(stream).await.map_err(io::Error::other)?;
    tokio::spawn(connection);
    let mut response = sender.send_request(request).await.map_err(io::Error::other)?;
    // Another website could otherwise embed the page, and trick the operator into clicking on it.
    response.headers_mut().entry(X_FRAME_OPTIONS).or_insert(HeaderValue::from_static("SAMEORIGIN"));
    Ok(response)
}
