//! The wire format of reconciliation requests and responses.
//!
//! Fixed-width numbers are little-endian. Data that follows bit-packed sets and digests starts at the next
//! byte boundary. When nothing differs the first request is the only one, so it must be short.

use super::Malformed;
use super::bits::{BitReader, BitWriter};
use super::sample::Sample;
use super::sketch::{SHARES, Sum};
use crate::merkle::Digests;
use crate::varint;

/// Maximum number of shared sums in one sketch: 6 MiB, enough for about 180,000 differences.
pub(super) const SUMS_LIMIT: usize = 1 << 18;

const SUM_BYTES: usize = 24;

const SHORT: Malformed = Malformed("is truncated");
const LONG: Malformed = Malformed("has trailing bytes");

#[derive(Debug, PartialEq)]
pub(super) struct Request {
    pub(super) salt: u32,
    /// The slots to compare.
    pub(super) slots: Vec<u16>,
    /// The fingerprint of the sum of those slots' cells.
    pub(super) root: u64,
    /// The digests of the groups that the slots are split into.
    pub(super) digests: Digests,
    pub(super) wanted: Wanted,
}

/// The data that the response should include in addition to the differing groups.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Wanted {
    /// Nothing, or a sample if most groups differ.
    Groups,
    /// A sample.
    Sample,
    /// A sketch of the keys in the differing groups.
    Keys,
    /// A sketch of all keys with `sums` shared sums. The slots are not split into groups.
    AllKeys { sums: usize },
}

#[derive(Debug, PartialEq)]
pub(super) enum Reply {
    /// Nothing differs.
    Equal,
    /// The listed groups differ. `rest` is the fingerprint of the sum of all other groups.
    Differing { groups: Vec<usize>, rest: u64, detail: Detail },
}

/// The information about keys in a response.
#[derive(Debug, PartialEq)]
pub(super) enum Detail {
    None,
    /// The number of keys and the bytes of a [`Sample`], both covering all groups.
    Sample {
        keys: u64,
        bytes: Vec<u8>,
    },
    /// A sketch of the keys in the differing groups.
    Sketch(Vec<Sum>),
}

impl Request {
    /// Encodes the request. `domain` is the ascending list of slots that both sides have agreed on.
    pub(super) fn encode(&self, domain: &[u16]) -> Vec<u8> {
        let Digests { bits: digest_bits, all: digests } = &self.digests;
        let (kind, number) = match self.wanted {
            Wanted::Groups => (0, digests.len()),
            Wanted::Sample => (1, digests.len()),
            Wanted::Keys => (2, digests.len()),
            Wanted::AllKeys { sums } => (3, sums),
        };
        let mut bytes = vec![kind, *digest_bits as u8];
        bytes.extend(self.salt.to_le_bytes());
        bytes.extend(self.root.to_le_bytes());
        varint::put(&mut bytes, number as u64);
        let mut bits = BitWriter::default();
        let is_all = self.slots.len() == domain.len();
        bits.number(u64::from(is_all), 1);
        if !is_all {
            let mut slots = self.slots.iter().peekable();
            let listed = domain.iter().enumerate().filter(|(_, slot)| slots.next_if_eq(slot).is_some());
            bits.set(&listed.map(|(index, _)| index).collect::<Vec<_>>(), domain.len());
        }
        digests.iter().for_each(|digest| bits.number(*digest, *digest_bits));
        bytes.extend(bits.into_bytes());
        bytes
    }

