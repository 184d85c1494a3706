//! A small HTTP client for the pages of nodes. A node always answers with a status code, a
//! `Content-Length` and a short text. Nodes and gateways answer with [`server`].

pub mod server;

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

/// Maximum length of an answer, with its head.
const ANSWER_BYTES_MAX: u64 = 1 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    pub code: u16,
    pub text: String,
}

/// Requests one page on a new connection, within this time.
pub async fn get(address: &str, path: &str, within: Duration) -> io::Result<Answer> {
    get_through(TcpStream::connect(address), path, within).await
}

/// Like [`get`], for an address of this machine. The request also comes from this address, because the
/// node may not know the other addresses of its machine.
pub async fn get_local(address: SocketAddr, path: &str, within: Duration) -> io::Result<Answer> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.bind((address.ip(), 0).into())?;
    get_through(socket.connect(address), path, within).await
}

async fn get_through(
    connect: impl Future<Output = io::Result<TcpStream>>,
    path: &str,
    within: Duration,
) -> io::Result<Answer> {
    let text = format!("no answer within {} ms", within.as_millis());
    let answer = tokio::time::timeout(within, async { request(connect.await?, path).await }).await;
    answer.unwrap_or_else(|_| Err(io::Error::new(ErrorKind::TimedOut, text)))
}

/// Sends an HTTP/1.0 request, so that the server closes the connection at the end of the answer.
async fn request(mut stream: TcpStream, path: &str) -> io::Result<Answer> {
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await?;
    let mut answer = Vec::new();
    let count = stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer).await?;
    if count as u64 == ANSWER_BYTES_MAX {
        let text = "the answer is longer than any page of a node";
        return Err(io::Error::new(ErrorKind::InvalidData, text));
    }
    let end_of_head = answer.windows(4).position(|window| window == b"\r\n\r\n");
    let (head, body) =
        end_of_head.map_or((&*answer, &[][..]), |at| (&answer[..at], &answer[at + 4..]));
    let head = String::from_utf8_lossy(head).to_ascii_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length:"));
    if answer.is_empty() || length.is_some_and(|length| length.trim() != body.len().to_string()) {
        let text = "the connection was closed without a complete answer";
        return Err(io::Error::new(ErrorKind::UnexpectedEof, text));
    }
    let code = head.strip_prefix("http/1.").and_then(|line| line.get(2..5)?.parse().ok());
    let code = code.ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "the answer is not HTTP"));
    Ok(Answer { code: code?, text: String::from_utf8_lossy(body).into_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Requests a page from a server that sends `answer` and closes the connection.
    async fn get_from_server(answer: &[u8]) -> io::Result<Answer> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let serve = async {
            let (mut stream, _) = listener.accept().await?;
            // Read the request first. Otherwise, closing the connection would reset it.
            stream.read_exact(&mut [0; b"GET / HTTP/1.0\r\n\r\n".len()]).await?;
            stream.write_all(answer).await
        };
        let (served, answer) = tokio::join!(serve, get(&address, "/", Duration::from_secs(60)));
        served.and(answer)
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
    async fn complete_page_that_is_not_utf8_is_accepted() {
        let answer = get_from_server(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\ncaf\xe9").await;
        assert_eq!(answer.unwrap(), Answer { code: 200, text: "caf\u{fffd}".to_owned() });
    }

    #[tokio::test]
    async fn page_that_is_cut_off_is_an_error() {
        let answer = get_from_server(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\ncaf").await;
        assert_eq!(answer.unwrap_err().kind(), ErrorKind::UnexpectedEof);
    }
}
