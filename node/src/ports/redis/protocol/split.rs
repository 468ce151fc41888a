//! Finds the end of a reply that another node has encoded.

use super::number::parse_i64;

/// Removes the first reply from `replies` and returns it. If it is malformed, returns an error reply instead.
pub(crate) fn split_reply<'a>(replies: &mut &'a [u8]) -> &'a [u8] {
    try_split_reply(replies).unwrap_or(b"-UNCONFIRMED the reply of the primary cannot be read\r\n")
}

/// Removes the first reply from `replies` and returns it, unless it is incomplete or malformed.
pub(crate) fn try_split_reply<'a>(replies: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = length_of_first(replies)?;
    replies.split_off(..len)
}

fn length_of_first(replies: &[u8]) -> Option<usize> {
    let mut end = 0;
    let mut missing = 1_usize;
    while missing > 0 {
        let line = replies.get(end..)?;
        let line = &line[..=memchr::memchr(b'\n', line)?];
        let count = || usize::try_from(parse_i64(line[1..].trim_ascii_end())?).ok();
        end += line.len();
        missing -= 1;
        match line[0] {
            b'$' | b'=' => end = end.checked_add(count().map_or(0, |bytes| bytes.saturating_add(2)))?,
            b'*' | b'~' | b'>' => missing = missing.checked_add(count().unwrap_or(0))?,
            b'%' => missing = missing.checked_add(count()?.checked_mul(2)?)?,
            _ => {}
        }
    }
    Some(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_split_at_their_ends() {
        let replies = ["+OK\r\n", "$-1\r\n", "*-1\r\n", "$3\r\na\nb\r\n", "*2\r\n%1\r\n:1\r\n_\r\n*0\r\n"];
        let joined = replies.concat() + "$5\r\nab";
        let mut rest = joined.as_bytes();
        for reply in replies {
            assert_eq!(split_reply(&mut rest), reply.as_bytes());
        }
        assert!(split_reply(&mut rest).starts_with(b"-UNCONFIRMED"));
    }
}
