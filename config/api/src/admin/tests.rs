use std::collections::BTreeSet;

use super::*;

fn node(public_key: &str) -> Node {
    Node {
        id: 4,
        name: "n4".into(),
        incarnation: "00ff".into(),
        public_key: public_key.into(),
        addresses: Addresses::new("h:1", "h:2", "h:3"),
    }
}

/// Each request with its encoding in release 0.3.0, using `|` as the word separator. Never edit an
/// existing line; add a line for each new request.
fn recorded() -> Vec<(&'static str, Request)> {
    let change = Request::ChangeMembers;
    let add = |old: Option<&str>, store_version_newest| {
        let in_place_of = old.map(str::to_owned);
        change(MemberChange::Add { node: node("ab"), in_place_of, store_version_newest })
    };
    let settings = |lease_ms, drift_percent, store_version| {
        change(MemberChange::Settings(Settings { lease_ms, drift_percent, store_version }))
    };
    let user = |edit| Request::ChangeUser { revision: 7, name: "app".into(), edit };
    let to = Addresses::new("h:1", "h:2", "h:3");
    vec![
        ("status", Request::Status),
        ("version", Request::Version),
        ("log-level|info,node=debug", Request::LogLevel { filter: "info,node=debug".into() }),
        ("reload", Request::Reload { file: None }),
        ("reload|/a b/node.toml", Request::Reload { file: Some("/a b/node.toml".into()) }),
        ("transfer", Request::Transfer { to: None }),
        ("transfer|2", Request::Transfer { to: Some("2".into()) }),
        ("snapshot|4711", Request::Snapshot { below: 4711 }),
        ("scrub", Request::Scrub),
        ("scrub|slowly", Request::ScrubSlowly),
        ("patch|AAE=", Request::Patch { base64: "AAE=".into() }),
        ("stop", Request::Stop),
        ("members", Request::ListMembers),
        ("member|export", Request::ExportMembers),
        ("member|import|{ }", Request::ImportMembers { exported: "{ }".into() }),
        ("member|meet|4|n4|00ff|ab|h:1|h:2|h:3", Request::Meet(node("ab"))),
        ("member|meet|4|n4|00ff|-|h:1|h:2|h:3", Request::Meet(node(""))),
        ("member|add|4|n4|00ff|ab|h:1|h:2|h:3", add(None, None)),
        ("member|add|4|n4|00ff|ab|h:1|h:2|h:3|2", add(Some("2"), None)),
        ("member|add|4|n4|00ff|ab|h:1|h:2|h:3|--store-version-newest|3", add(None, Some(3))),
        ("member|add|4|n4|00ff|ab|h:1|h:2|h:3|2|--store-version-newest|3", add(Some("2"), Some(3))),
        ("member|promote|4", change(MemberChange::Promote("4".into()))),
        ("member|remove|n2", change(MemberChange::Remove("n2".into()))),
        ("member|replace|2|4", change(MemberChange::Replace { old: "2".into(), new: "4".into() })),
        ("member|voters|1|n4", change(MemberChange::Voters(vec!["1".into(), "n4".into()]))),
        ("member|move|2|h:1|h:2|h:3", change(MemberChange::Move { member: "2".into(), to })),
        ("member|settings|--lease-ms|80|--drift-percent|10", settings(Some(80), Some(10), None)),
        ("member|settings|--store-version|3", settings(None, None, Some(3))),
        ("user|list", Request::ListUsers),
        (
            "user|add|7|app|cd|~* +@all",
            user(Edit::Add { digest: "cd".into(), rules: "~* +@all".into() }),
        ),
        ("user|rules|7|app|-copy ~*", user(Edit::SetRules { rules: "-copy ~*".into() })),
        ("user|add-password|7|app|cd", user(Edit::AddPassword { digest: "cd".into() })),
        ("user|drop-old-password|7|app", user(Edit::DropOldPassword)),
        ("user|remove|7|app", user(Edit::Remove)),
        (
            "chaos|partition|2,3|9",
            Request::Chaos(Fault::Partition { from: vec![2, 3], seconds: 9 }),
        ),
        ("chaos|disk|700|9", Request::Chaos(Fault::Disk { slower_ms: 700, seconds: 9 })),
        ("chaos|clock|500|9", Request::Chaos(Fault::Clock { off_ms: 500, seconds: 9 })),
        ("chaos|clock|-500|9", Request::Chaos(Fault::Clock { off_ms: -500, seconds: 9 })),
        ("chaos|data|9", Request::Chaos(Fault::Data { seconds: 9 })),
        ("chaos|consensus|9", Request::Chaos(Fault::Consensus { seconds: 9 })),
        ("chaos|heal", Request::Chaos(Fault::Heal)),
        ("test-alert|30", Request::TestAlert { seconds: 30 }),
        (
            "silence|cluster|60|ann",
            Request::Silence(SilenceChange::Cluster { seconds: 60, operator: "ann".into() }),
        ),
        (
            "silence|hosts|60|ann|n1|shop",
            Request::Silence(SilenceChange::Hosts {
                seconds: 60,
                operator: "ann".into(),
                names: vec!["n1".into(), "shop".into()],
            }),
        ),
        ("silence|expire", Request::Silence(SilenceChange::Expire)),
    ]
}

fn parse(line: &str) -> Result<Request> {
    Request::parse(&Vec::from_iter(line.split('|')))
}

#[test]
fn admin_requests_keep_their_release_0_3_encoding() {
    for (line, request) in recorded() {
        assert_eq!(request.words().join("|"), line);
        assert_eq!(parse(line), Ok(request));
    }
    assert_eq!(parse("member|list"), Ok(Request::ListMembers));
}

#[test]
fn every_admin_request_in_the_usage_has_a_recorded_encoding() {
    let mut lines: BTreeSet<&str> = recorded().into_iter().map(|(line, _)| line).collect();
    lines.insert("member|list");
    let forms = USAGE.lines().filter_map(|line| line.strip_prefix("  "));
    for form in forms.filter(|form| !form.starts_with(' ')) {
        let is_keyword = |word: &&str| word.starts_with(char::is_lowercase);
        let keywords = Vec::from_iter(form.split(' ').take_while(is_keyword)).join("|");
        assert!(lines.iter().any(|line| line.starts_with(&keywords)), "{form}");
    }
}

#[test]
fn admin_request_with_missing_or_extra_words_is_rejected() {
    for line in [
        "member|add|4|n4|00ff|ab|h:1|h:2",
        "member|add|4|n4|00ff||h:1|h:2|h:3",
        "member|add|4|n4|00ff|ab|h:1|h:2|h:3|2|3",
        "member|meet|4|n4|00ff|ab|h:1|h:2|h:3|2",
        "member|voters",
        "member|settings|--lease-ms",
        "user|remove|7|app|cd",
        "scrub|quickly",
    ] {
        assert!(matches!(parse(line), Err(ParseError::Arguments(_))), "{line}");
    }
}

#[test]
fn logged_admin_request_has_no_password_digest() {
    for (line, request) in recorded() {
        assert!(!request.redacted_words().contains(&"cd".to_owned()), "{line}");
    }
}
