//! Tests scraping `/status` over real sockets. Some nodes respond; others are dead, hang, or are
//! not our software.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Barrier};
use std::time::Duration;

use api::status::NodeStatus;
use monitoring::sample::{Failure, Target, Via};
use monitoring::scrape::{Deadlines, Fallback, scrape_all};

/// Long timeouts for tests in which every node responds, so that they do not fail on a slow
/// machine.
const LONG_DEADLINES: Deadlines = Deadlines {
    http: Duration::from_secs(60),
    http_only: Duration::from_secs(60),
    total: Duration::from_secs(60),
};

fn status(id: u32) -> String {
    serde_json::to_string(&NodeStatus { id, chosen_slot: 10, ..NodeStatus::default() }).unwrap()
}

fn target(id: u32, http: String) -> Target {
    Target { node: format!("n{id}"), id, host: "h".into(), http }
}

/// Starts a server that handles connections sequentially. `handler` returns the response for a
/// path. The server then closes the connection.
fn server(handler: impl Fn(&str) -> String + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for stream in listener.incoming().take(4) {
            serve(stream.unwrap(), &handler);
        }
    });
    address
}

fn serve(mut stream: TcpStream, handler: &impl Fn(&str) -> String) {
    let mut head = Vec::new();
    let mut byte = [0];
    while !head.ends_with(b"\r\n\r\n") {
        if !stream.read(&mut byte).is_ok_and(|read| read == 1) {
            return;
        }
        head.push(byte[0]);
    }
    let request = String::from_utf8(head).unwrap();
    let path = request.split(' ').nth(1).unwrap();
    // An error means that the client has closed the connection.
    let _ = stream.write_all(handler(path).as_bytes());
}

