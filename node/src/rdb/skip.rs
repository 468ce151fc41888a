//! Skips RDB data that rumour does not support. It has no length prefix, so it must be parsed.

use std::io::BufRead;

use super::Error;
use super::input::Input;

const STREAM_ID_BYTES: u64 = 16;
const TIME_BYTES: u64 = 8;

/// Skips a sparse array of Redis 8.8.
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
            _ => return Err(Error::Damaged("an array has an element of an unknown kind")),
        }
    }
    Ok(())
}

/// Skips a path hash of Valkey 9.2: a list of paths, each with its fields.
pub(super) fn path_hash(input: &mut Input<impl BufRead>) -> Result<(), Error> {
    for _ in 0..input.length()? {
        input.skip_string()?;
        pairs(input)?;
    }
    Ok(())
}

/// Skips a module's id and data, stored either as the value of a key or outside any key.
pub(super) fn module(input: &mut Input<impl BufRead>) -> Result<(), Error> {
    input.skip_lengths(1)?;
    module_data(input)
}

/// Skips the metadata that modules attached to the next key. Each item starts with a four-byte identifier.
pub(super) fn key_metadata(input: &mut Input<impl BufRead>) -> Result<(), Error> {
    for _ in 0..input.length()? {
        input.skip(4)?;
        module_data(input)?;
    }
    Ok(())
}

fn module_data(input: &mut Input<impl BufRead>) -> Result<(), Error> {
    loop {
        // The opcodes are: end, signed integer, unsigned integer, float, double and string.
        match input.length()? {
            0 => return Ok(()),
            1 | 2 => input.skip_lengths(1)?,
            3 => input.skip(4)?,
            4 => input.skip(8)?,
            5 => input.skip_string()?,
            _ => return Err(Error::Damaged("a module's data has a part of an unknown kind")),
        }
    }
}

/// Skips one consumer group of a stream.
pub(super) fn consumer_group(input: &mut Input<impl BufRead>, version: u8) -> Result<(), Error> {
    input.skip_string()?;
    // The group's last id. Version 2 adds the number of entries read.
    input.skip_lengths(if version >= 2 { 3 } else { 2 })?;
    // Pending entries, each with its delivery time and delivery count.
    for _ in 0..input.length()? {
        input.skip(STREAM_ID_BYTES + TIME_BYTES)?;
        input.skip_lengths(1)?;
    }
    // Consumers, each with its last seen and last active times and its pending ids.
    for _ in 0..input.length()? {
        input.skip_string()?;
        input.skip(if version >= 3 { 2 * TIME_BYTES } else { TIME_BYTES })?;
        stream_ids(input)?;
    }
    // Entries that consumers released back to the group.
    if version >= 5 { stream_ids(input) } else { Ok(()) }
}

/// Skips two settings, each producer with its entry names and their ids, and two counters.
pub(super) fn idempotent_producers(input: &mut Input<impl BufRead>) -> Result<(), Error> {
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
