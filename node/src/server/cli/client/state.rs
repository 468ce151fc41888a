//! Tracks what commands have changed about a connection, so that a new connection can be set up the same way.

use std::collections::BTreeMap;

use redis_rs::Value;

use super::words::Words;

/// A persistent property of a connection. Settings are restored in declaration order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Setting {
    User,
    Protocol,
    Database,
    Name,
    ReadConsistency,
    WriteConsistency,
    Route,
}

/// The effect of a successful command on its connection.
#[derive(Clone)]
pub(super) enum Effect {
    None,
    /// Each setting comes with a command that restores it.
    Set(Vec<(Setting, Words)>),
    Reset,
    Multi,
    Exec,
    Discard,
    Watch,
    Unwatch,
    /// The server sends messages from now on.
    Stream,
    /// The server replies once for each channel, with push messages in RESP3.
    Unsubscribe,
    /// The server closes the connection without a reply.
    Shutdown,
}

#[derive(Clone, Default)]
pub(super) struct State {
    settings: BTreeMap<Setting, Words>,
    /// The effects of the commands since `MULTI`.
    queued: Option<Vec<Effect>>,
    watching: bool,
    streaming: bool,
    /// The connection was lost after `MULTI` or `WATCH`, and the user has not ended that transaction yet.
    aborted: bool,
}

impl Effect {
    pub(super) fn of(words: &[Vec<u8>]) -> Self {
        let Some((name, args)) = words.split_first() else { return Self::None };
        let set = |setting| Self::Set(vec![(setting, words.to_vec())]);
        match (&name.to_ascii_lowercase()[..], args) {
            (b"auth", _) => set(Setting::User),
            (b"select", _) => set(Setting::Database),
            (b"client", [what, _]) if what.eq_ignore_ascii_case(b"setname") => set(Setting::Name),
            (b"hello", [version, options @ ..]) => Self::Set(hello(version, options)),
            (b"rumour.consistency", [_, ..]) => Self::Set(args.chunks(2).map(consistency).collect()),
            (b"rumour.route", [_]) => set(Setting::Route),
            (b"reset", _) => Self::Reset,
            (b"multi", _) => Self::Multi,
            (b"exec", _) => Self::Exec,
            (b"discard", _) => Self::Discard,
            (b"watch", _) => Self::Watch,
            (b"unwatch", _) => Self::Unwatch,
            (b"monitor" | b"subscribe" | b"psubscribe" | b"ssubscribe", _) => Self::Stream,
            (b"unsubscribe" | b"punsubscribe" | b"sunsubscribe", _) => Self::Unsubscribe,
            (b"shutdown", _) => Self::Shutdown,
            _ => Self::None,
        }
    }
}

fn hello(version: &[u8], mut options: &[Vec<u8>]) -> Vec<(Setting, Words)> {
    let mut settings = vec![(Setting::Protocol, vec![b"HELLO".to_vec(), version.to_vec()])];
    loop {
        options = match options {
            [option, _, _, rest @ ..] if option.eq_ignore_ascii_case(b"auth") => {
                settings.push((Setting::User, options[..3].to_vec()));
                rest
            }
            [option, _, rest @ ..] if option.eq_ignore_ascii_case(b"setname") => {
                settings.push((Setting::Name, [&[b"CLIENT".to_vec()], &options[..2]].concat()));
                rest
            }
            _ => return settings,
        };
    }
}

fn consistency(pair: &[Vec<u8>]) -> (Setting, Words) {
    let setting = if pair[0].eq_ignore_ascii_case(b"read") {
        Setting::ReadConsistency
    } else {
        Setting::WriteConsistency
    };
    (setting, [&[b"RUMOUR.CONSISTENCY".to_vec()], pair].concat())
}

impl State {
    /// Records the reply to a command that has this effect.
    pub(super) fn apply(&mut self, effect: Effect, reply: &Value) {
        if let Some(queued) = &mut self.queued
            && matches!(reply, Value::SimpleString(status) if status == "QUEUED")
        {
            return queued.push(effect);
        }
        match effect {
            // Even a failed `EXEC` ends the transaction.
            Effect::Exec => {
                let Some(queued) = self.queued.take() else { return };
                self.watching = false;
                for (effect, reply) in queued.into_iter().zip(reply.as_sequence().unwrap_or_default()) {
                    self.apply(effect, reply);
                }
            }
            _ if matches!(reply, Value::ServerError(_)) => {}
            Effect::Set(settings) => self.settings.extend(settings),
            Effect::Reset => *self = Self::default(),
            Effect::Multi => self.queued = Some(Vec::new()),
            Effect::Discard => {
                self.queued = None;
                self.watching = false;
            }
            Effect::Watch => self.watching = true,
            Effect::Unwatch => self.watching = false,
            Effect::Stream => self.streaming = true,
            Effect::None | Effect::Unsubscribe | Effect::Shutdown => {}
        }
    }

