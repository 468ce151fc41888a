//! The options of `SET` and `GETEX`, and of their forms for several keys or fields.

use crate::engine::{Condition, Engine, SetExpiry};
use crate::ports::redis::commands::arguments::integer;
use crate::ports::redis::commands::expiry_options::TimeUnit;
use crate::ports::redis::protocol::{Args, CommandError};

/// The command whose options are parsed. Each accepts different options.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verb {
    Set,
    /// `MSETEX`.
    SetMany,
    /// `HSETEX`.
    SetFields,
    /// `GETEX` and `HGETEX`.
    Get,
}

/// A condition on the current value of a string.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Comparison<'a> {
    wants_equal: bool,
    value: &'a [u8],
}

impl<'a> Comparison<'a> {
    /// Parses `IFEQ value` or `IFNE value` at argument `at`.
    pub(crate) fn parse(args: Args<'a>, at: usize) -> Option<Self> {
        let option = args.get(at)?;
        let value = args.get(at + 1)?;
        let wants_equal = option.eq_ignore_ascii_case(b"ifeq");
        (wants_equal || option.eq_ignore_ascii_case(b"ifne")).then_some(Self { wants_equal, value })
    }

    pub(crate) fn equal_to(value: &'a [u8]) -> Self {
        Self { wants_equal: true, value }
    }

    /// A missing key equals no value.
    pub(crate) fn holds(self, current: Option<&[u8]>) -> bool {
        (current == Some(self.value)) == self.wants_equal
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Options<'a> {
    pub(crate) condition: Condition,
    /// `FNX` or `FXX`.
    pub(crate) field_condition: Condition,
    /// `IFEQ` or `IFNE`.
    pub(crate) comparison: Option<Comparison<'a>>,
    pub(crate) keep_ttl: bool,
    expiry: Option<(TimeUnit, &'a [u8])>,
    /// `PERSIST`: remove the expiry.
    pub(crate) persist: bool,
    /// `GET`: reply with the previous value.
    pub(crate) get: bool,
}

impl<'a> Options<'a> {
    /// Parses the options, starting at argument `at`. An option may be repeated, but not combined with a
    /// conflicting one.
    pub(crate) fn parse(args: Args<'a>, mut at: usize, verb: Verb) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let set = verb != Verb::Get;
        let has_fields = verb == Verb::SetFields;
        while let Some(option) = args.get(at) {
            let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
            at += 1;
            if set && is("nx") && options.condition != Condition::IfPresent {
                options.condition = Condition::IfAbsent;
            } else if set && is("xx") && options.condition != Condition::IfAbsent {
                options.condition = Condition::IfPresent;
            } else if has_fields && is("fnx") && options.field_condition != Condition::IfPresent {
                options.field_condition = Condition::IfAbsent;
            } else if has_fields && is("fxx") && options.field_condition != Condition::IfAbsent {
                options.field_condition = Condition::IfPresent;
            } else if verb == Verb::Set
                && options.comparison.is_none()
                && let Some(comparison) = Comparison::parse(args, at - 1)
            {
                options.comparison = Some(comparison);
                at += 1;
            } else if verb == Verb::Set && is("get") {
                options.get = true;
            } else if set && is("keepttl") && options.expiry.is_none() {
                options.keep_ttl = true;
            } else if !set && is("persist") && options.expiry.is_none() {
                options.persist = true;
            } else {
                let unit = match option.to_ascii_lowercase().as_slice() {
                    b"ex" => TimeUnit::SECONDS,
                    b"px" => TimeUnit::MILLISECONDS,
                    b"exat" => TimeUnit::UNIX_SECONDS,
                    b"pxat" => TimeUnit::UNIX_MILLISECONDS,
                    _ => return Err(CommandError::Syntax),
                };
                let value = args.get(at).ok_or(CommandError::Syntax)?;
                let other_unit = options.expiry.is_some_and(|(present, _)| present != unit);
                if options.keep_ttl || options.persist || other_unit {
                    return Err(CommandError::Syntax);
                }
                options.expiry = Some((unit, value));
                at += 1;
            }
        }
        if options.comparison.is_some() && options.condition != Condition::Always {
            return Err(CommandError::Syntax);
        }
        Ok(options)
    }

    pub(crate) fn sets_expiry(&self) -> bool {
        self.expiry.is_some()
    }

    /// Returns whether the effect of a write depends on what exists.
    pub(crate) fn depends(&self) -> bool {
        self.condition != Condition::Always || self.field_condition != Condition::Always || self.keep_ttl
    }

    /// Like [`expiry`](Self::expiry), for fields of a hash, which also accept zero.
    pub(crate) fn field_expiry(
        &self,
        engine: &Engine,
        command: &'static str,
    ) -> Result<SetExpiry, CommandError> {
        match self.expiry {
            Some((unit, value)) => {
                unit.resolve_for_field(integer(value)?, engine, command).map(SetExpiry::At)
            }
            None => self.expiry(engine, command),
        }
    }

    pub(crate) fn expiry(&self, engine: &Engine, command: &'static str) -> Result<SetExpiry, CommandError> {
        match self.expiry {
            Some((unit, value)) => unit.resolve_positive(integer(value)?, engine, command).map(SetExpiry::At),
            None if self.keep_ttl => Ok(SetExpiry::Keep),
            None => Ok(SetExpiry::Clear),
        }
    }
}
