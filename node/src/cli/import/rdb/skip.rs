//! Gets past what rumour has no type for. No value says how long it is, so each is walked through.

use std::io::BufRead;

use super::Error;
use super::input::Input;

const STREAM_ID_BYTES: u64 = 16;
const TIME_BYTES: u64 = 8;

/// A count, and as many strings.
pub(super) fn strings(input: &mut Input<impl BufRead>) -> Result<(), Error> {
    (0..input.length()?).try_for_each(|_| input.skip_string())
}

/// A list since Redis 7: each part says whether it is packed.
pub(super) fn list_parts(input: &mut Input<impl BufRead>) -> Result<(), Error> {
    for _ in 0..input.length()? {
        input.skip_lengths(1)?;
        input.skip_string()?;
    }
    Ok(())
}

/// The versions 1 to 5 came with Redis 5, 7.0, 7.2, 8.6 and 8.8.
pub(super) fn stream(input: &mut Input<impl BufRead>, version: u8) -> Result<(), Error> {
    pairs(input)?;
    // Its length and last id; then the first id, the greatest deleted one, and how many entries were ever added.
    input.skip_lengths(if version >= 2 { 8 } else { 3 })?;
    for _ in 0..input.length()? {
        consumer_group(input, version)?;
    }
    if version >= 4 {
        idempotent_producers(input)?;
    }
    Ok(())
}

/// A sparse array of Redis 8.8.
pub(super) fn array(input: &mut Input<impl BufRead>) -> Result<(), Error> {
    let count = input.length()?;
    let has_cursor = input.length()? != 0;
    input.skip_lengths(has_cursor.into())?;
    for _ in 0..count {
        let (_index, tag) = (input.length()?, input.length()?);
        match tag {
            0 | 3 => input.skip_string()?,
            // An integer or a float.
            1 | 2 => input.skip(8)?,
            _ => return Err(Error::Damaged("an array has an element of no known kind")),
        }
    }
    Ok(())
}

/// Paths with fields, of Valkey 9.2.
pub(super) fn path_hash(input: &mut Input<impl BufRead>) -> Result<(), Error> {
    for _ in 0..input.length()? {
        input.skip_string()?;
        pairs(input)?;
    }
    Ok(())
}

/// The id of a module and what it has saved, under a key or beside all keys.
pub(super) fn module(input: &mut Input<impl BufRead>) -> Result<(), Error> {
    input.skip_lengths(1)?;
    module_data(input)
}

/// What modules have attached to the next key, each behind four bytes that name it.
pub(super) fn key_metadata(input: &mut Input<impl BufRead>) -> Result<(), Error> {
    for _ in 0..input.length()? {
        input.skip(4)?;
        module_data(input)?;
    }
    Ok(())
}

fn module_data(input: &mut Input<impl BufRead>) -> Result<(), Error> {
    loop {
        // The end, integers with a sign and without, floats of both widths, strings.
        match input.length()? {
            0 => return Ok(()),
            1 | 2 => input.skip_lengths(1)?,
            3 => input.skip(4)?,
            4 => input.skip(8)?,
            5 => input.skip_string()?,
            _ => return Err(Error::Damaged("a module's data has a part of no known kind")),
        }
    }
}

fn consumer_group(input: &mut Input<impl BufRead>, version: u8) -> Result<(), Error> {
    input.skip_string()?;
    // Its last id; then how many entries it has read.
    input.skip_lengths(if version >= 2 { 3 } else { 2 })?;
    // Pending entries, with when and how often they were delivered.
    for _ in 0..input.length()? {
        input.skip(STREAM_ID_BYTES + TIME_BYTES)?;
        input.skip_lengths(1)?;
    }
    // Consumers, with when they were seen and active, and what is pending for them.
    for _ in 0..input.length()? {
        input.skip_string()?;
        input.skip(if version >= 3 { 2 * TIME_BYTES } else { TIME_BYTES })?;
        stream_ids(input)?;
    }
    // Entries that were given back.
    if version >= 5 { stream_ids(input) } else { Ok(()) }
}

/// Two settings, each producer with its names for entries and their ids, and two counts.
fn idempotent_producers(input: &mut Input<impl BufRead>) -> Result<(), Error> {
    input.skip_lengths(2)?;
    for _ in 0..input.length()? {
        input.skip_string()?;
        for _ in 0..input.length()? {
            input.skip_string()?;
            input.skip_lengths(2)?;
        }
    }
    input.skip_lengths(2)
}

fn stream_ids(input: &mut Input<impl BufRead>) -> Result<(), Error> {
    let count = input.length()?;
    input.skip(count.saturating_mul(STREAM_ID_BYTES))
}

fn pairs(input: &mut Input<impl BufRead>) -> Result<(), Error> {
    (0..input.length()?.saturating_mul(2)).try_for_each(|_| input.skip_string())
}
