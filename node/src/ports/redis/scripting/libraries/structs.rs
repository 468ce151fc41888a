//! The `struct` library, which packs values in binary layouts. Sizes are those of a 64-bit little-endian
//! machine on every platform, so that all nodes agree.

use mlua::{Error, MultiValue, Value};

use super::{Library, Output, RESULTS_LIMIT};
use crate::ports::redis::scripting::budget::Budget;
use crate::ports::redis::scripting::values::{Arguments, number_of, truncate};

const INTEGER_BYTES_LIMIT: usize = 32;
const NATIVE_ALIGNMENT: usize = 8;

pub(super) fn install(library: &Library<'_>) -> mlua::Result<()> {
    library.add("pack", |args, budget| args.lua.create_string(pack(args, budget)?))?;
    library.add("unpack", unpack)?;
    library.add("size", size)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Signed,
    Unsigned,
    Float,
    Padding,
    /// A string of a fixed size. Size zero stands for the whole string, or for the preceding number.
    Characters,
    /// A string that ends with a zero byte.
    Terminated,
}

/// Reads the fields of a format string.
struct Format<'a> {
    args: &'a Arguments<'a>,
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    fn new(args: &'a Arguments<'a>, text: &'a [u8], budget: &Budget) -> mlua::Result<Self> {
        budget.charge(text.len())?;
        Ok(Self { args, rest: text, is_big_endian: false, alignment: 1 })
    }

    /// Returns the kind and the size of the next field.
    fn next_field(&mut self) -> mlua::Result<Option<(Kind, usize)>> {
        while let Some(&option) = self.rest.split_off_first().filter(|option| **option != 0) {
            let integer = if option.is_ascii_lowercase() { Kind::Signed } else { Kind::Unsigned };
            return Ok(Some(match option {
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'l' | b'L' | b'T' => (integer, 8),
                b'i' | b'I' => match self.number_or(4)? {
                    size @ ..=INTEGER_BYTES_LIMIT => (integer, size),
                    size => {
                        let text =
                            format!("integral size {size} is larger than limit of {INTEGER_BYTES_LIMIT}");
                        return Err(Error::runtime(text));
                    }
                },
                b'f' => (Kind::Float, 4),
                b'd' => (Kind::Float, 8),
                b'x' => (Kind::Padding, 1),
                b'c' => (Kind::Characters, self.number_or(1)?),
                b's' => (Kind::Terminated, 0),
                _ => {
                    self.apply_control(option)?;
                    continue;
                }
            }));
        }
        Ok(None)
    }

    fn apply_control(&mut self, option: u8) -> mlua::Result<()> {
        match option {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = option == b'>',
            b'!' => {
                self.alignment = self.number_or(NATIVE_ALIGNMENT)?;
                if !self.alignment.is_power_of_two() {
                    return Err(Error::runtime(format!("alignment {} is not a power of 2", self.alignment)));
                }
            }
            _ => {
                return Err(self.args.invalid(0, &format!("invalid format option '{}'", char::from(option))));
            }
        }
        Ok(())
    }

    fn number_or(&mut self, default: usize) -> mlua::Result<usize> {
        let (digits, rest) =
            self.rest.split_at(self.rest.iter().take_while(|it| it.is_ascii_digit()).count());
        self.rest = rest;
        match String::from_utf8_lossy(digits).parse::<i32>() {
            Ok(number) => Ok(number as usize),
            Err(_) if digits.is_empty() => Ok(default),
            Err(_) => Err(Error::runtime("integral size overflow")),
        }
    }

    /// Returns the number of bytes that align a field at `offset`.
    fn padding(&self, offset: usize, kind: Kind, size: usize) -> usize {
        if size == 0 || kind == Kind::Characters {
            return 0;
        }
        let alignment = size.min(self.alignment);
        (alignment - (offset & (alignment - 1))) & (alignment - 1)
    }

    /// Converts between little-endian bytes and the byte order of the format.
    fn reorder(&self, bytes: &mut [u8]) {
        if self.is_big_endian {
            bytes.reverse();
        }
    }
}

