//! Tests of both ends of the admin socket, over a real socket: requests, replies and errors.

use std::os::unix::fs::MetadataExt;

use serde_json::json;

use super::*;

/// A fake node that echoes each request. It exits on `stop`.
async fn echo(mut requests: mpsc::Receiver<AdminRequest>) {
    while let Some(AdminRequest { request, reply }) = requests.recv().await {
        let words = request.words();
        let response = match request {
            Request::Stop => return,
            Request::LogLevel { filter } if filter == "bad" => Err(anyhow!("no filter")),
            Request::Transfer { .. } => Err(try_again("not yet")),
            _ => Ok(json!([words[0], words[1..]])),
        };
        reply.send(response).expect("the client is waiting for the reply");
    }
}

fn ask(dir: &Path, verb: &str, args: &[&str]) -> Result<Value> {
    let words = [verb].into_iter().chain(args.iter().copied()).map(str::to_owned);
    call(dir, &words.collect::<Vec<_>>(), Duration::from_secs(120))
}

/// Runs `check` on another thread while this thread serves the admin socket in `dir`. `check` sends
/// requests just as `paxosctl` or `paxos-node admin` would.
fn with_server(dir: &Path, check: impl FnOnce(&Path) + Send + 'static) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("runtime").block_on(async {
        let (sender, receiver) = mpsc::channel(8);
        serve(dir, sender).expect("listen");
        tokio::spawn(echo(receiver));
        let owned = dir.to_owned();
        tokio::task::spawn_blocking(move || check(&owned)).await.expect("the check passes");
    });
}

#[test]
fn request_gets_a_reply() {
    let dir = tempfile::tempdir().expect("temporary directory");
    with_server(dir.path(), |dir| {
        let mode = fs::metadata(dir.join(ADMIN_SOCKET)).expect("metadata").mode();
        assert_eq!(mode & 0o7777, 0o600);
        assert_eq!(ask(dir, "status", &[]).expect("a reply"), json!(["status", []]));
        let filter = ask(dir, "log-level", &["info,node=debug"]).expect("a reply");
        assert_eq!(filter, json!(["log-level", ["info,node=debug"]]));
        let rejected = ask(dir, "log-level", &["bad"]).expect_err("rejected");
        assert_eq!(rejected.to_string(), "no filter");
        let stopping = ask(dir, "stop", &[]).expect_err("no reply").to_string();
        assert_eq!(stopping, "the node is stopping");
    });
}

#[test]
fn bad_request_gets_an_error_that_explains_it() {
    let dir = tempfile::tempdir().expect("temporary directory");
    with_server(dir.path(), |dir| {
        for raw in ["GET / HTTP/1.1\n", "{}\n", "[1]\n", "\n", "no end"] {
            let mut stream = std_net::UnixStream::connect(dir.join(ADMIN_SOCKET)).expect("connect");
            stream.write_all(raw.as_bytes()).expect("write");
            stream.shutdown(std::net::Shutdown::Write).expect("shutdown");
            let mut line = String::new();
            BufReader::new(&stream).read_line(&mut line).expect("read");
            assert!(line.contains("invalid request"), "{raw:?} got {line:?}");
        }
        let mut stream = std_net::UnixStream::connect(dir.join(ADMIN_SOCKET)).expect("connect");
        // Ignore errors: the node may close the connection before everything is written.
        let _ = stream.write_all(&vec![b'x'; 1 << 20]);
        let mut line = String::new();
        let _ = BufReader::new(&stream).read_line(&mut line);
        assert!(line.is_empty() || line.contains("too long"), "{line:?}");
        ask(dir, "version", &[]).expect("the server is still running");
    });
}

/// An error tells the client whether the same request can succeed later.
#[test]
fn error_says_whether_a_retry_can_succeed() {
    let dir = tempfile::tempdir().expect("temporary directory");
    with_server(dir.path(), |dir| {
        for (verb, args, is_final) in [
            ("log-level", &["bad"][..], true),
            ("reboot", &[], true),
            ("transfer", &[], false),
            ("stop", &[], false),
        ] {
            let error = ask(dir, verb, args).expect_err("rejected");
            let rejection: Rejection = error.downcast().expect("the error came from the node");
            assert_eq!(matches!(rejection, Rejection::Final(_)), is_final, "{verb}: {rejection}");
        }
    });
}

/// Idle clients hold all admin socket connections but one. The node must still serve a request on
/// the last connection.
#[test]
fn idle_connections_do_not_block_others() {
    let dir = tempfile::tempdir().expect("temporary directory");
    with_server(dir.path(), |dir| {
        let connect = |_| std_net::UnixStream::connect(dir.join(ADMIN_SOCKET)).expect("connect");
        let silent = (0..CONNECTIONS_MAX - 1).map(connect).collect::<Vec<_>>();
        ask(dir, "version", &[]).expect("a reply");
        drop(silent);
    });
}

#[test]
fn socket_is_replaced_only_if_its_node_is_dead() {
    let dir = tempfile::tempdir().expect("temporary directory");
    // A killed node leaves its socket file behind. Requests must fail while no node is running, and
    // a new node must replace the file.
    drop(std_net::UnixListener::bind(dir.path().join(ADMIN_SOCKET)).expect("bind"));
    let no_listener = ask(dir.path(), "status", &[]).expect_err("no listener").to_string();
    assert!(
        no_listener.contains("cannot connect to the node at") && no_listener.contains("admin.sock"),
        "{no_listener}"
    );
    with_server(dir.path(), |dir| {
        ask(dir, "status", &[]).expect("a reply");
        let (sender, _receiver) = mpsc::channel(1);
        let second = serve(dir, sender).expect_err("the first server is still running").to_string();
        assert!(second.contains("another node process already uses"), "{second}");
        ask(dir, "status", &[]).expect("the first server is unaffected");
    });
    ask(dir.path(), "status", &[]).expect_err("no listener");
}

#[test]
fn regular_file_at_the_socket_path_is_kept() {
    let dir = tempfile::tempdir().expect("temporary directory");
    fs::write(dir.path().join(ADMIN_SOCKET), "precious").expect("write");
    let (sender, _receiver) = mpsc::channel(1);
    let error = serve(dir.path(), sender).expect_err("rejected").to_string();
    assert!(error.contains("is reserved for the admin socket"), "{error}");
    assert_eq!(fs::read(dir.path().join(ADMIN_SOCKET)).expect("read"), b"precious");
}

/// A Unix socket path is limited to 107 bytes, but the admin socket must also work in a data
/// directory with a longer path.
#[test]
fn socket_works_in_a_directory_with_a_long_path() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let base = dir.path().as_os_str().len();
    // Test path lengths around the limit and far above it. The socket first gets a temporary name,
    // which is longer than the final one.
    for wanted in [91, 95, 97, 107, 400] {
        let mut deep = dir.path().to_owned();
        while deep.as_os_str().len() + 1 < wanted {
            let missing = wanted - deep.as_os_str().len() - 1;
            deep.push("d".repeat(missing.min(100)));
        }
        assert!(deep.as_os_str().len() > base);
        fs::create_dir_all(&deep).expect("create");
        with_server(&deep, |dir| {
            ask(dir, "status", &[]).expect("a reply");
        });
    }
}

#[test]
fn errors_keep_their_json_format() {
    test_support::samples::assert_round_trip::<Rejection>("admin_error");
}
