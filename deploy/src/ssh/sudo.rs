//! The password for `sudo`. The user types it at most once for each command, when the first host
//! asks for it. It stays in the memory of this process.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

/// Asks the user for the password of a login. Returns `None` if it cannot ask.
pub type Prompt = fn(login: &str) -> Option<String>;

static PROMPT: OnceLock<Prompt> = OnceLock::new();
static IS_ASKED: AtomicBool = AtomicBool::new(false);
static PASSWORD: OnceLock<Option<String>> = OnceLock::new();

/// Without this call, no password is available, because this crate never asks the user.
pub fn ask_with(prompt: Prompt) {
    let _ = PROMPT.set(prompt);
}

pub(super) async fn password(login: &str) -> Option<String> {
    let (prompt, login) = (*PROMPT.get()?, login.to_owned());
    IS_ASKED.store(true, Ordering::Relaxed);
    let ask = move || PASSWORD.get_or_init(|| prompt(&login)).clone();
    tokio::task::spawn_blocking(ask).await.ok()?
}

/// Returns whether a host has asked for the password, after the user has typed it. A command with a
/// short time limit starts again then.
pub async fn was_typed() -> bool {
    IS_ASKED.load(Ordering::Relaxed) && password("").await.is_some()
}
