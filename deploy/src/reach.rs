//! Reaches the hosts. [`ssh`] is the connection to one host, and [`fleet`] has all hosts of a
//! command. A command takes the operator [`lock`] there, and writes the [`audit`] log.

pub mod audit;
pub mod diagnosis;
pub mod fleet;
pub mod lock;
pub mod route;
pub mod ssh;
pub mod tunnel;
