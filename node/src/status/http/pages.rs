//! The static HTML pages. They contain no cluster data: the status page's script fetches it from
//! `/cluster` and inserts it as text.

use std::sync::LazyLock;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use pulldown_cmark::{Event, Options, Parser, Tag, html};
use ring::digest::{SHA256, digest};

const STYLE: &str = include_str!("pages/style.css");
const SCRIPT: &str = include_str!("pages/cluster.js");

pub(super) static CLUSTER: LazyLock<String> = LazyLock::new(|| {
    let page = include_str!("pages/cluster.html").replace("/* style.css */", STYLE);
    page.replace("/* cluster.js */", SCRIPT)
});

/// The runbook for all alerts. Each section's `id` is its alert name in lowercase, so that alerts
/// can link to it. The name in its original case is an anchor too, because Grafana links cannot
/// convert case.
pub(super) static RUNBOOK: LazyLock<String> = LazyLock::new(|| {
    let mut events: Vec<Event> = Parser::new_ext(monitoring::RUNBOOK, Options::empty()).collect();
    for index in 0..events.len() - 1 {
        match &events[index..=index + 1] {
            [Event::Start(Tag::Heading { level, .. }), Event::Text(title)] => {
                let (level, id) = (*level, Some(title.to_lowercase().into()));
                let (classes, attrs) = (Vec::new(), Vec::new());
                let title = format!("<span id=\"{title}\">{title}</span>");
                events[index] = Event::Start(Tag::Heading { level, id, classes, attrs });
                events[index + 1] = Event::InlineHtml(title.into());
            }
            // Start each bold label in a section on a new line.
            [Event::SoftBreak, Event::Start(Tag::Strong)] => events[index] = Event::HardBreak,
            _ => {}
        }
    }
    let mut text = String::new();
    html::push_html(&mut text, events.into_iter());
    let page = include_str!("pages/runbook.html").replace("/* style.css */", STYLE);
    page.replace("<!-- RUNBOOK.md -->", &text)
});

/// Security headers for every response. The browser runs only this module's script and stylesheet,
/// and loads nothing from other servers.
pub(super) static SECURITY_HEADERS: LazyLock<Vec<(&str, String)>> = LazyLock::new(|| {
    let hash = |text: &str| BASE64_STANDARD.encode(digest(&SHA256, text.as_bytes()));
    let (script, style) = (hash(SCRIPT), hash(STYLE));
    let policy = format!(
        "default-src 'none'; script-src 'sha256-{script}'; \
         style-src 'sha256-{style}'; connect-src 'self'; base-uri 'none'; form-action 'none'; \
         frame-ancestors 'none'"
    );
    vec![
        ("content-security-policy", policy),
        ("x-content-type-options", "nosniff".to_owned()),
        ("referrer-policy", "no-referrer".to_owned()),
    ]
});