    pub(super) fn decode(bytes: &[u8], domain: &[u16]) -> Result<Self, Malformed> {
        let ([kind, digest_bits], bytes) = bytes.split_first_chunk().ok_or(SHORT)?;
        let (salt, bytes) = bytes.split_first_chunk().ok_or(SHORT)?;
        let salt = u32::from_le_bytes(*salt);
        let (root, mut bytes) = word(bytes)?;
        let number = varint::try_take(&mut bytes).and_then(|number| usize::try_from(number).ok());
        let number = number.ok_or(Malformed("has an invalid number"))?;
        let mut bits = BitReader::new(bytes);
        let slots: Vec<u16> = match bits.number(1)? {
            0 => bits.set(domain.len())?.into_iter().map(|index| domain[index]).collect(),
            _ => domain.to_vec(),
        };
        let (wanted, count) = match kind {
            0 => (Wanted::Groups, number),
            1 => (Wanted::Sample, number),
            2 => (Wanted::Keys, number),
            3 if is_valid_sum_count(number) => (Wanted::AllKeys { sums: number }, 0),
            3 => return Err(Malformed("requests a sketch of an invalid size")),
            _ => return Err(Malformed("is of an unknown kind")),
        };
        let digest_bits = u32::from(*digest_bits);
        let has_groups = matches!(wanted, Wanted::AllKeys { .. }) || count > 0;
        if slots.is_empty() || !has_groups || count > slots.len() || !(1..=u64::BITS).contains(&digest_bits) {
            return Err(Malformed("has invalid parts"));
        }
        let all = (0..count).map(|_| bits.number(digest_bits)).collect::<Result<_, _>>()?;
        if !bits.rest().is_empty() {
            return Err(LONG);
        }
        Ok(Self { salt, slots, root, digests: Digests { bits: digest_bits, all }, wanted })
    }
}

impl Reply {
    /// Encodes the response. `count` is the total number of groups.
    pub(super) fn encode(&self, count: usize) -> Vec<u8> {
        let Self::Differing { groups, rest, detail } = self else { return vec![0] };
        let mut bytes = vec![match detail {
            Detail::None => 1,
            Detail::Sample { .. } => 2,
            Detail::Sketch(_) => 3,
        }];
        bytes.extend(rest.to_le_bytes());
        let mut bits = BitWriter::default();
        bits.set(groups, count);
        bytes.extend(bits.into_bytes());
        match detail {
            Detail::None => {}
            Detail::Sample { keys, bytes: sample } => {
                bytes.extend(keys.to_le_bytes());
                bytes.extend(sample);
            }
            Detail::Sketch(sums) => {
                bytes.reserve(sums.len() * SUM_BYTES);
                for Sum { mass, moment } in sums {
                    bytes.extend(mass.to_le_bytes());
                    bytes.extend(moment.to_le_bytes());
                }
            }
        }
        bytes
    }

    /// Decodes the response to a request that had `count` groups and asked for `wanted`.
    pub(super) fn decode(bytes: &[u8], count: usize, wanted: Wanted) -> Result<Self, Malformed> {
        let (kind, bytes) = bytes.split_first().ok_or(SHORT)?;
        if *kind == 0 {
            return if bytes.is_empty() { Ok(Self::Equal) } else { Err(LONG) };
        }
        let (rest, bytes) = word(bytes)?;
        let mut bits = BitReader::new(bytes);
        let groups = bits.set(count)?;
        let bytes = bits.rest();
        let detail = match (kind, wanted) {
            (1, Wanted::Groups) if bytes.is_empty() => Detail::None,
            (2, Wanted::Groups | Wanted::Sample) => match word(bytes)? {
                (keys, bytes) if bytes.len() == Sample::BYTES => {
                    Detail::Sample { keys, bytes: bytes.to_vec() }
                }
                _ => return Err(Malformed("has a sample of the wrong size")),
            },
            (3, Wanted::Keys | Wanted::AllKeys { .. }) => Detail::Sketch(sums(bytes, groups.len())?),
            _ => return Err(Malformed("does not match the request")),
        };
        Ok(Self::Differing { groups, rest, detail })
    }
}

/// Returns whether `shared` is a valid number of shared sums for a sketch.
fn is_valid_sum_count(shared: usize) -> bool {
    (1..=SUMS_LIMIT).contains(&shared) && shared.is_multiple_of(SHARES)
}

