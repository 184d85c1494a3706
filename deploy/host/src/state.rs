//! The file `state.json`: what the host runs after a crash or a reboot. One rename replaces it.
//!
//! Only the memory of the watcher says whether a trial runs. So a failed trial needs no write, even
//! on a full disk, and a power cut ends it by itself.

use serde::{Deserialize, Serialize};

use crate::failure::{Result, fail};
use crate::files::{Dir, Readers};
use crate::layout;
use crate::protocol::{Boot, Deployment, Setup, Trial};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct State {
    /// The confirmed deployment.
    pub(crate) current: Option<Deployment>,
    /// The deployment before `current`. `None` after a rollback.
    pub(crate) previous: Option<Deployment>,
    /// The last trial that an operator has begun. Only this one can be confirmed, because the node
    /// can give orders to its watcher too.
    pub(crate) allowed_trial: Option<Trial>,
    /// True if an operator has stopped the node.
    pub(crate) is_stopped: bool,
    /// True from a request `Hold` until the next `Start` or `Select`.
    pub(crate) is_held: bool,
    pub(crate) installation: Option<Installation>,
}

/// What the last request `SetUp` has done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Installation {
    pub(crate) setup: Setup,
    pub(crate) boot: Boot,
    /// The digest of the installed `paxos-host`.
    pub(crate) program: String,
}

impl State {
    /// A missing or damaged file is an empty state, so that `up` installs the node again.
    pub(crate) fn read(deploy: &Dir) -> Result<State> {
        let text = deploy.read(layout::STATE)?.unwrap_or_default();
        Ok(serde_json::from_str(&text).unwrap_or_default())
    }

    /// Changes the file. Writes nothing if the state stays the same.
    pub(crate) fn change(deploy: &Dir, change: impl FnOnce(&mut State)) -> Result<()> {
        let before = State::read(deploy)?;
        let mut state = before.clone();
        change(&mut state);
        if state == before {
            return Ok(());
        }
        let text = serde_json::to_string_pretty(&state).expect("all keys are strings");
        deploy.write(layout::STATE, Readers::All, &(text + "\n"))
    }

    pub(crate) fn confirm(&mut self, trial: &Trial) {
        self.allowed_trial = None;
        let before = self.current.replace(trial.deployment.clone());
        if trial.is_rollback {
            self.previous = None;
        } else if before != self.current {
            self.previous = before;
        }
    }

    pub(crate) fn deployment(&self) -> Result<&Deployment> {
        match &self.current {
            Some(deployment) => Ok(deployment),
            None => fail("no node is installed on this host: run `paxosctl up`"),
        }
    }
}

/// Returns the data folder that the text of a settings file names.
pub(crate) fn data_dir_in(settings: &str) -> Option<String> {
    // `paxosctl` writes the file, and accepts only paths that TOML need not escape.
    let line = settings.lines().find_map(|line| line.strip_prefix("data_dir = "))?;
    Some(line.trim().trim_matches('"').to_owned())
}
