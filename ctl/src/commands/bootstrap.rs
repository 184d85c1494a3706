use std::path::{Path, PathBuf};

use deploy::protocol::Bootstrap;
use deploy::reach::fleet::Member;
use deploy::reach::ssh::{Destination, Rights};
use hosts::Host;

use crate::cluster;
use crate::error::file_error;
use crate::error::{Error, Result};
use crate::job::Context;

/// Prepare the hosts for a login without root rights.
///
/// You need this only if the login of the inventory is not root, and may not use sudo. The command logs
/// in once as an administrator. It creates the account `ssh.user`, gives it the two folders, and lets
/// it start the node at boot. The node then runs under this account.
///
/// Example: paxosctl bootstrap --as root --key ~/.ssh/id_ed25519.pub
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The login of the administrator: root, or an account that may use sudo.
    #[arg(long = "as", value_name = "LOGIN", default_value = "root")]
    administrator: String,
    /// Public ssh key that may log in to the account of the node. Can be repeated.
    #[arg(long, value_name = "FILE")]
    key: Vec<PathBuf>,
}

/// Logs in to each selected host as the administrator, and prepares the account of the node.
pub async fn run(args: Args, context: &Context) -> Result<()> {
    let inventory = cluster::load_inventory(context)?;
    let hosts = cluster::select_all(context, &inventory)?;
    let keys = args.key.iter().map(|path| read_key(path)).collect::<Result<Vec<_>>>()?;
    for host in &hosts {
        let (account, deploy, data) =
            (account(host)?, host.deploy_dir.display(), host.data_dir.display());
        context
            .ui
            .data(format!("+ {}  give {deploy} and {data} to the account {account}", host.name));
    }
    if context.global.dry_run {
        context.ui.say("dry run: nothing was changed");
        return Ok(());
    }
    let as_administrator = |host: &Host| {
        let mut as_administrator =
            Destination { rights: Rights::Login, ..Destination::of(&inventory, host) };
        as_administrator.ssh.user = Some(args.administrator.clone());
        as_administrator.ssh.sudo = Some(true);
        as_administrator
    };
    let fleet = deploy::reach::fleet::connect(
        &hosts,
        cluster::parallel(context, &inventory),
        as_administrator,
    )
    .await;
    let prepare = async |member: Member| {
        let account = account(&member.host)?.to_owned();
        member.ask("prepare the host", Bootstrap { account, keys: keys.clone() }).await
    };
    let (prepared, errors) = fleet.gather(prepare).await;
    for (member, ()) in prepared {
        context.ui.step(&member.host.name, "ready");
    }
    Error::merge([fleet.unasked, errors].concat())
}

fn account(host: &Host) -> Result<&str> {
    host.ssh.user.as_deref().filter(|user| *user != "root").ok_or_else(|| {
        Error::usage("the inventory names no account for the node").on(&*host.name).hint(
            "write the account as `ssh.user`. A login as root needs no `bootstrap`, because `paxosctl up` \
             prepares the host",
        )
    })
}

/// Reads a file with one public ssh key. Refuses a private key, because the text goes to the hosts.
fn read_key(path: &Path) -> Result<String> {
    let doing = "read the public key";
    let text = std::fs::read_to_string(path).map_err(file_error(doing, path))?;
    let line = text.trim();
    if line.contains("PRIVATE KEY") || line.contains('\n') || !line.contains(' ') {
        let error = file_error(doing, path)("the file must contain one line with a public key");
        return Err(error.hint(format!("the public key may be in {}.pub", path.display())));
    }
    Ok(text)
}