fn word(bytes: &[u8]) -> Result<(u64, &[u8]), Malformed> {
    let (word, bytes) = bytes.split_first_chunk().ok_or(SHORT)?;
    Ok((u64::from_le_bytes(*word), bytes))
}

/// Decodes the sums of a sketch, of which the first `groups` belong to one group each.
fn sums(bytes: &[u8], groups: usize) -> Result<Vec<Sum>, Malformed> {
    let (sums, rest) = bytes.as_chunks::<SUM_BYTES>();
    if !rest.is_empty() || !sums.len().checked_sub(groups).is_some_and(is_valid_sum_count) {
        return Err(Malformed("has a sketch of the wrong size"));
    }
    let sum = |bytes: &[u8; SUM_BYTES]| {
        let (mass, moment) = bytes.split_at(8);
        let moment = moment.iter().rfold(0, |moment, byte| moment << 8 | i128::from(*byte));
        let mass = mass.iter().rfold(0, |mass, byte| mass << 8 | u64::from(*byte));
        Sum { mass, moment }
    };
    Ok(sums.iter().map(sum).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_sketch_sizes_are_rejected() {
        let request = |sums| {
            let (digests, wanted) = (Digests { bits: 1, all: Vec::new() }, Wanted::AllKeys { sums });
            Request { salt: 1, slots: vec![5], root: 2, digests, wanted }.encode(&[4, 5, 6])
        };
        assert!(Request::decode(&request(SHARES), &[4, 5, 6]).is_ok());
        for sums in [0, SHARES + 1, SUMS_LIMIT * SHARES] {
            assert!(Request::decode(&request(sums), &[4, 5, 6]).is_err(), "{sums}");
        }
        let reply = |sums| {
            let sums = vec![Sum { mass: u64::MAX, moment: i128::MIN }; sums];
            Reply::Differing { groups: vec![1, 2], rest: 3, detail: Detail::Sketch(sums) }
        };
        assert_eq!(Reply::decode(&reply(2 + SHARES).encode(3), 3, Wanted::Keys), Ok(reply(2 + SHARES)));
        for sums in [1, 2, 3] {
            assert!(Reply::decode(&reply(sums).encode(3), 3, Wanted::Keys).is_err(), "{sums}");
        }
    }

    #[test]
    fn request_needs_between_one_group_and_one_for_each_slot() {
        let domain = [4, 5, 6];
        for wanted in [Wanted::Groups, Wanted::Sample, Wanted::Keys] {
            for (slots, groups, is_valid) in
                [(2, 2, true), (3, 1, true), (2, 3, false), (2, 0, false), (0, 1, false)]
            {
                let digests = Digests { bits: 8, all: vec![7; groups] };
                let request = Request { salt: 1, slots: domain[..slots].to_vec(), root: 2, digests, wanted };
                let mut bytes = request.encode(&domain);
                assert_eq!(Request::decode(&bytes, &domain).ok(), is_valid.then_some(request));
                bytes.push(0);
                assert!(Request::decode(&bytes, &domain).is_err());
            }
        }
    }

    #[test]
    fn reply_must_have_the_wanted_detail_and_no_further_bytes() {
        let differing = |detail| Reply::Differing { groups: vec![1], rest: 3, detail };
        for (reply, expected) in [
            (Reply::Equal, [true; 3]),
            (differing(Detail::None), [true, false, false]),
            (differing(Detail::Sample { keys: 9, bytes: vec![5; Sample::BYTES] }), [true, true, false]),
            (differing(Detail::Sketch(vec![Sum::default(); 1 + SHARES])), [false, false, true]),
        ] {
            let (mut bytes, kinds) = (reply.encode(3), [Wanted::Groups, Wanted::Sample, Wanted::Keys]);
            let is_decoded = |wanted| Reply::decode(&bytes, 3, wanted).is_ok_and(|decoded| decoded == reply);
            assert_eq!(kinds.map(is_decoded), expected);
            bytes.push(0);
            assert!(kinds.into_iter().all(|wanted| Reply::decode(&bytes, 3, wanted).is_err()));
        }
    }
}
