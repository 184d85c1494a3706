//! The HTML pages. They contain no data of the cluster: the script of the page `/` reads it from
//! `/cluster`, and inserts it as text.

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

/// The runbook of all alerts. Each section has the name of its alert in lower case as its `id`, so
/// that alerts can link to it. The unchanged name is an `id` too, because Grafana's links cannot
/// convert it.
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
            // Begin a new line for each part of a section, such as **Look:**.
            [Event::SoftBreak, Event::Start(Tag::Strong)] => events[index] = Event::HardBreak,
            _ => {}
        }
    }
    let mut text = String::new();
    html::push_html(&mut text, events.into_iter());
    let page = include_str!("pages/runbook.html").replace("/* style.css */", STYLE);
    page.replace("<!-- RUNBOOK.md -->", &text)
});

/// HTTP headers that protect every page. The browser executes only the script and the style of this
/// module, and loads nothing from other servers.
pub(super) static PROTECTION: LazyLock<Vec<(&str, String)>> = LazyLock::new(|| {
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
