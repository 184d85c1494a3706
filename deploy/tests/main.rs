//! The tests of `deploy`. They are one program, because each program takes time to build.

mod backup_plan;
mod certificates;
mod formats;
mod identity;
mod installed_plan;
mod member_plan;
mod operation_table;
mod operators;
mod plan;
mod reboot_plan;
mod render;
mod restore_plan;
mod risks;
mod skip_plan;
mod store_version;
mod users;
mod world;
