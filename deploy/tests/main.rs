//! The integration tests of `deploy`. They share one binary to save build time.

mod automatic_ca;
mod backup_plan;
mod certificates;
mod departed;
mod formats;
mod identity;
mod installed_plan;
mod lost_host;
mod member_plan;
mod operation_table;
mod operators;
mod plan;
mod reboot_plan;
mod render;
mod restore_plan;
mod risks;
mod simulator;
mod skip_plan;
mod store_version;
mod users;
mod world;
