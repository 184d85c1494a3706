//! The file that `up --dry-run --out` writes and `up --plan` reads.

use std::collections::BTreeMap;
use std::path::Path;

use deploy::driver::{Applied, ServicePins};
use serde::Deserialize;
use serde_json::json;

use crate::error::Result;
use crate::error::file_error;
use crate::files;

/// The parts of a saved plan that `up` reads. `pins` holds digests of the plan's inputs: the
/// inventory, the binaries and the hosts. If any of them has changed, `up` rejects the plan.
#[derive(Debug, Deserialize)]
pub struct SavedPlan {
    pub cluster_uuid: String,
    pub pins: BTreeMap<String, String>,
    #[serde(default)]
    pub service_pins: ServicePins,
}

pub fn write(applied: &Applied<'_>, path: &Path) -> Result<()> {
    let Applied { plan, stage_plans, service_plans, service_pins, .. } = applied;
    let plans = stage_plans.iter().chain([plan]).chain(service_plans.values());
    let saved = json!({
        "schema_version": 1,
        "cluster_uuid": plan.cluster_uuid,
        "pins": plan.input_digests,
        "service_pins": service_pins,
        "lines": Vec::from_iter(plans.flat_map(|plan| plan.lines())),
    });
    files::write_atomically(path, format!("{saved:#}\n"))
}

pub fn read(path: &Path) -> Result<SavedPlan> {
    let action = "read the saved plan";
    let text = config::text::read(path).map_err(file_error(action, path))?;
    let saved = serde_json::from_str(&text).map_err(file_error(action, path));
    saved.map_err(|error| error.hint("`paxosctl up --dry-run --out FILE` saves a plan"))
}
