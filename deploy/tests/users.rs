//! Tests user changes against simulated nodes that hang, lie and lose responses.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use api::users::{NodeUsers, User, UserList, fingerprint};
use deploy::manage::users::{Change, Edit, Node, Nodes};
use deploy::protocol::Output;
use deploy::{Error, Kind, Result};

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    None,
    Hangs,
    Unreachable,
    NoQuorum,
    /// The node applies a change only to its local copy of the user list, without replicating it.
    FakesChanges,
    RejectsChanges,
    InAnotherCluster,
    /// The next change is lost, as when the leader dies.
    LosesRequest,
    /// The next change takes effect, but the node reports an error.
    LosesResponse,
    Stopped,
}

struct FakeNode {
    name: String,
    fault: Cell<Fault>,
    list: Rc<RefCell<UserList>>,
    /// The number of connections that use the first password of user `app`.
    connections: Cell<u32>,
}

impl Node for FakeNode {
    fn name(&self) -> &str {
        &self.name
    }

    async fn cluster_uuid(&self) -> Result<String> {
        match self.fault.get() {
            Fault::Hangs => std::future::pending().await,
            Fault::Unreachable => Err(Error::new(Kind::Ssh, "cannot connect")),
            Fault::Stopped => Err(Error::new(Kind::Remote, "no node is running on this host")),
            Fault::InAnotherCluster => Ok("other".to_owned()),
            _ => Ok("own".to_owned()),
        }
    }

    async fn is_stopped(&self) -> bool {
        self.fault.get() == Fault::Stopped
    }

    async fn run(&self, arguments: Vec<String>) -> Result<Output> {
        // Yield, so that requests to other nodes can run between two requests to this node.
        tokio::task::yield_now().await;
        let words = Vec::from_iter(arguments[2..].iter().map(String::as_str));
        let mut list = self.list.borrow_mut();
        let (status, stderr) = match (self.fault.get(), words[0]) {
            (Fault::NoQuorum, _) => (1, "no leader"),
            (_, "list") => (0, ""),
            (Fault::RejectsChanges, _) => (3, "bad rule"),
            (fault @ (Fault::LosesRequest | Fault::LosesResponse), _) => {
                if fault == Fault::LosesResponse {
                    apply(&mut list, &words);
                }
                self.fault.set(Fault::None);
                (1, "the leader has changed")
            }
            _ if apply(&mut list, &words) => (0, ""),
            _ => (1, "wrong revision"),
        };
        let connections = [(fingerprint("first"), self.connections.get())].into();
        let stdout = serde_json::to_string(&NodeUsers { list: list.clone(), connections }).unwrap();
        Ok(Output { status, stdout, stderr: stderr.to_owned() })
    }
}

/// Applies the request in `words` to `list`. Returns false if the request expects a revision other
/// than the list's current one.
fn apply(list: &mut UserList, words: &[&str]) -> bool {
    if words[1] != list.revision.to_string() {
        return false;
    }
    match *words {
        ["add", _, name, digest, rules] => list.users.push(User {
            name: name.to_owned(),
            rules: rules.to_owned(),
            fingerprints: vec![fingerprint(digest)],
        }),
        ["remove", _, name] => list.users.retain(|user| user.name != name),
        _ => panic!("unexpected request {words:?}"),
    }
    list.revision += 1;
    true
}

/// Returns a cluster with the user `app`.
fn cluster(faults: &[Fault]) -> Nodes<FakeNode> {
    let mut first = UserList::default();
    apply(&mut first, &["add", "0", "app", "first", "+@all"]);
    let replicated = Rc::new(RefCell::new(first.clone()));
    let mut all = Vec::new();
    for &fault in faults {
        let list = match fault {
            Fault::FakesChanges | Fault::InAnotherCluster => Rc::new(RefCell::new(first.clone())),
            _ => replicated.clone(),
        };
        let name = format!("n{}", all.len() + 1);
        all.push(FakeNode { name, fault: Cell::new(fault), list, connections: Cell::new(0) });
    }
    Nodes { all, retry_timeout: Duration::from_secs(120) }
}

fn cluster_without_retries(faults: &[Fault]) -> Nodes<FakeNode> {
    Nodes { retry_timeout: Duration::ZERO, ..cluster(faults) }
}

fn add(digest: &str) -> Edit {
    Edit::Add { digest: digest.to_owned(), rules: "+@all".to_owned() }
}

async fn change(nodes: &Nodes<FakeNode>, name: &str, edit: Edit) -> Result<()> {
    let users = nodes.read().await?;
    nodes.change(&users, &Change::plan(name, edit, &users.list)?).await
}

fn names_at(node: &FakeNode) -> Vec<String> {
    node.list.borrow().users.iter().map(|user| user.name.clone()).collect()
}

