//! The pauses between the attempts of `import` and `export`.

use std::time::Duration;

use tokio::time::Instant;

use super::output::complain;

/// How long a request is retried. By default, other nodes take over from a lost owner in half this time.
const LIMIT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct Retries {
    refused_since: Option<Instant>,
}

impl Retries {
    /// Pauses after a transient error, and returns whether to try again.
    #[expect(
        clippy::disallowed_methods,
        reason = "a command that asks has no runtime, and nothing else to do"
    )]
    pub(super) fn wait(&mut self, error: &str) -> bool {
        let since = self.refused_since.get_or_insert_with(|| {
            complain(&format!("trying again for up to {} s: {error}", LIMIT.as_secs()));
            Instant::now()
        });
        if since.elapsed() >= LIMIT {
            return false;
        }
        std::thread::sleep(PAUSE);
        true
    }
}