fn response(code: u16, body: &str) -> String {
    format!("HTTP/1.1 {code} X\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

fn node(id: u32) -> String {
    server(move |path| match path {
        "/status" => response(200, &status(id)),
        _ => response(404, ""),
    })
}

/// Accepts connections but never responds, as the kernel does for a stopped process.
fn silent() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

fn closed() -> String {
    TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string()
}

#[tokio::test]
#[ignore = "slow"]
async fn dead_and_hung_nodes_do_not_delay_the_others() {
    let (_listener, silent) = silent();
    let targets = [
        target(1, node(1)),
        target(2, silent.clone()),
        target(3, closed()),
        target(4, node(9)),
        target(5, server(|_| response(403, "you may not read this endpoint\n"))),
        target(6, server(|_| response(503, "no status yet: loading\n"))),
        target(7, server(|_| "220 mail.example ESMTP\r\n".to_owned())),
        target(8, "no-such-host.invalid:7381".into()),
        target(9, node(9)),
    ];
    // `paxosctl status` must finish within three seconds, even if nodes are down. This test itself
    // uses a longer limit, because the machine may be slow.
    let default = Deadlines::within(Duration::from_secs(15));
    assert!(default.http_only < Duration::from_secs(3));
    let deadlines = Deadlines { http_only: Duration::from_secs(8), ..default };
    let samples = scrape_all(&targets, deadlines, None).await;
    assert!(
        samples.iter().map(|sample| &sample.target).eq(&targets),
        "in the order of the targets"
    );
    let outcome = |id: usize| samples[id - 1].outcome.clone();
    let reading = outcome(1).unwrap();
    assert_eq!((reading.via, reading.status.chosen_slot), (Via::Http, 10));
    assert_eq!(outcome(9).unwrap().status.id, 9);
    let expect = format!("{silent}: no response within 8000 ms");
    assert_eq!(outcome(2).unwrap_err(), Failure::NoResponse(expect));
    assert!(matches!(outcome(3), Err(Failure::ConnectionRefused(_))), "{:?}", outcome(3));
    assert!(outcome(4).unwrap_err().to_string().ends_with("(id 9), not as id 4"));
    let Err(Failure::Forbidden(forbidden)) = outcome(5) else { panic!("{:?}", outcome(5)) };
    assert!(forbidden.ends_with("/status: 403: you may not read this endpoint"), "{forbidden}");
    assert!(matches!(outcome(6), Err(Failure::Loading(_))), "{:?}", outcome(6));
    assert!(matches!(outcome(7), Err(Failure::Unexpected(_))), "{:?}", outcome(7));
    assert!(matches!(outcome(8), Err(Failure::NoResponse(_))), "{:?}", outcome(8));
}

#[tokio::test]
#[ignore = "slow"]
async fn only_nodes_without_an_http_response_are_read_through_ssh() {
    let (_listener, silent) = silent();
    let asked = Arc::new(AtomicUsize::new(0));
    let fallback: Fallback = {
        let asked = Arc::clone(&asked);
        Arc::new(move |target: Target| {
            asked.fetch_add(1, Ordering::Relaxed);
            Box::pin(async move {
                match target.id {
                    1 => Ok(status(1)),
                    _ => Err(Failure::Unreachable("connection timed out".to_owned())),
                }
            })
        })
    };
    let targets = [target(1, silent), target(2, closed()), target(3, node(3))];
    let deadlines = Deadlines { http: Duration::from_secs(3), ..LONG_DEADLINES };
    let samples = scrape_all(&targets, deadlines, Some(fallback)).await;
    assert_eq!(samples[0].outcome.as_ref().unwrap().via, Via::Ssh);
    assert!(matches!(samples[1].outcome, Err(Failure::Unreachable(_))), "{:?}", samples[1]);
    let text = samples[1].outcome.as_ref().unwrap_err().to_string();
    assert!(text.ends_with("connection refused; ssh: connection timed out"), "{text}");
    assert_eq!(samples[2].outcome.as_ref().unwrap().via, Via::Http);
    assert_eq!(asked.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn node_that_stops_mid_request_is_not_mistaken_for_other_software() {
    let (listener, address) = silent();
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        assert!(stream.read(&mut [0; 1024]).unwrap() > 0);
    });
    let samples = scrape_all(&[target(1, address)], LONG_DEADLINES, None).await;
    assert!(matches!(samples[0].outcome, Err(Failure::NoResponse(_))), "{:?}", samples[0].outcome);
}

#[tokio::test]
async fn oversized_response_is_rejected() {
    let endless = server(|_| {
        let body = "x".repeat(8 << 20);
        format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len())
    });
    let samples = scrape_all(&[target(1, endless)], LONG_DEADLINES, None).await;
    assert!(matches!(samples[0].outcome, Err(Failure::Unexpected(_))), "{:?}", samples[0].outcome);
}

/// PITFALLS 51: to compare nodes, `paxosctl` must read all of them at the same time. Each test
/// server responds only after both servers have received a request, so a client that reads them
/// sequentially would wait forever.
#[tokio::test]
async fn all_nodes_are_queried_concurrently() {
    let asked = Arc::new(Barrier::new(2));
    let barrier_server = |id: u32| {
        let asked = Arc::clone(&asked);
        server(move |_| {
            asked.wait();
            response(200, &status(id))
        })
    };
    let targets = [target(1, barrier_server(1)), target(2, barrier_server(2)), target(3, closed())];
    let samples = scrape_all(&targets, LONG_DEADLINES, None).await;
    assert!(samples[0].outcome.is_ok() && samples[1].outcome.is_ok(), "{samples:?}");
}

#[tokio::test]
async fn no_targets_yield_no_samples() {
    assert!(scrape_all(&[], LONG_DEADLINES, None).await.is_empty());
}

#[tokio::test]
async fn oversized_status_is_not_parsed() {
    let address = server(|_| response(200, &(status(1) + &" ".repeat(200 << 10))));
    let samples = scrape_all(&[target(1, address)], LONG_DEADLINES, None).await;
    assert!(matches!(samples[0].outcome, Err(Failure::Unexpected(_))));
}