    /// Records that the connection is gone.
    pub(super) fn disconnect(&mut self) {
        let aborted = self.aborted || self.in_transaction() || self.watching;
        *self = Self { settings: std::mem::take(&mut self.settings), aborted, ..Self::default() };
    }

    /// Records that the user has ended the transaction, regardless of its outcome on the server.
    pub(super) fn end_transaction(&mut self) {
        self.queued = None;
        self.watching = false;
        self.aborted = false;
    }

    /// The commands that set up a new connection.
    pub(super) fn setup(&self) -> impl Iterator<Item = &Words> {
        self.settings.values()
    }

    /// The name of the user, if one was given.
    pub(super) fn user(&self) -> Option<&[u8]> {
        self.settings.get(&Setting::User).filter(|words| words.len() == 3).map(|words| &words[1][..])
    }

    /// The selected database, unless it is 0.
    pub(super) fn database(&self) -> Option<&[u8]> {
        Some(&self.settings.get(&Setting::Database)?.get(1)?[..]).filter(|number| *number != b"0")
    }

    pub(super) fn in_transaction(&self) -> bool {
        self.queued.is_some()
    }

    pub(super) fn is_streaming(&self) -> bool {
        self.streaming
    }

    pub(super) fn is_aborted(&self) -> bool {
        self.aborted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::client::words::split;

    fn after(exchanges: &[(&str, &str)]) -> State {
        let mut state = State::default();
        for (line, reply) in exchanges {
            let reply = redis_rs::parse_redis_value(format!("{reply}\r\n").as_bytes()).unwrap();
            state.apply(Effect::of(&split(line.as_bytes()).unwrap()), &reply);
        }
        state
    }

    fn setup(state: &State) -> Vec<String> {
        state.setup().map(|words| String::from_utf8(words.join(&b' ')).unwrap()).collect()
    }

    #[test]
    fn only_settings_that_took_effect_are_restored() {
        let state = after(&[
            ("RUMOUR.CONSISTENCY READ ALL WRITE QUORUM", "+OK"),
            ("RUMOUR.CONSISTENCY read one", "+OK"),
            ("HELLO 3 SETNAME n AUTH app pw", "%0"),
            ("AUTH app wrong", "-WRONGPASS"),
            ("MULTI", "+OK"),
            ("SELECT 2", "+QUEUED"),
            ("SELECT 99", "+QUEUED"),
            ("EXEC", "*2\r\n+OK\r\n-ERR"),
            ("MULTI", "+OK"),
            ("SELECT 4", "+QUEUED"),
            ("DISCARD", "+OK"),
        ]);
        let levels = ["RUMOUR.CONSISTENCY read one", "RUMOUR.CONSISTENCY WRITE QUORUM"];
        assert_eq!(
            setup(&state),
            [&["AUTH app pw", "HELLO 3", "SELECT 2", "CLIENT SETNAME n"][..], &levels].concat()
        );
        assert!(setup(&after(&[("SELECT 1", "+OK"), ("RESET", "+RESET")])).is_empty());
    }

    #[test]
    fn latest_chosen_route_is_restored() {
        let state = after(&[
            ("RUMOUR.ROUTE LOCAL", "+OK"),
            ("rumour.route all", "+OK"),
            ("RUMOUR.ROUTE some", "-ERR"),
            ("RUMOUR.ROUTE", "+all"),
        ]);
        assert_eq!(setup(&state), ["rumour.route all"]);
    }

    #[test]
    fn losing_watched_keys_aborts_the_transaction() {
        let mut state = after(&[("WATCH k", "+OK")]);
        state.disconnect();
        assert!(state.is_aborted());
        let mut state = after(&[("WATCH k", "+OK"), ("MULTI", "+OK"), ("EXEC", "*-1")]);
        state.disconnect();
        assert!(!state.is_aborted());
    }
}
