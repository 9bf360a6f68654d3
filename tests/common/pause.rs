//! The pause between two looks at a condition. Without it, a waiting test takes a processor from what it waits for.

use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(1);

/// Pauses the thread.
#[allow(clippy::disallowed_methods)]
pub fn block() {
    std::thread::sleep(PAUSE);
}

/// Pauses the task.
pub async fn wait() {
    tokio::time::sleep(PAUSE).await;
}
