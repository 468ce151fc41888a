//! Skips RDB data that rumour does not support. It has no length prefix, so it must be parsed.

use std::io::BufRead;

use super::Error;
use super::input::Input;

/// Skips a sparse array of Redis 8.8.
pub(super) fn array(input: &mut Input<impl BufRead>) -> Result<(), Error> {
    let count = input.length()?;
    let has_cursor = input.length()? != 0;
    input.skip_lengths(has_cursor.into())?;
    for _ in 0..count {
        let _index = input.length()?;
        let tag = input.length()?;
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

fn pairs(input: &mut Input<impl BufRead>) -> Result<(), Error> {
    (0..input.length()?.saturating_mul(2)).try_for_each(|_| input.skip_string())
}
