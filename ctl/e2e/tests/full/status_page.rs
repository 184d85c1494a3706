//! Opens a node's status page (`/`) in a real browser while nodes are killed.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use crate::skipped;
use api::status::EventKind;
use e2e::local_cluster::{TIMEOUT, TestCluster, start, status_of};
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

    async fn until_shown(&mut self, words: &[&str]) {
        until(&format!("the page shows {words:?}"), async || {
            let text = self.text();
            words.iter().all(|word| text.contains(word))
        })
        .await;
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
async fn page_shows_a_killed_leader_and_leads_to_another_node_when_its_own_dies() {
    let mut cluster = start(3, |_| {}).await;
    let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
    let own = leader % 3 + 1;
    let url = format!("http://{}/", cluster.node(own).listen.http);
    let Some(mut browser) = Browser::open(&url) else {
        return skipped("chromium is not installed (Debian: chromium)");
    };
    browser
        .until_shown(&["Healthy", "3/3 up", "covers only the nodes", &format!("leader n{leader}")])
        .await;

    cluster.node(leader).kill();
    let down = format!("n{leader} is down");
    let start = format!("paxosctl start -n n{leader}");
    browser
        .until_shown(&["Degraded", "2/3 up", &down, &start, &format!("n{leader} disconnected")])
        .await;

    cluster.node(own).kill();
    browser.until_shown(&["No response from this node since", "state is unknown"]).await;
    let text = browser.text();
    assert!(!text.contains("Degraded") && !text.contains("2/3 up"), "{text}");
    let links = browser.evaluate("[...document.querySelectorAll('#others a')].map((a) => a.href)");
    let survivor = json!(format!("http://{}/", cluster.node(6 - own - leader).listen.http));
    assert!(links.as_array().unwrap().contains(&survivor), "{links}");
}

#[tokio::test(flavor = "multi_thread")]
async fn page_reports_an_outage_and_still_shows_it_after_a_rolling_restart() {
    let mut cluster = start(3, |_| {}).await;
    let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
    let (own, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let url = format!("http://{}/", cluster.node(own).listen.http);
    let Some(mut browser) = Browser::open(&url) else {
        return skipped("chromium is not installed (Debian: chromium)");
    };
    browser.until_shown(&["Healthy", "became leader", "in the last minute"]).await;

    cluster.node(leader).pause();
    cluster.node(third).pause();
    let first_silent = format!("Check n{} (", leader.min(third));
    browser.until_shown(&["Unavailable", &first_silent, "no leader"]).await;
    assert!(!browser.text().contains("member remove"), "{}", browser.text());
    tokio::time::sleep(std::time::Duration::from_secs(6)).await;
    for id in [leader, third] {
        cluster.node(id).resume();
    }
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    browser.until_shown(&["Healthy"]).await;

    let script = "[...document.querySelectorAll('#events .no-leader time')].at(-1)?.textContent";
    browser.evaluate("document.getElementById('all-events').click()");
    let outage_time = browser.evaluate(script);
    assert!(outage_time.is_string(), "{}", browser.text());
    // Only one node saw the outage, and that one restarts first.
    let lost = status_of(&cluster, own).await.events;
    let lost_ms = lost.iter().find(|it| it.kind == EventKind::NoLeader).unwrap().time_ms;
    let knows_outage = async |cluster: &TestCluster, id| {
        let events = status_of(cluster, id).await.events;
        events
            .iter()
            .any(|it| it.kind == EventKind::NoLeader && it.time_ms.abs_diff(lost_ms) < 2_000)
    };
    until("a frozen node learns of the outage", async || knows_outage(&cluster, third).await).await;
    for id in [own, leader, third] {
        cluster.node(id).terminate();
        until("the node has stopped", async || cluster.node(id).has_exited()).await;
        cluster.node(id).start().unwrap();
        cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
        until("the node has taken over the events", async || knows_outage(&cluster, id).await)
            .await;
    }
    browser.until_shown(&["Healthy"]).await;
    let count =
        |browser: &mut Browser| browser.evaluate("document.querySelectorAll('#events li').length");
    browser.evaluate("{ const all = document.getElementById('all-events'); if (all.textContent.includes('all')) all.click() }");
    assert!(count(&mut browser).as_u64().unwrap() > 12, "{}", browser.text());
    assert!(browser.evaluate(script).is_string(), "{}", browser.text());
}

#[tokio::test(flavor = "multi_thread")]
async fn graph_gives_a_time_and_a_value_to_mouse_finger_and_keys() {
    let mut cluster = start(1, |_| {}).await;
    let url = format!("http://{}/", cluster.node(1).listen.http);
    let Some(mut browser) = Browser::open(&url) else {
        return skipped("chromium is not installed (Debian: chromium)");
    };
    browser.until_shown(&["Leader changes"]).await;
    let place = browser.evaluate(
        "{ const svg = document.querySelector('.graph svg'); svg.scrollIntoView(); svg.getBoundingClientRect().toJSON() }",
    );
    let at = |key: &str| place[key].as_f64().unwrap();
    let (left, right, y) = (at("left") + 2.0, at("right") - 1.0, at("top") + 9.0);
    let mut expect = async |method: &str, events: &[Value], value: &str| {
        for event in events {
            browser.call(method, event.clone());
        }
        until(&format!("the graph shows `{value}` after {events:?}"), async || {
            let text = browser.evaluate("document.querySelector('.graph output').textContent");
            text.as_str()
                .unwrap()
                .split_once(": ")
                .is_some_and(|(time, shown)| time.len() == 8 && shown == value)
        })
        .await;
    };
    let changes = status_of(&cluster, 1).await.leader_changes.to_string();
    let mouse = |x| json!({ "type": "mouseMoved", "x": x, "y": y });
    expect("Input.dispatchMouseEvent", &[mouse(right)], &changes).await;
    let tap = [
        json!({ "type": "touchStart", "touchPoints": [{ "x": left, "y": y }] }),
        json!({ "type": "touchEnd", "touchPoints": [] }),
    ];
    expect("Input.dispatchTouchEvent", &tap, "no data").await;
    let focus = json!({ "expression": "document.querySelector('.graph svg').focus()" });
    expect("Runtime.evaluate", &[focus], "no data").await;
    let keys = vec![json!({ "type": "keyDown", "key": "ArrowRight" }); 48];
    expect("Input.dispatchKeyEvent", &keys, &changes).await;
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

/// A node keeps its history in memory, so after a restart its graphs need data from its peers.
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
