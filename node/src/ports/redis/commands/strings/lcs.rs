//! `LCS`, which finds the longest common subsequence of two strings.

use crate::base::worker;
use crate::ports::redis::commands::arguments::{integer, string};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

/// The maximum product of the two lengths. Redis has the same limit by default.
const CELLS_LIMIT: usize = 1 << 27;
/// The number of steps above which a comparison may take a millisecond or more.
const MANY_STEPS: usize = 100_000;
const WORD_BITS: usize = u64::BITS as usize;

pub(crate) fn lcs(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let read = |key: &[u8]| {
        let not_a_string =
            |_| CommandError::Other("The specified keys must contain string values".to_owned());
        session.engine.read(key, string).map(Option::unwrap_or_default).map_err(not_a_string)
    };
    let first = read(args.at(1))?;
    let second = read(args.at(2))?;
    let options = Options::parse(args)?;
    if first.len().saturating_mul(second.len()) > CELLS_LIMIT {
        return Err(CommandError::Other(format!(
            "Insufficient memory, the product of the lengths for LCS exceeds {CELLS_LIMIT}"
        )));
    }
    let steps = first.len() * second.len().div_ceil(WORD_BITS) + second.len();
    if (steps - second.len()) * size_of::<u64>()
        > session.engine.replica().store.command_bytes().saturating_mul(2)
    {
        return Err(CommandError::Other(
            "Insufficient memory for LCS: name the shorter string first".to_owned(),
        ));
    }
    let compare = || common_runs(&first, &second);
    let runs = if steps > MANY_STEPS { worker::occupy(compare) } else { compare() };
    let len = runs.iter().map(|run| run.len).sum();
    if options.lists_runs {
        reply.map(2);
        reply.bulk("matches");
        options.write_runs(&runs, reply);
        reply.field("len").count(len);
    } else if options.counts {
        reply.count(len);
    } else {
        let bytes = runs.iter().rev().flat_map(|run| &first[run.starts[0]..][..run.len]);
        reply.bulk(bytes.copied().collect::<Vec<u8>>());
    }
    Ok(())
}

#[derive(Debug, Default)]
struct Options {
    /// `LEN`
    counts: bool,
    /// `IDX`
    lists_runs: bool,
    /// `MINMATCHLEN`
    run_len_min: usize,
    /// `WITHMATCHLEN`
    with_run_len: bool,
}

impl Options {
    fn parse(args: Args<'_>) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut words = args.from(3);
        while let Some(option) = words.next() {
            match option.to_ascii_lowercase().as_slice() {
                b"len" => options.counts = true,
                b"idx" => options.lists_runs = true,
                b"withmatchlen" => options.with_run_len = true,
                b"minmatchlen" => {
                    let len = integer(words.next().ok_or(CommandError::Syntax)?)?;
                    options.run_len_min = usize::try_from(len).unwrap_or(0);
                }
                _ => return Err(CommandError::Syntax),
            }
        }
        if options.counts && options.lists_runs {
            let advice = "If you want both the length and indexes, please just use IDX.";
            return Err(CommandError::Other(advice.to_owned()));
        }
        Ok(options)
    }

    fn write_runs(&self, runs: &[Run], reply: &mut Reply<'_>) {
        let listed = runs.iter().filter(|run| run.len >= self.run_len_min);
        reply.array(listed.clone().count());
        for run in listed {
            reply.array(2 + usize::from(self.with_run_len));
            for start in run.starts {
                reply.array(2);
                reply.count(start);
                reply.count(start + run.len - 1);
            }
            if self.with_run_len {
                reply.count(run.len);
            }
        }
    }
}

/// A part of the subsequence that is contiguous in both strings.
#[derive(Debug, Clone, Copy)]
struct Run {
    /// The offsets in the first and in the second string.
    starts: [usize; 2],
    len: usize,
}

/// Returns the runs of a longest common subsequence, the last one first. Ties are broken as in Redis.
fn common_runs(first: &[u8], second: &[u8]) -> Vec<Run> {
    let table = Table::new(first, second);
    let mut runs = Vec::<Run>::new();
    let mut row = first.len();
    let mut column = second.len();
    while row > 0 && column > 0 {
        if first[row - 1] == second[column - 1] {
            let continued = runs.pop_if(|run| run.starts == [row, column]);
            row -= 1;
            column -= 1;
            runs.push(Run { starts: [row, column], len: continued.map_or(1, |run| run.len + 1) });
        } else if table.grows_at(row - 1, column - 1) {
            row -= 1;
        } else {
            column -= 1;
        }
    }
    runs
}

/// The subsequence lengths of all pairs of prefixes, with one bit for each pair.
///
/// A row stands for a prefix of the first string. Its bit is zero at each byte of the second string that makes the
/// subsequence longer. One addition computes 64 columns of the next row.
struct Table {
    row_words: usize,
    words: Vec<u64>,
}

impl Table {
    fn new(first: &[u8], second: &[u8]) -> Self {
        let row_words = second.len().div_ceil(WORD_BITS);
        // Only the bytes of the first string get a mask, so that the masks are no larger than the table.
        let mut masks = vec![Vec::<u64>::new(); 256];
        first.iter().for_each(|byte| masks[usize::from(*byte)].resize(row_words, 0));
        for (column, byte) in second.iter().enumerate() {
            if let Some(word) = masks[usize::from(*byte)].get_mut(column / WORD_BITS) {
                *word |= 1 << (column % WORD_BITS);
            }
        }
        let mut words = Vec::with_capacity(first.len() * row_words);
        let mut row = vec![u64::MAX; row_words];
        for byte in first {
            let mut carry = 0;
            for (word, mask) in row.iter_mut().zip(&masks[usize::from(*byte)]) {
                let sum = u128::from(*word) + u128::from(*word & mask) + carry;
                *word = sum as u64 | (*word & !mask);
                carry = sum >> WORD_BITS;
            }
            words.extend_from_slice(&row);
        }
        Self { row_words, words }
    }

    /// Returns whether byte `column` of the second string lengthens the subsequence that it has in common with the
    /// first string up to and including byte `row`.
    fn grows_at(&self, row: usize, column: usize) -> bool {
        (self.words[row * self.row_words + column / WORD_BITS] >> (column % WORD_BITS)) & 1 == 0
    }
}
