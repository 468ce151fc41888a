//! Executes commands and prints their replies, over a connection that the prompt replaces when it is lost.

use std::io::ErrorKind;
use std::time::Duration;

use redis_rs::Value;

use super::format::{self, Format};
use super::interrupts::Interrupts;
use super::state::{Effect, State};
use super::words::starts_with;
use super::{ClientArgs, warn};
use crate::cli::Failure;
use crate::cli::output::print_bytes;
use crate::cli::redis_client::{Connection, HANDSHAKE_TIMEOUT, Login, code, first_error};

pub(super) struct Session {
    addr: String,
    login: Login,
    timeout: Option<Duration>,
    format: Format,
    connection: Option<Connection>,
    state: State,
}

impl Session {
    pub(super) fn open(args: &ClientArgs) -> Result<Self, Failure> {
        let addr = args.addr();
        let login = args.node.access.login(&addr)?;
        let mut connection = Connection::open(&addr, &login)?;
        let mut state = State::default();
        state.apply(Effect::of(login.auth()), &Value::Okay);
        if args.database != 0 {
            let select = [b"SELECT".to_vec(), args.database.to_string().into_bytes()];
            state.apply(Effect::of(&select), &connection.require(&select)?);
        }
        let timeout = args.timeout;
        let format = args.format();
        connection.set_timeout(timeout)?;
        Ok(Self { addr, login, timeout, format, connection: Some(connection), state })
    }

    pub(super) fn addr(&self) -> &str {
        &self.addr
    }

