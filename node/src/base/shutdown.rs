//! The signals that ask a process to stop.

use std::io;

/// Returns a future that completes on Ctrl-C or on `SIGTERM`, which Kubernetes and systemd send to stop a service.
/// From this call on, neither signal ends the process. Call [`leave`](crate::Node::leave) or
/// [`stop`](crate::Node::stop) when the future completes, or the other nodes see a crash.
///
/// ```no_run
/// # async fn example(node: rumour::Node) -> Result<(), Box<dyn std::error::Error>> {
/// rumour::shutdown_signal()?.await;
/// node.leave().await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// Fails if the signal handlers cannot be installed.
///
/// # Panics
/// Panics outside a `tokio` runtime.
pub fn shutdown_signal() -> io::Result<impl Future<Output = ()> + Send> {
    #[cfg(unix)]
    {
        use tokio::signal::unix::{SignalKind, signal};

        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        Ok(async move {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
        })
    }
    #[cfg(windows)]
    {
        let mut interrupt = tokio::signal::windows::ctrl_c()?;
        Ok(async move { _ = interrupt.recv().await })
    }
}