#[tokio::test]
async fn one_bad_host_cannot_block_a_removal() {
    for fault in [
        Fault::Hangs,
        Fault::Unreachable,
        Fault::NoQuorum,
        Fault::FakesChanges,
        Fault::RejectsChanges,
    ] {
        let nodes = cluster(&[fault, Fault::None, Fault::None]);
        change(&nodes, "app", Edit::Remove).await.unwrap();
        assert!(names_at(&nodes.all[1]).is_empty());
    }
}

#[tokio::test]
async fn one_host_cannot_fake_a_removal_or_hide_a_user() {
    let nodes =
        cluster_without_retries(&[Fault::FakesChanges, Fault::LosesRequest, Fault::Unreachable]);
    assert_eq!(change(&nodes, "app", Edit::Remove).await.unwrap_err().kind, Kind::Unknown);
    assert!(names_at(&nodes.all[0]).is_empty());
    assert!(
        nodes.read().await.unwrap_err().to_string().contains("a single host could be compromised")
    );
    nodes.all[2].fault.set(Fault::None);
    assert_eq!(nodes.read().await.unwrap().list.users[0].name, "app");
}

#[tokio::test]
async fn change_takes_effect_once_if_requests_or_responses_are_lost() {
    for fault in [Fault::LosesRequest, Fault::LosesResponse] {
        for count in [1, 3] {
            let nodes = cluster(&vec![fault; count]);
            change(&nodes, "web", add("second")).await.unwrap();
            assert_eq!(names_at(&nodes.all[0]), ["app", "web"]);
        }
    }
}

#[tokio::test]
async fn node_of_another_cluster_gets_no_change() {
    let nodes = cluster(&[Fault::InAnotherCluster, Fault::LosesRequest, Fault::LosesRequest]);
    change(&nodes, "web", add("second")).await.unwrap();
    assert_eq!(names_at(&nodes.all[0]), ["app"]);
}

#[tokio::test]
async fn concurrent_change_is_a_conflict_only_for_the_same_user() {
    let nodes = cluster(&[Fault::None; 3]);
    let users = nodes.read().await.unwrap();
    let [web, pay] =
        ["web", "pay"].map(|name| Change::plan(name, add("own"), &users.list).unwrap());
    change(&nodes, "web", add("of a colleague")).await.unwrap();
    assert_eq!(nodes.change(&users, &web).await.unwrap_err().kind, Kind::Outdated);
    nodes.change(&users, &pay).await.unwrap();
    assert_eq!(names_at(&nodes.all[0]), ["app", "web", "pay"]);
}

#[tokio::test]
async fn error_names_the_cause_at_each_node() {
    let nodes = cluster_without_retries(&[Fault::NoQuorum, Fault::Unreachable, Fault::Unreachable]);
    let error = nodes.read().await.unwrap_err();
    assert_eq!(error.kind, Kind::Unavailable);
    let causes = Vec::from_iter(error.causes.iter().map(ToString::to_string));
    assert_eq!(causes[1..], ["n1: no leader", "n2: cannot connect", "n3: cannot connect"]);
    assert_eq!(cluster(&[Fault::Unreachable; 3]).read().await.unwrap_err().kind, Kind::Ssh);
}

/// Returns the risk that the confirmation prompt shows before `app` is removed, in a cluster of
/// three members.
async fn risk_of_removal(nodes: &Nodes<FakeNode>) -> Option<String> {
    let users = nodes.read().await.unwrap();
    let connections = nodes.count_connections(&users, &["n1", "n2", "n3"].map(String::from)).await;
    let removal = Change::plan("app", Edit::Remove, &users.list).unwrap();
    connections.risk_of(&removal).map(|risk| risk.effect)
}

#[tokio::test]
async fn removal_is_a_risk_if_any_node_has_connections() {
    let nodes = cluster(&[Fault::None, Fault::None, Fault::Stopped]);
    assert_eq!(risk_of_removal(&nodes).await, None);
    nodes.all[0].connections.set(2);
    nodes.all[1].connections.set(3);
    assert!(risk_of_removal(&nodes).await.unwrap().starts_with("closes 5 connections"));
}

#[tokio::test]
#[ignore = "slow"]
async fn node_without_a_connection_count_is_not_assumed_unused() {
    let expected = Some("may lock out clients that use user app on n3".to_owned());
    for fault in [Fault::Hangs, Fault::Unreachable, Fault::NoQuorum, Fault::InAnotherCluster] {
        assert_eq!(
            risk_of_removal(&cluster_without_retries(&[Fault::None, Fault::None, fault])).await,
            expected
        );
    }
    assert_eq!(risk_of_removal(&cluster(&[Fault::None; 2])).await, expected, "n3 is not selected");
}
