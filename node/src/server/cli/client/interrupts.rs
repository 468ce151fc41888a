//! Makes Ctrl-C cancel the wait for a reply instead of terminating the process.

use std::io;
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::cli::Failure;

/// On Ctrl-C, shuts down the socket that the current command waits on.
pub(super) struct Interrupts(Arc<Mutex<Shared>>);

/// While this guard exists, Ctrl-C shuts down the socket.
pub(super) struct ArmedGuard<'a>(&'a Interrupts);

#[derive(Default)]
struct Shared {
    socket: Option<TcpStream>,
    fired: bool,
}

impl Interrupts {
    pub(super) fn install() -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        // Install the handler before the line editor runs, because the editor saves and restores the current
        // handler.
        let mut signals = {
            let _context = runtime.enter();
            #[cfg(unix)]
            let signals = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::interrupt());
            #[cfg(windows)]
            let signals = tokio::signal::windows::ctrl_c();
            signals?
        };
        let shared = Arc::new(Mutex::new(Shared::default()));
        let this = Self(Arc::clone(&shared));
        std::thread::Builder::new().name("interrupts".into()).spawn(move || {
            while runtime.block_on(signals.recv()).is_some() {
                let mut shared = shared.lock();
                shared.fired = true;
                if let Some(socket) = shared.socket.take() {
                    // Shutdown fails only if the connection is already closed.
                    let _ = socket.shutdown(Shutdown::Both);
                }
            }
        })?;
        Ok(this)
    }

    /// Forgets an earlier Ctrl-C.
    pub(super) fn clear(&self) {
        self.0.lock().fired = false;
    }

    pub(super) fn has_fired(&self) -> bool {
        self.0.lock().fired
    }

    /// Makes Ctrl-C shut down `socket`. Fails if Ctrl-C was already pressed, for example while reconnecting.
    pub(super) fn arm(&self, socket: &TcpStream) -> Result<ArmedGuard<'_>, Failure> {
        let mut shared = self.0.lock();
        if shared.fired {
            return Err(Failure::failed("interrupted; the command was not sent"));
        }
        shared.socket = Some(socket.try_clone().map_err(Failure::failed)?);
        Ok(ArmedGuard(self))
    }
}

impl Drop for ArmedGuard<'_> {
    fn drop(&mut self) {
        self.0.0.lock().socket = None;
    }
}
