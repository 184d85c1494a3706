//! A small HTTP client for the pages of nodes. A node always answers with a status code, a
//! `Content-Length` and a short text.

use std::io::{self, ErrorKind};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Maximum length of an answer, with its head.
const ANSWER_BYTES_MAX: u64 = 1 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    pub code: u16,
    pub text: String,
}

/// Requests one page on a new connection, within this time.
pub async fn get(address: &str, path: &str, within: Duration) -> io::Result<Answer> {
    let text = format!("no answer within {} ms", within.as_millis());
    let answer = tokio::time::timeout(within, request(address, path)).await;
    answer.unwrap_or_else(|_| Err(io::Error::new(ErrorKind::TimedOut, text)))
}

/// Sends an HTTP/1.0 request, so that the server closes the connection at the end of the answer.
async fn request(address: &str, path: &str) -> io::Result<Answer> {
    let mut stream = TcpStream::connect(address).await?;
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
