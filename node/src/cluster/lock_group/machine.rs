//! The state machine of one generation. It imports its first state from the log, and then applies commands.

use std::io;

use bytes::Bytes;

use super::Image;
use super::command::{Applied, Command};
use super::state::State;
use crate::cluster::placement::Origin;

#[derive(Debug, Clone, Default)]
pub(crate) struct Machine {
    state: Option<State>,
    /// The parts of the first state that have been imported so far.
    parts: Vec<Bytes>,
}

impl Machine {
    /// Returns the state, once it has been imported.
    pub(crate) fn state(&self) -> Option<&State> {
        self.state.as_ref()
    }

    pub(crate) fn state_mut(&mut self) -> Option<&mut State> {
        self.state.as_mut()
    }

    pub(crate) fn imported_parts(&self) -> usize {
        self.parts.len()
    }

    /// Applies a log entry. `now_ms` is the steady time, from which new leases are timed.
    pub(crate) fn apply(&mut self, command: &Command, now_ms: u64) -> io::Result<Applied> {
        match (&mut self.state, command) {
            (Some(state), _) => Ok(state.apply(command, now_ms)),
            // All first voters have the same parts, so a new leader continues its predecessor's import.
            (None, Command::Import { origin, index, count, part }) if *index == self.parts.len() => {
                self.parts.push(part.clone());
                if self.parts.len() >= *count {
                    self.begin(*origin, now_ms)?;
                }
                Ok(Applied::Done)
            }
            (None, _) => Ok(Applied::Ignored),
        }
    }

    fn begin(&mut self, origin: Origin, now_ms: u64) -> io::Result<()> {
        let image = Image { parts: std::mem::take(&mut self.parts), is_partial: false };
        let mut state = State::from_image(&image, now_ms)?;
        state.begin(origin);
        self.state = Some(state);
        Ok(())
    }

    pub(crate) fn image(&self, now_ms: u64) -> io::Result<Image> {
        match &self.state {
            Some(state) => state.image(now_ms),
            None => Ok(Image { parts: self.parts.clone(), is_partial: true }),
        }
    }

    pub(crate) fn from_image(image: Image, now_ms: u64) -> io::Result<Self> {
        Ok(if image.is_partial {
            Self { state: None, parts: image.parts }
        } else {
            Self { state: Some(State::from_image(&image, now_ms)?), parts: Vec::new() }
        })
    }
}
