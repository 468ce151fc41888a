//! What the system and a service manager tell a node, and what it tells them.

#[cfg(unix)]
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::Failure;

/// Waits for Ctrl-C or SIGTERM.
pub(super) async fn told_to_stop() -> Result<(), Failure> {
    #[cfg(unix)]
    {
        let mut terminate = signal(SignalKind::terminate()).map_err(Failure::failed)?;
        tokio::select! {
            interrupted = tokio::signal::ctrl_c() => interrupted.map_err(Failure::failed),
            _ = terminate.recv() => Ok(()),
        }
    }
    #[cfg(not(unix))]
    tokio::signal::ctrl_c().await.map_err(Failure::failed)
}

/// `SIGHUP`, which ends the process no more once this is made.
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

/// Tells systemd that the doors listen, if that has started the node.
pub(super) fn tell_started() {
    #[cfg(unix)]
    if let Err(error) = sd_notify::notify(&[sd_notify::NotifyState::Ready]) {
        tracing::warn!(%error, "the service manager was not told that the node has started");
    }
}

/// A core dump would have every key, password and value. `prlimit --core` allows one again.
pub(super) fn forbid_core_dumps() {
    #[cfg(unix)]
    if let Ok((_, hard)) = rlimit::Resource::CORE.get() {
        // To lower a limit cannot fail.
        let _ = rlimit::Resource::CORE.set(0, hard);
    }
}
