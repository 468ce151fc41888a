//! Keeps the view on a terminal: refreshes, keys, signals and terminal modes.

use std::io::{IsTerminal, Read, Write, stdin, stdout};
use std::pin::pin;
use std::thread;
use std::time::Duration;

use rumour::admin::Overview;
use rustix::process::{Signal, getpid, kill_process};
use rustix::termios::{self, LocalModes, OptionalActions, SpecialCodeIndex, Termios};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::{Sender, channel};

use super::screen::render;
use crate::cli::Failure;
use crate::cli::admin_client::AdminClient;
use crate::cli::advice::AdminFlags;

const REFRESH: Duration = Duration::from_secs(2);
/// Switches to the alternate screen, hides the cursor and disables line wrapping.
const ENTER: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
const LEAVE: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";
/// Moves the cursor to the top left and clears the screen.
const CLEAR: &str = "\x1b[H\x1b[J";

enum Input {
    Answer(Result<Box<Overview>, Failure>),
    Quit,
}

pub(super) fn is_available() -> bool {
    stdout().is_terminal() && std::env::var_os("TERM").is_none_or(|name| name != "dumb")
}

/// Shows the cluster until the user quits.
pub(super) async fn watch(
    client: AdminClient,
    flags: &AdminFlags,
    mut overview: Overview,
) -> Result<(), Failure> {
    // The handlers come first, so that these signals cannot end the process with a changed terminal.
    let listen = |number| signal(SignalKind::from_raw(number)).map_err(Failure::failed);
    let mut shutdown = pin!(rumour::shutdown_signal().map_err(Failure::failed)?);
    let mut hangups = listen(libc::SIGHUP)?;
    let mut quits = listen(libc::SIGQUIT)?;
    let mut suspensions = listen(libc::SIGTSTP)?;
    let mut resizes = listen(libc::SIGWINCH)?;
    let terminal = Terminal { original: termios::tcgetattr(stdout()).map_err(Failure::failed)? };
    terminal.enter()?;

    // Requests have their own thread, so that a silent node delays no key.
    let (answers, mut inputs) = channel(1);
    let keys = answers.clone();
    thread::Builder::new().spawn(move || poll_node(&client, &answers)).map_err(Failure::failed)?;
    thread::Builder::new().spawn(move || read_keys(&keys)).map_err(Failure::failed)?;

    let mut failure: Option<String> = None;
    loop {
        draw(&overview, failure.as_deref())?;
        tokio::select! {
            input = inputs.recv() => match input {
                Some(Input::Answer(Ok(latest))) => {
                    overview = *latest;
                    flags.add_to_overview(&mut overview);
                    failure = None;
                }
                Some(Input::Answer(Err(why))) => failure = Some(why.into_text()),
                Some(Input::Quit) | None => return Ok(()),
            },
            _ = resizes.recv() => {}
            _ = suspensions.recv() => {
                terminal.leave();
                kill_process(getpid(), Signal::STOP).map_err(Failure::failed)?;
                terminal.enter()?;
            }
            () = &mut shutdown => return Ok(()),
            _ = hangups.recv() => return Ok(()),
            _ = quits.recv() => return Ok(()),
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "this thread has nothing else to do")]
fn poll_node(client: &AdminClient, inputs: &Sender<Input>) {
    while !inputs.is_closed() {
        thread::sleep(REFRESH);
        let _ = inputs.blocking_send(Input::Answer(client.get("overview")));
    }
}

fn read_keys(inputs: &Sender<Input>) {
    let mut keys = stdin().lock().bytes().map_while(Result::ok);
    if stdin().is_terminal() && keys.any(|key| key == b'q') {
        let _ = inputs.blocking_send(Input::Quit);
    }
}

fn draw(overview: &Overview, failure: Option<&str>) -> Result<(), Failure> {
    // Serial lines and new pseudo-terminals report a size of zero.
    let size = termios::tcgetwinsize(stdout()).ok().filter(|size| size.ws_col > 0 && size.ws_row > 0);
    let width = size.map_or(80, |size| usize::from(size.ws_col));
    let height = size.map_or(24, |size| usize::from(size.ws_row));
    print(&format!("{CLEAR}{}", render(overview, failure, width, height).join("\n")))
}

fn print(text: &str) -> Result<(), Failure> {
    stdout().write_all(text.as_bytes()).and_then(|()| stdout().flush()).map_err(Failure::failed)
}

/// Restores the terminal when it is dropped, also after an error or a panic.
struct Terminal {
    original: Termios,
}

impl Terminal {
    fn enter(&self) -> Result<(), Failure> {
        let mut modes = self.original.clone();
        modes.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
        modes.special_codes[SpecialCodeIndex::VMIN] = 1;
        termios::tcsetattr(stdout(), OptionalActions::Now, &modes).map_err(Failure::failed)?;
        print(ENTER)
    }

    fn leave(&self) {
        // These fail only if the terminal is gone.
        let _ = termios::tcsetattr(stdout(), OptionalActions::Now, &self.original);
        let _ = print(LEAVE);
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        self.leave();
    }
}
