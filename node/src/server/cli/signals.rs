//! Signal handling, and notifications to the service manager.

#[cfg(unix)]
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::Failure;

/// Waits for Ctrl-C or SIGTERM.
pub(super) async fn shutdown_signal() -> Result<(), Failure> {
    rumour::shutdown_signal().map_err(Failure::failed)?.await;
    Ok(())
}

/// A stream of `SIGHUP` signals. Once it is created, `SIGHUP` no longer terminates the process.
pub(super) struct Hangups(#[cfg(unix)] Signal);

impl Hangups {
    pub(super) fn new() -> Result<Self, Failure> {
        Ok(Self(
            #[cfg(unix)]
            signal(SignalKind::hangup()).map_err(Failure::failed)?,
        ))
    }

    pub(super) async fn next(&mut self) {
        #[cfg(unix)]
        if self.0.recv().await.is_some() {
            return;
        }
        std::future::pending::<()>().await;
    }
}

/// Notifies systemd that the ports are listening, if systemd started the node.
pub(super) fn notify_ready() {
    #[cfg(unix)]
    if let Err(error) = sd_notify::notify(&[sd_notify::NotifyState::Ready]) {
        tracing::warn!(%error, "cannot notify the service manager that the node has started");
    }
}

/// Disables core dumps, which would contain every key, password and value. `prlimit --core` enables them
/// again.
pub(super) fn forbid_core_dumps() {
    #[cfg(unix)]
    if let Ok((_, hard)) = rlimit::Resource::CORE.get() {
        // Lowering a limit cannot fail.
        let _ = rlimit::Resource::CORE.set(0, hard);
    }
}