    pub(super) fn state(&self) -> &State {
        &self.state
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    /// Sends a command and prints its replies. Returns the first error in them.
    pub(super) fn execute(&mut self, words: &[Vec<u8>]) -> Result<Option<String>, Failure> {
        self.execute_with(words, None)
    }

    /// Executes a command for the prompt: reconnects first if necessary, and lets Ctrl-C cancel the wait.
    pub(super) fn execute_interactively(
        &mut self,
        words: &[Vec<u8>],
        interrupts: &Interrupts,
    ) -> Result<Option<String>, Failure> {
        // Detect a closed connection before sending. Afterwards it would be unclear whether the command was
        // executed.
        if self.connection.take_if(Connection::is_closed).is_some() {
            self.state.disconnect();
        }
        if self.state.is_aborted() {
            const LOST: &str = "the transaction and its watched keys were lost with the connection";
            match Effect::of(words) {
                Effect::Reset => {}
                Effect::Discard | Effect::Unwatch => {
                    self.state.end_transaction();
                    return self.print(&Value::Okay).map(|()| None);
                }
                Effect::Exec => {
                    self.state.end_transaction();
                    return Err(Failure::failed(format!("{LOST}; nothing was executed")));
                }
                _ => return Err(Failure::failed(format!("{LOST}; enter DISCARD to continue"))),
            }
        }
        self.execute_with(words, Some(interrupts))
    }

    /// Explains an error reply on standard error if the normal output does not.
    pub(super) fn report(&self, place: &str, error: &str) {
        if code(error) == "NOAUTH" {
            warn(&format!("{place}{error} Give a password with --redis-password-file or AUTH."));
        } else if self.format == Format::Raw {
            warn(&format!("{place}{error}"));
        }
    }

    /// Sends an internal command and returns its reply without printing it. Returns `None` if the connection
    /// is not idle or fails.
    pub(super) fn query(&mut self, words: &[&str]) -> Option<Value> {
        let connection = self.connection.as_mut().filter(|_| !self.state.in_transaction())?;
        let reply = connection.set_timeout(Some(HANDSHAKE_TIMEOUT)).and_then(|()| connection.call(words));
        if reply.is_err() || connection.set_timeout(self.timeout).is_err() {
            self.connection = None;
            self.state.disconnect();
        }
        reply.ok()
    }

    fn execute_with(
        &mut self,
        words: &[Vec<u8>],
        interrupts: Option<&Interrupts>,
    ) -> Result<Option<String>, Failure> {
        let effect = Effect::of(words);
        let mut connection = self.connection.take().map_or_else(|| self.reconnect(&effect), Ok)?;
        let armed = interrupts.map(|interrupts| interrupts.arm(connection.socket())).transpose();
        let armed = armed.inspect_err(|_| self.state.disconnect())?;
        let mut outcome = self.exchange(&mut connection, words, &effect);
        let streaming = self.state.is_streaming();
        if outcome.is_ok() && streaming {
            if armed.is_some() {
                warn("waiting for messages; Ctrl-C returns to the prompt");
            }
            outcome = self.follow(&mut connection);
        }
        drop(armed);
        let interrupted = interrupts.is_some_and(Interrupts::has_fired);
        if outcome.is_ok() && !interrupted {
            self.connection = Some(connection);
            return outcome;
        }
        if matches!(effect, Effect::Exec | Effect::Discard) {
            self.state.end_transaction();
        }
        self.state.disconnect();
        match outcome {
            Err(Failure::Failed(_)) if interrupted && streaming => Ok(None),
            Err(Failure::Failed(_)) if interrupted => {
                Err(Failure::failed("stopped waiting; the node may still execute the command"))
            }
            outcome => outcome,
        }
    }

    /// Opens a new connection with the settings of the lost one. Fails if any setting cannot be restored.
    fn reconnect(&self, next: &Effect) -> Result<Connection, Failure> {
        // Apply the next command first, because it may replace a setting that can no longer be restored, such
        // as an old password.
        let mut wanted = self.state.clone();
        wanted.apply(next.clone(), &Value::Okay);
        let mut connection = Connection::without_auth(&self.addr, &self.login)?;
        for words in wanted.setup() {
            if let Some(error) = first_error(&connection.call(words)?) {
                let name = words[0].to_ascii_uppercase();
                return Err(Failure::failed(format!(
                    "cannot reconnect, because {} fails ({error}); enter it with other arguments, or enter RESET",
                    name.escape_ascii()
                )));
            }
        }
        connection.set_timeout(self.timeout)?;
        Ok(connection)
    }

    fn exchange(
        &mut self,
        connection: &mut Connection,
        words: &[Vec<u8>],
        effect: &Effect,
    ) -> Result<Option<String>, Failure> {
        let unsubscribes = matches!(effect, Effect::Unsubscribe) && !self.state.in_transaction();
        let mut replies_left = if unsubscribes { (words.len() - 1).max(1) } else { 1 };
        connection.send(words)?;
        loop {
            let reply = match connection.receive() {
                Ok(reply) => reply,
                Err(error) => {
                    let closed =
                        matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset);
                    let has_stopped = closed && matches!(effect, Effect::Shutdown);
                    return if has_stopped { Ok(None) } else { Err(connection.lost(&error)) };
                }
            };
            let error = first_error(&reply);
            let printed = match as_text(words, &reply).filter(|_| self.format == Format::Readable) {
                Some(text) => print_bytes(format::multiline(text).as_bytes()),
                None => self.print(&reply),
            };
            match printed {
                // The exit code must reflect an error reply even if standard output is closed.
                Err(Failure::Unread) if error.is_some() => return Err(Failure::Reported),
                printed => printed?,
            }
            if let Value::Push { kind, .. } = &reply
                && !kind.to_string().ends_with("subscribe")
            {
                continue;
            }
            replies_left -= 1;
            if replies_left == 0 || error.is_some() {
                self.state.apply(effect.clone(), &reply);
                return Ok(error);
            }
        }
    }

    /// Prints messages until the connection or the output fails.
    fn follow<T>(&self, connection: &mut Connection) -> Result<T, Failure> {
        connection.set_timeout(None)?;
        loop {
            self.print(&connection.receive().map_err(|error| connection.lost(&error))?)?;
        }
    }

    fn print(&self, reply: &Value) -> Result<(), Failure> {
        print_bytes(&self.format.render(reply))
    }
}

/// Returns the text of a reply that consists of human-readable lines. RESP2 does not mark such replies.
fn as_text<'a>(words: &[Vec<u8>], reply: &'a Value) -> Option<&'a [u8]> {
    const COMMANDS: [&[&str]; 5] =
        [&["info"], &["client", "info"], &["client", "list"], &["cluster", "info"], &["cluster", "nodes"]];
    match reply {
        Value::BulkString(text) if COMMANDS.iter().any(|command| starts_with(words, command)) => Some(text),
        _ => None,
    }
}
