//! `ZADD` and `ZINCRBY`.

use rumour_crdt::{Amount, Kind, PayloadRef};
use smallvec::SmallVec;

use crate::engine::{Edit, Editor, element_bytes};
use crate::ports::redis::commands::arguments::name;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply, parse_f64};
use crate::ports::redis::session::Session;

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
            let flags = [
                (&b"nx"[..], &mut options.absent),
                (b"xx", &mut options.present),
                (b"gt", &mut options.higher),
                (b"lt", &mut options.lower),
                (b"ch", &mut options.changed),
                (b"incr", &mut options.increment),
            ];
            let Some((_, flag)) = flags.into_iter().find(|(name, _)| option.eq_ignore_ascii_case(name))
            else {
                break;
            };
            *flag = true;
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
        let edit = Edit::of(Kind::SortedSet, pairs.iter().map(|(_, member)| (*member, 0)));
        let (counted, last) = session.engine.edit(key, edit, |set| self.apply(set, pairs))??;
        if self.increment {
            reply.double_or_null(last.score());
        } else {
            reply.count(counted);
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
            Outcome::Same(score) if self.increment => given != 0.0 && score.is_finite(),
            Outcome::Same(score) => !self.present && score.to_bits() == given.to_bits(),
        }
    }

    /// Applies the scores to the members. Returns the number of members to report, and the last outcome.
    ///
    /// An outcome fails only with `INCR`, which has one member, so a failure changes nothing.
    fn apply(
        self,
        set: &mut Editor<'_, '_>,
        pairs: &[(f64, &[u8])],
    ) -> Result<(usize, Outcome), CommandError> {
        for (_, member) in pairs {
            name(member)?;
        }
        let is_blind = !(self.absent || self.present || self.higher || self.lower || self.increment);
        if is_blind
            && set.put_again(pairs.iter().map(|(score, member)| (*member, PayloadRef::Score(*score))))?
        {
            return Ok((0, Outcome::Excluded));
        }
        if set.check_room(pairs.iter().map(|(_, member)| element_bytes(member, 0)).sum()).is_err() {
            self.check_exact_room(set, pairs)?;
        }
        let mut counted = 0;
        let mut outcome = Outcome::Excluded;
        for (given, member) in pairs.iter().copied() {
            outcome = self.outcome(set.score(member), given)?;
            if self.writes(outcome, given) {
                self.write(set, &mut outcome, given, member)?;
            }
            counted += usize::from(
                matches!(outcome, Outcome::New(_)) || self.changed && matches!(outcome, Outcome::Moved(_)),
            );
        }
        Ok((counted, outcome))
    }

    /// Checks that a nearly full key has room for those members that are new, unless nothing changes.
    #[cold]
    fn check_exact_room(self, set: &Editor<'_, '_>, pairs: &[(f64, &[u8])]) -> CommandResult {
        let mut writes = false;
        let mut adding = 0;
        for (given, member) in pairs.iter().copied() {
            let outcome = self.outcome(set.score(member), given)?;
            writes |= self.writes(outcome, given);
            adding += if matches!(outcome, Outcome::New(_)) { element_bytes(member, 0) } else { 0 };
        }
        if writes { Ok(set.check_room(adding)?) } else { Ok(()) }
    }

    fn write(
        self,
        set: &mut Editor<'_, '_>,
        outcome: &mut Outcome,
        given: f64,
        member: &[u8],
    ) -> CommandResult {
        let (Outcome::Same(to) | Outcome::New(to) | Outcome::Moved(to)) = outcome else { return Ok(()) };
        // A counter can only hold finite numbers.
        if self.increment && given.is_finite() && to.is_finite() {
            set.increment(member, Amount::Float(given))?;
            *to = set.score(member).unwrap_or(*to);
        } else {
            set.put(member, PayloadRef::Score(*to))?;
        }
        Ok(())
    }
}

pub(crate) fn zadd(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let (options, at) = Options::parse(args)?;
    let pair = |at| Ok((parse_f64(args.at(at)).ok_or(CommandError::NotAFloat)?, args.at(at + 1)));
    let pairs = (at..args.len()).step_by(2).map(pair).collect::<Result<SmallVec<_, 4>, CommandError>>()?;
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