fn pack(args: &Arguments<'_>, budget: &Budget) -> mlua::Result<Vec<u8>> {
    let text = args.string(0)?.as_bytes();
    let mut format = Format::new(args, &text, budget)?;
    let mut out = Output::new(budget);
    let mut index = 0;
    while let Some((kind, size)) = format.next_field()? {
        let mut bytes = [0; INTEGER_BYTES_LIMIT];
        out.put(&bytes[..format.padding(out.bytes.len(), kind, size)])?;
        index += usize::from(kind != Kind::Padding);
        let bits = match kind {
            Kind::Padding => 0,
            Kind::Float if size == 4 => (args.number(index)? as f32).to_bits().into(),
            Kind::Float => args.number(index)?.to_bits(),
            Kind::Signed | Kind::Unsigned => match args.number(index)? {
                number if number < 0.0 => truncate(number) as u64,
                number => number as u64,
            },
            Kind::Characters | Kind::Terminated => {
                let string = args.string(index)?.as_bytes();
                let part = string.get(..if size == 0 { string.len() } else { size });
                out.put(part.ok_or_else(|| args.invalid(index + 1, "string too short"))?)?;
                out.put(if kind == Kind::Terminated { b"\0" } else { b"" })?;
                continue;
            }
        };
        bytes[..8].copy_from_slice(&bits.to_le_bytes());
        format.reorder(&mut bytes[..size]);
        out.put(&bytes[..size])?;
    }
    Ok(out.bytes)
}

/// Returns the values and the position after them.
fn unpack(args: &Arguments<'_>, budget: &Budget) -> mlua::Result<MultiValue> {
    let text = args.string(0)?.as_bytes();
    let data = args.string(1)?.as_bytes();
    let mut format = Format::new(args, &text, budget)?;
    let offset = usize::try_from(args.integer_or(2, 1)?).ok().and_then(|position| position.checked_sub(1));
    let mut offset = offset.ok_or_else(|| args.invalid(2, "offset must be 1 or greater"))?;
    let mut values = MultiValue::new();
    while let Some((kind, mut size)) = format.next_field()? {
        offset += format.padding(offset, kind, size);
        let too_short = || args.invalid(1, "data string too short");
        let rest = data.get(offset..).ok_or_else(too_short)?;
        if kind == Kind::Terminated {
            size = 1 + memchr::memchr(0, rest).ok_or_else(|| Error::runtime("unfinished string in data"))?;
        } else if kind == Kind::Characters && size == 0 {
            let previous = values.pop_back().as_ref().and_then(number_of);
            size = truncate(previous.ok_or_else(|| Error::runtime("format 'c0' needs a previous size"))?)
                as usize;
        }
        let field = rest.get(..size).ok_or_else(too_short)?;
        budget.charge(size)?;
        offset += size;
        values.push_back(match kind {
            Kind::Padding => continue,
            Kind::Characters => Value::String(args.lua.create_string(field)?),
            Kind::Terminated => Value::String(args.lua.create_string(&field[..size - 1])?),
            _ => Value::Number(read_number(&format, kind, field)),
        });
        if values.len() > RESULTS_LIMIT {
            return Err(Error::runtime("stack overflow (too many results)"));
        }
    }
    values.push_back(Value::Number(offset as f64 + 1.0));
    Ok(values)
}

fn read_number(format: &Format<'_>, kind: Kind, field: &[u8]) -> f64 {
    let mut bytes = [0; INTEGER_BYTES_LIMIT];
    bytes[..field.len()].copy_from_slice(field);
    format.reorder(&mut bytes[..field.len()]);
    let bits = u64::from_le_bytes(std::array::from_fn(|index| bytes[index]));
    match (kind, field.len()) {
        (Kind::Float, 4) => f32::from_bits(bits as u32).into(),
        (Kind::Float, _) => f64::from_bits(bits),
        (Kind::Signed, len @ 1..) => {
            let unused_bits = 64 - 8 * len.min(8);
            ((bits << unused_bits) as i64 >> unused_bits) as f64
        }
        _ => bits as f64,
    }
}

fn size(args: &Arguments<'_>, budget: &Budget) -> mlua::Result<f64> {
    let text = args.string(0)?.as_bytes();
    let mut format = Format::new(args, &text, budget)?;
    let mut total = 0;
    while let Some((kind, size)) = format.next_field()? {
        match (kind, size) {
            (Kind::Terminated, _) => return Err(args.invalid(0, "option 's' has no fixed size")),
            (Kind::Characters, 0) => return Err(args.invalid(0, "option 'c0' has no fixed size")),
            _ => total += format.padding(total, kind, size) + size,
        }
    }
    Ok(total as f64)
}
