//! A minimal HTTP client that opens one connection per request. Nodes and gateways serve their
//! endpoints with [`server`], and restrict them with [`access`].

pub mod access;
pub mod proxy;
pub mod server;

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::header::AUTHORIZATION;
use hyper::{Request, Version};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpSocket, TcpStream};

/// Maximum size of a response body.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    pub code: u16,
    pub text: String,
}

/// Sends a GET request on a new connection, and gives up after `timeout`.
pub async fn get(address: &str, path: &str, timeout: Duration) -> io::Result<Response> {
    send(TcpStream::connect(address), build_get_request(path)?, timeout).await
}

/// Like [`get`], for a node on this machine. Also uses the IP of `address` as the source address,
/// because the node may not recognize the machine's other addresses as local.
pub async fn get_local(address: SocketAddr, path: &str, timeout: Duration) -> io::Result<Response> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.bind((address.ip(), 0).into())?;
    send(socket.connect(address), build_get_request(path)?, timeout).await
}

/// Like [`get`], with an optional `Authorization` header.
pub(crate) async fn get_authorized(
    address: SocketAddr,
    path: &str,
    authorization: Option<String>,
    timeout: Duration,
) -> io::Result<Response> {
    let mut request = build_get_request(path)?;
    if let Some(value) = authorization {
        request.headers_mut().insert(AUTHORIZATION, value.parse().map_err(io::Error::other)?);
    }
    send(TcpStream::connect(address), request, timeout).await
}

/// Builds an HTTP/1.0 request, so that we can omit the `Host` header. A node rejects requests with
/// an unrecognized `Host` name.
fn build_get_request(path: &str) -> io::Result<Request<String>> {
    Request::get(path).version(Version::HTTP_10).body(String::new()).map_err(io::Error::other)
}

/// Connects, sends the request and reads the response. `timeout` covers all three.
pub async fn send<S: AsyncRead + AsyncWrite + Unpin>(
    connect: impl Future<Output = io::Result<S>>,
    request: Request<String>,
    timeout: Duration,
) -> io::Result<Response> {
    let timeout_text = format!("no response within {} ms", timeout.as_millis());
    let response = tokio::time::timeout(timeout, async { exchange(connect.await?, request).await });
    response.await.unwrap_or_else(|_| Err(io::Error::new(ErrorKind::TimedOut, timeout_text)))
}

/// Sends `request` on `stream`, and reads a response of at most [`RESPONSE_BYTES_MAX`].
async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    request: Request<String>,
) -> io::Result<Response> {
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream));
    let (mut sender, connection) = handshake.await.map_err(to_io_error)?;
    let read_response = async {
        let mut response = sender.send_request(request).await.map_err(to_io_error)?;
        let mut body = Vec::new();
        while let Some(frame) = response.frame().await {
            body.extend_from_slice(&frame.map_err(to_io_error)?.into_data().unwrap_or_default());
            if body.len() > RESPONSE_BYTES_MAX {
                let text = "the response is too large to come from a node";
                return Err(io::Error::new(ErrorKind::InvalidData, text));
            }
        }
        let text = String::from_utf8_lossy(&body).into_owned();
        Ok(Response { code: response.status().as_u16(), text })
    };
    // hyper transfers data only while its connection is polled.
    tokio::select! {
        biased;
        result = read_response => result,
        Err(error) = drive(connection) => Err(to_io_error(error)),
    }
}

/// Runs `connection` and drops it as soon as it finishes, so that a pending request fails instead
/// of waiting on a closed connection.
async fn drive<F: Future>(connection: F) -> F::Output {
    connection.await
}

fn to_io_error(error: hyper::Error) -> io::Error {
    if error.is_parse() {
        return io::Error::new(ErrorKind::InvalidData, "the response is not HTTP");
    }
    io::Error::new(
        ErrorKind::UnexpectedEof,
        "the connection was closed before the response was complete",
    )
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// Sends a request to a server that responds with `response` and closes the connection.
    async fn get_from_server(response: &[u8]) -> io::Result<Response> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let serve = async {
            let (mut stream, _) = listener.accept().await?;
            // Read the request first. Otherwise, closing the connection would reset it.
            stream.read_exact(&mut [0; b"GET / HTTP/1.0\r\n\r\n".len()]).await?;
            stream.write_all(response).await
        };
        let (served, response) = tokio::join!(serve, get(&address, "/", Duration::from_secs(60)));
        served.and(response)
    }

    #[tokio::test]
    async fn local_request_comes_from_the_address_of_the_node() {
        let listener = tokio::net::TcpListener::bind("127.0.0.9:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let accept = async { listener.accept().await.unwrap().1 };
        let (from, _) = tokio::join!(accept, get_local(address, "/", Duration::from_secs(60)));
        assert_eq!(from.ip(), address.ip());
    }

    #[tokio::test]
    async fn complete_response_with_invalid_utf8_is_accepted() {
        let response =
            get_from_server(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\ncaf\xe9").await;
        assert_eq!(response.unwrap(), Response { code: 200, text: "caf\u{fffd}".to_owned() });
    }

    #[tokio::test]
    async fn truncated_response_is_an_error() {
        let response = get_from_server(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\ncaf").await;
        assert_eq!(response.unwrap_err().kind(), ErrorKind::UnexpectedEof);
    }
}
