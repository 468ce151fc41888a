//! Compares the glob matcher with a naive one. The input is a pattern and a text, separated by a line feed.

#![no_main]

use std::ops::RangeInclusive;

use libfuzzer_sys::fuzz_target;
use rumour::fuzzing::{glob_matches, glob_prefix};

enum Token {
    Star,
    /// One byte that is in one of the ranges or, if `negated`, in none.
    Class {
        negated: bool,
        ranges: Vec<RangeInclusive<u8>>,
    },
}

fuzz_target!(|input: &[u8]| {
    let mut halves = input.splitn(2, |byte| *byte == b'\n');
    let (pattern, text) = (halves.next().unwrap_or_default(), halves.next().unwrap_or_default());
    let tokens = tokens(pattern);
    for ignore_case in [false, true] {
        assert_eq!(glob_matches(pattern, text, ignore_case), naive_matches(&tokens, text, ignore_case));
    }
    assert!(!glob_matches(pattern, text, false) || text.starts_with(glob_prefix(pattern)));
});

fn tokens(mut pattern: &[u8]) -> Vec<Token> {
    let mut tokens = Vec::new();
    loop {
        let token;
        (token, pattern) = match pattern {
            [] => return tokens,
            [b'*', rest @ ..] => (Token::Star, rest),
            [b'?', rest @ ..] => (Token::Class { negated: true, ranges: Vec::new() }, rest),
            [b'[', b'^', rest @ ..] => class(true, rest),
            [b'[', rest @ ..] => class(false, rest),
            [b'\\', byte, rest @ ..] | [byte, rest @ ..] => {
                (Token::Class { negated: false, ranges: vec![*byte..=*byte] }, rest)
            }
        };
        tokens.push(token);
    }
}

fn class(negated: bool, mut pattern: &[u8]) -> (Token, &[u8]) {
    let mut ranges = Vec::new();
    loop {
        let range;
        (range, pattern) = match pattern {
            [b']', rest @ ..] | rest @ [] => return (Token::Class { negated, ranges }, rest),
            [from, b'-', to, rest @ ..] if *from != b'\\' => (*from.min(to)..=*from.max(to), rest),
            [b'\\', byte, rest @ ..] | [byte, rest @ ..] => (*byte..=*byte, rest),
        };
        ranges.push(range);
    }
}

/// Tracks every prefix of the text that the tokens so far can match, instead of backtracking.
fn naive_matches(tokens: &[Token], text: &[u8], ignore_case: bool) -> bool {
    let fold = |byte: &u8| if ignore_case { byte.to_ascii_lowercase() } else { *byte };
    let mut lengths = vec![0];
    for token in tokens {
        lengths = match token {
            Token::Star => lengths.first().map_or(Vec::new(), |shortest| (*shortest..=text.len()).collect()),
            Token::Class { negated, ranges } => {
                let accepts = |byte| {
                    ranges.iter().any(|range| (fold(range.start())..=fold(range.end())).contains(&fold(byte)))
                        != *negated
                };
                lengths.into_iter().filter(|at| text.get(*at).is_some_and(accepts)).map(|at| at + 1).collect()
            }
        };
    }
    lengths.contains(&text.len())
}
