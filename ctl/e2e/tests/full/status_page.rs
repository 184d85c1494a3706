//! Opens a node's status page (`/`) in a real browser while nodes are killed.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use crate::skipped;
use e2e::local_cluster::{TIMEOUT, start, status_of};
use monitoring::graphs::Point;
use serde_json::{Value, json};
use tempfile::TempDir;
use test_support::wait::until;

/// A page in headless Chromium. The browser reads commands from file descriptor 3 and writes
/// responses to 4. Each message is JSON terminated by a zero byte (Chrome DevTools Protocol).
struct Browser {
    process: Child,
    commands: ChildStdin,
    responses: BufReader<ChildStdout>,
    session: Option<String>,
    _profile: TempDir,
}

impl Browser {
    /// Returns `None` if Chromium is not installed.
    fn open(url: &str) -> Option<Browser> {
        Command::new("chromium").arg("--version").output().ok()?;
        let profile = TempDir::new().unwrap();
        let script = "exec chromium --headless --no-sandbox --disable-gpu --remote-debugging-pipe \
                      --user-data-dir=\"$0\" 3<&0 4>&1 </dev/null >/dev/null 2>&1";
        let mut command = Command::new("sh");
        command.args(["-c", script]).arg(profile.path());
        let mut process =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("run a shell");
        let commands = process.stdin.take().unwrap();
        let responses = BufReader::new(process.stdout.take().unwrap());
        let mut browser =
            Browser { process, commands, responses, session: None, _profile: profile };
        let target = browser.call("Target.createTarget", json!({ "url": url }));
        let attach = json!({ "targetId": target["targetId"], "flatten": true });
        let session = browser.call("Target.attachToTarget", attach);
        browser.session = session["sessionId"].as_str().map(str::to_owned);
        Some(browser)
    }

    fn call(&mut self, method: &str, params: Value) -> Value {
        let mut command = json!({ "id": 1, "method": method, "params": params });
        if let Some(session) = &self.session {
            command["sessionId"] = json!(session);
        }
        self.commands.write_all(format!("{command}\0").as_bytes()).expect("the browser is running");
        loop {
            let mut response = Vec::new();
            self.responses.read_until(0, &mut response).expect("the browser is running");
            assert_eq!(response.pop(), Some(0), "the browser exited");
            let response: Value = serde_json::from_slice(&response).unwrap();
            if response["id"] == 1 {
                return response["result"].clone();
            }
        }
    }

    /// Runs JavaScript in the page, and returns its value.
    fn evaluate(&mut self, script: &str) -> Value {
        let params = json!({ "expression": script, "returnByValue": true });
        self.call("Runtime.evaluate", params)["result"]["value"].clone()
    }

    /// Returns the visible text of the page.
    fn text(&mut self) -> String {
        self.evaluate("document.body.innerText").as_str().unwrap_or_default().to_owned()
    }

    /// Hovers over the first occurrence of `word` with a dotted underline, if there is one.
    fn hover_over(&mut self, word: &str) {
        let place = self.evaluate(&format!(
            "{{
                const isMarked = (span) => getComputedStyle(span).textDecorationStyle === 'dotted';
                const spans = [...document.querySelectorAll('span')].filter(isMarked);
                const term = spans.find((span) => span.textContent === '{word}');
                term?.scrollIntoView({{ block: 'center' }});
                term?.getClientRects()[0].toJSON();
            }}"
        ));
        if let (Some(x), Some(y)) = (place["x"].as_f64(), place["y"].as_f64()) {
            let event = json!({ "type": "mouseMoved", "x": x + 4.0, "y": y + 4.0 });
            self.call("Input.dispatchMouseEvent", event);
        }
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn page_shows_a_killed_leader_and_keeps_its_last_state() {
    let mut cluster = start(3, |_| {}).await;
    let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
    let own = leader % 3 + 1;
    let url = format!("http://{}/", cluster.node(own).listen.http);
    let Some(mut browser) = Browser::open(&url) else {
        return skipped("chromium is not installed (Debian: chromium)");
    };
    let mut until_shown = async |words: &[&str]| {
        until(&format!("the page shows {words:?}"), async || {
            let text = browser.text();
            words.iter().all(|word| text.contains(word))
        })
        .await;
    };
    until_shown(&["Healthy", "3/3 up", "covers only the nodes", &format!("leader n{leader}")])
        .await;

    cluster.node(leader).kill();
    let down = format!("n{leader} is down");
    let start = format!("paxosctl start -n n{leader}");
    until_shown(&["Degraded", "2/3 up", &down, &start, &format!("n{leader} disconnected")]).await;

    cluster.node(own).kill();
    until_shown(&["No response from this node since", "Degraded", "2/3 up"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn page_explains_its_terms_in_tooltips() {
    let mut cluster = start(1, |_| {}).await;
    let url = format!("http://{}/", cluster.node(1).listen.http);
    let Some(mut browser) = Browser::open(&url) else {
        return skipped("chromium is not installed (Debian: chromium)");
    };
    for (word, meaning) in [
        ("ballot", "c2/6.2 means configuration 2, round 6"),
        ("Chosen slots", "The log is final up to this slot"),
        ("INSECURE", "disable a security feature"),
        ("leader", "decides the order of all writes"),
        ("slots behind", "this node is still missing"),
    ] {
        assert!(!browser.text().contains(meaning), "{word} is explained before it is hovered over");
        until(&format!("the page explains {word}"), async || {
            browser.hover_over(word);
            browser.text().contains(meaning)
        })
        .await;
    }
}

/// The restarted node has no history from before its restart, so the graphs on its status page need
/// data from its peers.
#[tokio::test(flavor = "multi_thread")]
async fn page_of_a_restarted_leader_graphs_the_time_before_its_start() {
    let mut cluster = start(3, |_| {}).await;
    let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
    let before = status_of(&cluster, leader).await.leader_changes;
    let peer = cluster.node(leader % 3 + 1).listen.http.to_string();
    until("a peer has recorded a full interval under the first leader", async || {
        let history = monitoring::http::get(&peer, "/history", TIMEOUT).await.unwrap();
        let points: Vec<Point> = serde_json::from_str(&history.text).unwrap();
        points.iter().skip(1).any(|point| point.leader_changes == Some(before))
    })
    .await;
    cluster.node(leader).kill();
    cluster.wait_for_leader(TIMEOUT, |id| id != leader).await.unwrap();
    cluster.node(leader).start().unwrap();
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let url = format!("http://{}/", cluster.node(leader).listen.http);
    let Some(mut browser) = Browser::open(&url) else {
        return skipped("chromium is not installed (Debian: chromium)");
    };
    // For each graph, returns its title and whether its line has a nonzero width and a nonzero
    // height.
    let script = "[...document.querySelectorAll('.graph')].map((graph) => {
        const { width, height } = graph.querySelector('path').getBBox();
        return [graph.querySelector('h2').textContent, width > 0, height > 0];
    })";
    until("the graphs show the statistics of the status", async || {
        let status = status_of(&cluster, leader).await;
        let graphs = browser.evaluate(script);
        graphs[0] == json!([format!("Leader changes {}", status.leader_changes), true, true])
            && graphs[1] == json!([format!("Chosen slots {}", status.chosen_slot), true, true])
            && (&graphs[2][0], &graphs[2][1]) == (&json!("Replication lag 0 slots"), &json!(true))
    })
    .await;
}
