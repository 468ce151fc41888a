//! The setting that chooses the keyspace notifications.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The letters of the setting, in the order of their bits. `A` stands for the first [`ALL_CLASSES`].
const LETTERS: &str = "g$lshzxetdnKEm";
const ALL_CLASSES: usize = 10;

/// Which keyspace notifications are published, written as in Redis's `notify-keyspace-events`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyspaceEvents(u16);

/// The error for a letter that names no kind of keyspace notification.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")]
pub struct UnknownEventClass(());

impl KeyspaceEvents {
    const ALL: u16 = (1 << ALL_CLASSES) - 1;

    pub(crate) fn has(self, letter: char) -> bool {
        LETTERS.find(letter).is_some_and(|bit| self.0 & 1 << bit != 0)
    }
}

impl FromStr for KeyspaceEvents {
    type Err = UnknownEventClass;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bits = |letter| if letter == 'A' { Some(Self::ALL) } else { Some(1 << LETTERS.find(letter)?) };
        text.chars()
            .try_fold(0, |all, letter| Some(all | bits(letter)?))
            .map(Self)
            .ok_or(UnknownEventClass(()))
    }
}

impl fmt::Display for KeyspaceEvents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (all, rest) =
            if self.0 & Self::ALL == Self::ALL { ("A", &LETTERS[ALL_CLASSES..]) } else { ("", LETTERS) };
        write!(f, "{all}{}", String::from_iter(rest.chars().filter(|letter| self.has(*letter))))
    }
}
