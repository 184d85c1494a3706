//! Remote access to the hosts. [`ssh`] manages the connection to one host, and [`fleet`] groups all
//! hosts that a command works on. A command uses these connections to take the operator [`lock`]
//! and to write the [`audit`] log.

pub mod audit;
pub mod diagnosis;
pub mod fleet;
pub mod lock;
pub mod route;
pub mod simulated;
pub mod ssh;
pub mod tunnel;
