//! `ZADD` and `ZINCRBY`.

use rumour_crdt::{Amount, Fields, Score};

use crate::engine::{Elements, Writer, element_bytes};
use crate::redis::commands::arguments::name;
use crate::redis::commands::sorted_sets::members::{score, sorted};
use crate::redis::protocol::{Args, CommandError, CommandResult, Reply, parse_f64};
use crate::redis::session::Session;

/// The options of `ZADD`, some of which `GEOADD` shares.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Options {
    /// `NX`: only add members.
    pub(crate) absent: bool,
    /// `XX`: only change members that exist.
    pub(crate) present: bool,
    /// `GT`: change a member that exists only to a higher score.
    higher: bool,
    /// `LT`: change a member that exists only to a lower score.
    lower: bool,
    /// `CH`: also count members whose scores change.
    pub(crate) changed: bool,
    /// `INCR`: add to the score.
    increment: bool,
}

/// The effect of the command on one member.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Outcome {
    /// An option excludes the member.
    Excluded,
    /// The member has that score already.
    Same(f64),
    New(f64),
    Moved(f64),
}

impl Options {
    /// Parses the options, and returns them with the position of the first score.
    fn parse(args: Args<'_>) -> Result<(Self, usize), CommandError> {
        let mut options = Self::default();
        let mut at = 2;
        while let Some(option) = args.get(at) {
            match option.to_ascii_lowercase().as_slice() {
                b"nx" => options.absent = true,
                b"xx" => options.present = true,
                b"gt" => options.higher = true,
                b"lt" => options.lower = true,
                b"ch" => options.changed = true,
                b"incr" => options.increment = true,
                _ => break,
            }
            at += 1;
        }
        let pairs = args.len() - at;
        if pairs == 0 || !pairs.is_multiple_of(2) {
            return Err(CommandError::Syntax);
        }
        if options.absent && options.present {
            return Err(CommandError::AddNxWithXx);
        }
        if options.absent && (options.higher || options.lower) || options.higher && options.lower {
            return Err(CommandError::AddGtLtNx);
        }
        if options.increment && pairs > 2 {
            return Err(CommandError::AddIncrOfSeveral);
        }
        Ok((options, at))
    }

    /// Writes pairs of score and member to a key, and replies.
    pub(crate) fn add(
        self,
        session: &Session,
        key: &[u8],
        pairs: &[(f64, &[u8])],
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        let outcomes = session.engine.write(key, |key| self.apply(key, pairs))??;
        if self.increment {
            reply.double_or_null(outcomes.first().and_then(|outcome| outcome.score()));
        } else {
            let counted = |outcome: &&Outcome| {
                matches!(outcome, Outcome::New(_)) || self.changed && matches!(outcome, Outcome::Moved(_))
            };
            reply.count(outcomes.iter().filter(counted).count());
        }
        Ok(())
    }

    /// Computes the outcome for one member. `given` is the new score or, with `INCR`, the increment.
    fn outcome(self, present: Option<f64>, given: f64) -> Result<Outcome, CommandError> {
        let Some(present) = present else {
            return Ok(if self.present { Outcome::Excluded } else { Outcome::New(given) });
        };
        if self.absent {
            return Ok(Outcome::Excluded);
        }
        let score = if self.increment { present + given } else { given };
        if score.is_nan() {
            return Err(CommandError::ScoreNaN);
        }
        if self.lower && score >= present || self.higher && score <= present {
            return Ok(Outcome::Excluded);
        }
        Ok(if score == present { Outcome::Same(score) } else { Outcome::Moved(score) })
    }

    /// Returns whether `given` must be written.
    fn writes(self, outcome: Outcome, given: f64) -> bool {
        match outcome {
            Outcome::Excluded => false,
            Outcome::New(_) | Outcome::Moved(_) => true,
            // An increment may be too small to change the sum, but several of them can add up.
            Outcome::Same(score) => self.increment && given != 0.0 && score.is_finite(),
        }
    }

    /// Applies the scores to the members and returns the outcome for each.
    fn apply(self, key: &mut Writer<'_>, pairs: &[(f64, &[u8])]) -> Result<Vec<Outcome>, CommandError> {
        let now_ms = key.now_ms();
        let outcome = |fields: Option<&Fields<Score>>, (given, member): (f64, &[u8])| {
            self.outcome(score(fields, member, now_ms), given)
        };
        let present = sorted(key.view())?;
        for (_, member) in pairs {
            name(member)?;
        }
        let mut outcomes = Vec::with_capacity(pairs.len());
        let (mut unchanged, mut adding) = (true, 0);
        for pair in pairs {
            let outcome = outcome(present, *pair)?;
            outcomes.push(outcome);
            unchanged &= !self.writes(outcome, pair.0);
            adding += if matches!(outcome, Outcome::New(_)) { element_bytes(pair.1, 0) } else { 0 };
        }
        if unchanged {
            return Ok(outcomes);
        }
        key.check_room(adding)?;
        let mut elements = key.sorted()?;
        for (pair, latest) in pairs.iter().zip(&mut outcomes) {
            // The outcome is determined again, because a member may be named twice.
            *latest = outcome(elements.fields(), *pair)?;
            if self.writes(*latest, pair.0) {
                self.write(&mut elements, latest, *pair, now_ms);
            }
        }
        Ok(outcomes)
    }

    fn write(
        self,
        elements: &mut Elements<'_, Score>,
        outcome: &mut Outcome,
        pair: (f64, &[u8]),
        now_ms: u64,
    ) {
        let (given, member) = pair;
        let (Outcome::Same(to) | Outcome::New(to) | Outcome::Moved(to)) = outcome else { return };
        // A counter can only hold finite numbers.
        if self.increment && given.is_finite() && to.is_finite() {
            elements.add(member, Amount::Float(given));
            *to = score(elements.fields(), member, now_ms).unwrap_or(*to);
        } else {
            elements.put(member, Score(*to), None);
        }
    }
}

pub(crate) fn zadd(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let (options, at) = Options::parse(args)?;
    let pair = |at| Ok((parse_f64(args.at(at)).ok_or(CommandError::NotAFloat)?, args.at(at + 1)));
    let pairs = (at..args.len()).step_by(2).map(pair).collect::<Result<Vec<_>, CommandError>>()?;
    options.add(session, args.at(1), &pairs, reply)
}

impl Outcome {
    fn score(self) -> Option<f64> {
        match self {
            Self::Excluded => None,
            Self::Same(score) | Self::New(score) | Self::Moved(score) => Some(score),
        }
    }
}

pub(crate) fn zincrby(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let by = parse_f64(args.at(2)).ok_or(CommandError::NotAFloat)?;
    let options = Options { increment: true, ..Options::default() };
    options.add(session, args.at(1), &[(by, args.at(3))], reply)
}
