//! Measures commands on hosts that are 100 ms away and have only ssh open, for
//! `cargo xtask measures`. `GATEWAYS` sets their number, and `KBIT` limits the operator's uplink.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use e2e::local_cluster::number_from_env;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, mpsc};
use tokio::time::{Instant, sleep_until};

use super::Project;
use crate::show;

const ONE_WAY: Duration = Duration::from_millis(50);
const SSH_PORT: u16 = 2222;

/// One direction of the operator's link.
#[derive(Default)]
struct Link {
    bytes: AtomicU64,
    connections: AtomicU64,
    bits_per_second: Option<u64>,
    turn: Mutex<()>,
}

async fn relay(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, link: Arc<Link>) {
    let (sender, mut in_flight) = mpsc::unbounded_channel::<(Instant, Vec<u8>)>();
    tokio::spawn(async move {
        while let Some((arrival, bytes)) = in_flight.recv().await {
            sleep_until(arrival).await;
            drop(to.write_all(&bytes).await);
        }
    });
    let mut buffer = vec![0; if link.bits_per_second.is_some() { 1_500 } else { 1 << 18 }];
    while let Ok(count @ 1..) = from.read(&mut buffer).await {
        link.bytes.fetch_add(count as u64, Relaxed);
        if let Some(rate) = link.bits_per_second {
            let _turn = link.turn.lock().await;
            tokio::time::sleep(Duration::from_micros(8_000_000 * count as u64 / rate)).await;
        }
        drop(sender.send((Instant::now() + ONE_WAY, buffer[..count].to_vec())));
    }
}

/// Makes the sshd at `host` reachable at `alias`, with a delay. The HTTP ports there never respond.
async fn serve(alias: String, host: String, uplink: Arc<Link>) {
    let bind = async |port| TcpListener::bind((&*alias, port)).await.unwrap();
    let (ssh, _silent) = (bind(SSH_PORT).await, (bind(7381).await, bind(7383).await));
    while let Ok((near, _)) = ssh.accept().await {
        uplink.connections.fetch_add(1, Relaxed);
        let far = TcpStream::connect((&*host, 22)).await.unwrap();
        let [(near_in, near_out), (far_in, far_out)] = [near, far].map(|stream| {
            stream.set_nodelay(true).unwrap();
            stream.into_split()
        });
        tokio::spawn(relay(near_in, far_out, uplink.clone()));
        tokio::spawn(relay(far_in, near_out, Arc::default()));
    }
}

#[test]
#[ignore = "a measurement that needs the whole machine; `cargo xtask measures` runs it"]
fn commands_on_distant_hosts() {
    let gateways = number_from_env("GATEWAYS").unwrap_or(40) as usize;
    let Some(project) = Project::new("far", 3, gateways) else { return };
    let bits_per_second = number_from_env("KBIT").map(|kbit| kbit * 1_000);
    let uplink = Arc::new(Link { bits_per_second, ..Link::default() });
    let (site, runtime) = (&project.site, tokio::runtime::Runtime::new().unwrap());
    let mut aliases = Vec::new();
    for (index, name) in site.lab.host_names().iter().enumerate() {
        let host = site.address(name);
        let (network, _) = host.rsplit_once('.').unwrap();
        let alias = format!("{network}.{}", 250 - index);
        let add = format!(
            "ip address add {alias}/32 dev $(ip -o address show to {network}.1 | cut -d ' ' -f 2)"
        );
        assert!(Command::new("sh").args(["-c", &add]).status().unwrap().success());
        project.edit(
            &format!("address = '{host}'"),
            &format!("address = '{alias}', advertise = '{host}'"),
        );
        runtime.spawn(serve(alias.clone(), host, uplink.clone()));
        aliases.push(alias);
    }
    project.edit("[defaults.ssh]", &format!("[defaults.ssh]\nport = {SSH_PORT}"));
    let keys = std::fs::read_to_string(site.path("known_hosts")).unwrap();
    let renamed =
        site.lab.host_names().into_iter().zip(&aliases).fold(keys, |keys, (name, alias)| {
            keys.replace(&format!("{} ", site.address(&name)), &format!("[{alias}]:{SSH_PORT} "))
        });
    std::fs::write(site.path("known_hosts"), renamed).unwrap();

    let measure = |what: &str, work: &dyn Fn()| {
        let start = std::time::Instant::now();
        work();
        let [bytes, logins] = [&uplink.bytes, &uplink.connections].map(|it| it.swap(0, Relaxed));
        show(&format!(
            "{what}: {:.1?}, {logins} logins, {} MB sent",
            start.elapsed(),
            bytes / 1_000_000
        ));
    };
    let ctl = |line: &str| {
        drop(project.ctl(line).expect(0).never_prints("unreachable").never_prints("not checked"))
    };
    measure("ssh true", &|| {
        let ssh = |alias| {
            let mut ssh = Command::new("ssh");
            ssh.args([
                "-oUserKnownHostsFile=known_hosts",
                "-iid_ed25519",
                "-lroot",
                &format!("-p{SSH_PORT}"),
            ]);
            ssh.arg(alias).arg("true").current_dir(site.path("")).spawn().unwrap()
        };
        assert!(
            Vec::from_iter(aliases.iter().map(ssh))
                .iter_mut()
                .all(|it| it.wait().unwrap().success())
        );
    });
    measure("first up", &|| ctl("up"));
    measure("up, nothing to do", &|| ctl("up"));
    measure("status", &|| ctl("status"));
    project.offer_release("9.0.0");
    measure("upgrade of everything", &|| ctl("up --yes"));
}
