use std::path::PathBuf;

use ::lab::{Lab, LabError, LabSettings, Removed, Summary};
use clap::Subcommand;
use serde_json::json;

use ctl::error::internal;
use ctl::error::{Error, Kind, Result};
use ctl::files::create_writable_dir;
use ctl::job::Context;
use ctl::ui::{Cell, Style};

/// Create, list and remove temporary test hosts on this machine (needs root).
#[derive(Debug, Subcommand)]
pub enum Action {
    /// Create test hosts, each with its own address and ssh server, and an inventory for them.
    ///
    /// If the lab already exists, missing hosts are added and powered-off hosts are started.
    Up {
        /// Number of hosts.
        #[arg(long, value_name = "N", default_value_t = 3)]
        hosts: usize,
        /// Run systemd as PID 1 on each host, as most servers do.
        #[arg(long)]
        systemd: bool,
        #[command(flatten)]
        location: Location,
    },
    /// Remove a lab with all its processes and files.
    Down {
        #[command(flatten)]
        location: Location,
    },
    /// List all labs on this machine.
    List,
}

#[derive(Debug, clap::Args)]
pub struct Location {
    /// Name of the lab. The cluster in its inventory has the same name.
    #[arg(long, value_name = "NAME", default_value = "lab")]
    name: String,
    /// Parent directory for labs. Each lab gets its own subdirectory.
    #[arg(long, value_name = "DIR", default_value = ".lab")]
    dir: PathBuf,
}

pub async fn run(action: Action, context: &Context) -> Result<()> {
    match action {
        Action::Up { hosts, systemd, location } => {
            ::lab::requirements().map_err(from_lab_error)?;
            create_writable_dir(&location.dir)?;
            let settings = LabSettings { name: location.name, dir: location.dir, hosts, systemd };
            let lab = run_blocking(move || Lab::up(&settings)).await?;
            print_lab(&lab, context)?;
        }
        Action::Down { location } => {
            let name = location.name.clone();
            let removed = run_blocking(move || Lab::down(&location.dir, &location.name)).await?;
            if context.print_json(json!({ "removed": removed })) {
                return Ok(());
            }
            if removed == Removed::default() {
                context.ui.say(format!("there is no lab {name}"));
            } else {
                context.ui.say(format!(
                    "removed lab {name}: {} hosts, {} processes ({:.1} s)",
                    removed.hosts,
                    removed.processes,
                    context.started_at.elapsed().as_secs_f64()
                ));
            }
        }
        Action::List => list(&run_blocking(Lab::list).await?, context),
    }
    Ok(())
}

fn print_lab(lab: &Lab, context: &Context) -> Result<()> {
    let (name, inventory, ssh_config) =
        (lab.name(), display_path(lab.inventory()), display_path(lab.ssh_config()));
    let (mut hosts, mut rows) = (Vec::new(), Vec::new());
    for host in lab.host_names() {
        let address = lab.address_of(&host).map_err(from_lab_error)?.to_string();
        hosts.push(json!({ "name": host, "address": address }));
        rows.push(vec![host.into(), address.into()]);
    }
    if context.print_json(json!({
        "name": name, "inventory": inventory, "ssh_config": ssh_config, "hosts": hosts,
    })) {
        return Ok(());
    }
    context.ui.data(context.ui.table(&["HOST", "ADDRESS"], rows));
    let seconds = context.started_at.elapsed().as_secs_f64();
    context
        .ui
        .say(format!("created lab {name} in {seconds:.1} s. Log in with `ssh -F {ssh_config} n1`"));
    context.ui.hint(format!(
        "`paxosctl -i {inventory} up` or `make ssh_up HOSTS={inventory}` starts a cluster"
    ));
    Ok(())
}

fn list(labs: &[Summary], context: &Context) {
    if labs.is_empty() && !context.is_json() {
        context.ui.say("there is no lab on this machine");
        return;
    }
    let items = labs.iter().map(|lab| {
        let style = if lab.running == lab.hosts { Style::Good } else { Style::Warn };
        let up = Cell::new(format!("{}/{}", lab.running, lab.hosts), style);
        let inventory = display_path(lab.dir.join("inventory.toml"));
        (json!(lab), vec![(&lab.name).into(), up, (&lab.network).into(), inventory.into()])
    });
    context.print_list("labs", &["LAB", "UP", "NETWORK", "INVENTORY"], items);
}

/// Runs `work` on a separate thread, because it would block the async runtime.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, LabError> + Send + 'static,
) -> Result<T> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(internal("run a lab operation"))?
        .map_err(from_lab_error)
}

fn from_lab_error(error: LabError) -> Error {
    let hints = Vec::from_iter(error.hint.map(Into::into));
    Error { hints, ..Error::new(Kind::Remote, error.doing) }
        .because(error.cause.unwrap_or_default())
}

/// Returns the path relative to the current directory, if possible.
fn display_path(path: PathBuf) -> String {
    let here = std::env::current_dir().ok();
    let relative = here.and_then(|here| path.strip_prefix(here).ok().map(PathBuf::from));
    relative.unwrap_or(path).display().to_string()
}
