//! Parses `recipes.txt`, whose head describes the format, and fills in its placeholders.

use anyhow::{Context, Result, bail};

use crate::shared::resp::encode;
use crate::support::VALUE;

/// The hash tag of the keys that begin with `@`.
pub(super) const TAG: &str = "{s}";
/// The most requests in a round, and so the fewest elements of a key.
pub(super) const PIPELINE_MAX: u64 = 200;
/// A string has this many bytes where a collection has one element.
const ELEMENT_BYTES: u64 = 50;

/// Keys of one kind, and the commands that are measured on them.
#[derive(Default)]
pub(super) struct Dataset {
    pub(super) name: &'static str,
    pub(super) config: &'static str,
    pub(super) fill: &'static str,
    pub(super) size: &'static str,
    pub(super) recipes: Vec<Recipe>,
}

/// How much the cost of a command may grow with the size.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Growth {
    #[default]
    LikeValkey,
    Linear,
}

#[derive(Default)]
pub(super) struct Recipe {
    pub(super) command: &'static str,
    pub(super) before: &'static str,
    pub(super) after: &'static str,
    pub(super) valkey: Option<&'static str>,
    pub(super) allowed_growth: Growth,
    pub(super) is_unpiped: bool,
    pub(super) refills: bool,
    pub(super) varies: bool,
}

impl Recipe {
    fn parse(line: &'static str) -> Result<Self> {
        let mut parts = line.split(" | ");
        let mut recipe = Self { command: parts.next().unwrap_or_default(), ..Self::default() };
        for part in parts {
            match part.split_once(' ').unwrap_or((part, "")) {
                ("before", commands) => recipe.before = commands,
                ("after", commands) => recipe.after = commands,
                ("valkey", command) => recipe.valkey = Some(command),
                ("unpiped", "") => recipe.is_unpiped = true,
                ("linear", "") => recipe.allowed_growth = Growth::Linear,
                ("refill", "") => recipe.refills = true,
                ("varies", "") => recipe.varies = true,
                _ => bail!("the recipe `{line}` has the unknown option `{part}`"),
            }
        }
        Ok(recipe)
    }

    /// Returns whether this measures a command such as `get`, `xinfo` or `xinfo|stream`.
    pub(super) fn measures(&self, name: &str) -> bool {
        steps(self.command).any(|step| {
            let mut words = step.split(' ');
            name.split('|').all(|part| words.next().is_some_and(|word| word.eq_ignore_ascii_case(part)))
        })
    }
}

pub(super) fn datasets() -> Result<Vec<Dataset>> {
    let mut datasets = Vec::new();
    for line in include_str!("recipes.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        if line.starts_with('[') {
            datasets.push(Dataset { name: line.trim_matches(['[', ']']), ..Dataset::default() });
            continue;
        }
        let dataset = datasets.last_mut().context("a recipe precedes the first dataset")?;
        match line.split_once(' ') {
            Some(("config", toml)) => dataset.config = toml,
            Some(("fill", commands)) => dataset.fill = commands,
            Some(("size", command)) => dataset.size = command,
            _ => dataset.recipes.push(Recipe::parse(line)?),
        }
    }
    Ok(datasets)
}

pub(super) fn steps(commands: &str) -> impl Iterator<Item = &str> {
    commands.split_terminator("; ")
}

/// Returns whether a command differs between the requests of a round.
pub(super) fn is_repeated(step: &str) -> bool {
    ["$i", "$e", "$u"].iter().any(|placeholder| step.contains(placeholder))
}

/// The values of the placeholders in one round.
pub(super) struct Round {
    pub(super) size: u64,
    pub(super) requests: u64,
    pub(super) first_unique: u64,
    /// The values of `$reply`: one for each request, or one for all.
    pub(super) replies: Vec<Vec<u8>>,
}

impl Round {
    /// Encodes a command for the request with this index.
    pub(super) fn encode(&self, step: &str, index: u64) -> Result<Vec<u8>> {
        let words = step.split(' ').map(|word| self.word(word, index));
        Ok(encode(&words.collect::<Result<Vec<_>>>()?))
    }

    fn word(&self, word: &str, index: u64) -> Result<Vec<u8>> {
        let unique = self.first_unique + index;
        let text = match word {
            "$reply" => {
                let reply = self.replies.get(index as usize).or(self.replies.first());
                return reply.cloned().context("no command before it has returned a string");
            }
            "$value" => format!("{unique:010}{}", &VALUE[10..]),
            "$whole" => format!("{unique:010}{}", "v".repeat((self.size * ELEMENT_BYTES) as usize - 10)),
            // Places lie on a grid of constant density, so a search finds as many in a large key as in a small one.
            "$place" => format!("{:.3}", (index % 10_000) as f64 / 100.0),
            "$row" => format!("{:.1}", (index / 10_000) as f64 / 10.0),
            "$script" => "return redis.call('GET', KEYS[1])".to_owned(),
            "$library" => {
                "#!lua name=sweep\nredis.register_function{function_name='get', flags={'no-writes'}, \
                callback=function(keys) return redis.call('GET', keys[1]) end}"
                    .to_owned()
            }
            _ => self.numbered(word, index)?,
        };
        Ok(text.into_bytes())
    }

    fn numbered(&self, word: &str, index: u64) -> Result<String> {
        let (tag, word) = word.strip_prefix('@').map_or(("", word), |name| (TAG, name));
        let Some((start, rest)) = word.split_once('$') else { return Ok([tag, word].concat()) };
        let (number, end) = match rest.split_at_checked(1) {
            Some(("i", end)) => (index, end),
            // The factor is coprime to the modulus, so even a short round covers the key evenly.
            Some(("e", end)) => {
                ((PIPELINE_MAX / 2 + index * 77) % PIPELINE_MAX * self.size / PIPELINE_MAX, end)
            }
            Some(("u", end)) => (self.first_unique + index, end),
            Some(("n", end)) => (self.size, end),
            Some(("m", end)) => (self.size / 2, end),
            Some(("r", end)) => (self.requests, end),
            Some(("d", end)) => (self.size + self.requests - 1 - index, end),
            _ => bail!("`{word}` has an unknown placeholder"),
        };
        Ok(format!("{tag}{start}{number}{end}"))
    }
}
