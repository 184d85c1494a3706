use std::fs;

use tokio::net::{TcpListener, TcpSocket};

use super::*;
use crate::http::server::{self, HttpResponse, Request};

const OVERVIEW_PATH: &str = "/api/dashboards/uid/paxos-cluster";
const DETAILS_PATH: &str = "/api/dashboards/uid/paxos-details";
const HEALTH_PATH: &str = "/api/datasources/uid/paxos-prometheus/health";

fn settings() -> ComponentSettings {
    let [prometheus, grafana] = [19_090, 13_000].map(|port| ([127, 0, 0, 1], port).into());
    ComponentSettings { prometheus, grafana, scrape_interval: Duration::from_secs(1) }
}

fn password() -> Password {
    Password::parse(&"0".repeat(64)).unwrap()
}

/// Runs the check against a server that returns this response for `endpoint`, and responds like a
/// healthy Grafana otherwise.
async fn check_with(endpoint: &str, code: u16, body: &str) -> Result<(), Failure> {
    let dashboard =
        |text| HttpResponse::plain(200, format!(r#"{{"meta":{{}},"dashboard":{text}}}"#));
    let response = |request: Request| {
        std::future::ready(match request.path.as_str() {
            path if path == endpoint => HttpResponse::plain(code, body),
            OVERVIEW_PATH => dashboard(OVERVIEW),
            DETAILS_PATH => dashboard(DETAILS),
            HEALTH_PATH => HttpResponse::plain(200, r#"{"status":"OK"}"#),
            path => panic!("Grafana has no endpoint {path}"),
        })
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let serve = async {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            server::serve(&mut stream, Duration::from_secs(60), &[], response).await.unwrap();
        }
    };
    let password = password();
    tokio::select! {
        result = check(listener.local_addr().unwrap(), &password) => result,
        never = serve => never,
    }
}

#[tokio::test]
async fn check_names_the_part_that_fails() {
    let dashboard =
        |uid, response: &str| Err(Failure::Dashboard { uid, response: response.to_owned() });
    let source = |response: &str| Err(Failure::DataSource(response.to_owned()));
    let long = format!(r#"{{"message":"{}"}}"#, "é".repeat(999));
    let table = [
        (HEALTH_PATH, 200, r#"{"status":"OK","message":"fine"}"#, Ok(())),
        (OVERVIEW_PATH, 404, r#"{"message":"gone"}"#, dashboard(OVERVIEW_UID, "gone (HTTP 404)")),
        (DETAILS_PATH, 403, r#"{"message":"denied"}"#, dashboard(DETAILS_UID, "denied (HTTP 403)")),
        (DETAILS_PATH, 200, "<html>", dashboard(DETAILS_UID, "unexpected response (HTTP 200)")),
        (HEALTH_PATH, 404, r#"{"messageId":"plugin.notRegistered"}"#, Err(Failure::NoPlugin)),
        (HEALTH_PATH, 404, r#"{"message":"no source"}"#, source("no source (HTTP 404)")),
        (HEALTH_PATH, 400, r#"{"status":"ERROR","message":"down"}"#, source("down (HTTP 400)")),
        (HEALTH_PATH, 200, r#"{"status":"UNKNOWN"}"#, source("unexpected response (HTTP 200)")),
        (HEALTH_PATH, 500, r#"{"message":"run\n`this`"}"#, source("run 'this' (HTTP 500)")),
        (HEALTH_PATH, 500, &long, source(&format!("{} (HTTP 500)", "é".repeat(200)))),
    ];
    for (endpoint, code, body, expected) in table {
        assert_eq!(check_with(endpoint, code, body).await, expected, "{endpoint}: {code} {body}");
    }
}

#[tokio::test]
async fn check_fails_if_nothing_listens() {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    assert!(matches!(
        check(socket.local_addr().unwrap(), &password()).await,
        Err(Failure::NoResponse(_))
    ));
}

#[test]
fn directories_are_found_in_each_kind_of_installation() {
    const PACKAGE: &str = "usr/share/grafana";
    const SHIPPED: &str = "usr/share/grafana/data/plugins-bundled";
    const MOVED: &str = "var/lib/grafana/plugins-bundled";
    const ARCHIVE: &str = "opt/grafana";
    const UNPACKED: &str = "opt/grafana/data/plugins-bundled";
    // Columns: the case, the directory that contains `bin/grafana`, the directories that contain
    // the plugin, and the expected directories.
    let table = [
        ("package of 10 to 13.1", PACKAGE, vec![], [PACKAGE, SHIPPED]),
        ("package that moves the plugins", PACKAGE, vec![MOVED], [PACKAGE, MOVED]),
        ("package that copies them", PACKAGE, vec![SHIPPED, MOVED], [PACKAGE, SHIPPED]),
        ("package that leaves them", PACKAGE, vec![SHIPPED], [PACKAGE, SHIPPED]),
        ("distribution package", "usr", vec![MOVED], [PACKAGE, MOVED]),
        ("archive of 13.2", ARCHIVE, vec![UNPACKED], [ARCHIVE, UNPACKED]),
        ("older archive after a removed package", ARCHIVE, vec![MOVED], [ARCHIVE, UNPACKED]),
    ];
    for (case, prefix, with_plugin, [home, plugins]) in table {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        let create = |directory: &str, file: &str| {
            let path = root.join(directory).join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, "").unwrap();
            path
        };
        let link = root.join("link");
        std::os::unix::fs::symlink(create(prefix, "bin/grafana"), &link).unwrap();
        create(home, "conf/defaults.ini");
        for directory in with_plugin {
            create(directory, "prometheus/plugin.json");
        }
        let expected = InstallDirs { home: root.join(home), bundled_plugins: root.join(plugins) };
        assert_eq!(InstallDirs::find(&root, Some(&link)), expected, "{case}");
    }
}

/// The test deliberately uses directories under `/srv/grafana`, which is also the placeholder in
/// the templates, to check that nothing is replaced twice.
#[test]
fn settings_are_rendered_into_the_files() {
    let directories =
        InstallDirs { home: "/srv/grafana".into(), bundled_plugins: "/srv/grafana/b".into() };
    let files = files_for(&directories, Path::new("/srv/grafana"), &settings());
    for (path, line) in [
        ("grafana.ini", "data = /srv/grafana/grafana/data"),
        ("grafana.ini", "bundled_plugins = /srv/grafana/b"),
        ("grafana.ini", "http_port = 13000"),
        ("datasources/paxos.yml", "url: http://127.0.0.1:19090"),
        ("datasources/paxos.yml", "timeInterval: 1000ms"),
        ("datasources/paxos.yml", &format!("uid: {DATA_SOURCE_UID}")),
        ("dashboards/paxos.yml", "path: /srv/grafana/grafana/dashboards"),
    ] {
        let text = &files.iter().find(|file| file.path.ends_with(path)).unwrap().text;
        assert!(text.lines().any(|it| it.trim() == line), "{line} is not in:\n{text}");
    }
}

#[test]
fn plugin_sockets_are_in_the_data_directory_unless_its_path_is_too_long() {
    let environment = |dir: &str| command(Path::new(dir), &settings()).environment;
    assert_eq!(environment("/a"), [("PLUGIN_UNIX_SOCKET_DIR", "/a/grafana/data".to_owned())]);
    assert_eq!(environment(&"/a".repeat(39)), []);
}
