//! The digest: a short summary of the members that a node knows, with two bits for each.
//!
//! A heartbeat is the number of a gossip round. If two nodes have the same records, only these numbers can differ, and
//! most of them are close to the highest one. So a digest consists of a hash of all records, the highest number, and a
//! code of two bits for each member. The code says how far the member is behind the highest number: by one of three
//! neighbouring distances, or by a distance that follows separately. A node that has other records answers with a list
//! of hashes, with some ten bytes a member.
//!
//! The decoder accepts only what the encoder writes. A wrong length, a number that is too large or a byte too many makes the
//! whole message invalid.

use crate::values::error::Invalid;
use crate::values::identity::Load;
use crate::values::message::{Digest, DigestEntry, DigestReply, LoadReport};
use crate::values::record::Timestamp;

/// The version of this encoding.
const VERSION: u8 = 1;
const SAME: u8 = 0;
const OTHER: u8 = 1;

/// The code for a lag outside of the window.
const ESCAPE: u64 = 3;
/// This nibble means that the lag follows as a separate number.
const LONG: u64 = 15;

impl Digest {
    /// Writes a request.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Writer(vec![VERSION]);
        self.write(&mut out);
        out.0
    }

    /// Parses a request of at most `most` members.
    ///
    /// # Errors
    /// If the bytes are not what [`Digest::encode`] writes; names the part.
    pub fn decode(bytes: &[u8], most: usize) -> Result<Self, Invalid> {
        decode(bytes, |input| Self::read(input, most))
    }

    fn write(&self, out: &mut Writer) {
        let base = highest(&self.rounds);
        out.bytes(&self.fingerprint.to_le_bytes());
        out.number(self.rounds.len() as u64);
        out.number(base);
        write_lags(&self.rounds, base, out);
        out.number(self.legacy_heartbeats.len() as u64);
        out.places(&self.legacy_heartbeats, |out, heartbeat| {
            out.bytes(&heartbeat.unix_seconds().to_le_bytes());
        });
        out.number(self.loads.len() as u64);
        out.places(&self.loads, |out, report| {
            out.0.push(whole_percent(report.load.cpu_percent()));
            out.0.push(whole_percent(report.load.memory_percent()));
            out.number(u64::from(report.load.active_requests()));
            out.number(base.saturating_sub(report.round));
        });
    }

    fn read(input: &mut DigestReader<'_>, most: usize) -> Result<Self, Invalid> {
        let fingerprint = u64::from_le_bytes(input.array("fingerprint")?);
        let count = input.count("members", most)?;
        let base = input.number("base")?;
        if base > MAX_ROUND {
            return Err(wrong("base", "is too large"));
        }
        let rounds = read_lags(input, count, base)?;
        if !rounds.is_empty() && highest(&rounds) < base {
            return Err(wrong("base", "is greater than every round"));
        }
        let legacy_heartbeats = input.places("legacy heartbeats", count, |input| {
            let seconds = f64::from_le_bytes(input.array("legacy heartbeats")?);
            Timestamp::from_unix_seconds(seconds)
        })?;
        let loads = input.places("loads", count, |input| {
            let [cpu, memory] = input.array("loads")?;
            let requests = u32::try_from(input.number("loads")?)
                .map_err(|_| wrong("loads", "have too many requests"))?;
            Ok(LoadReport {
                load: Load::new(f64::from(cpu), f64::from(memory), requests)?,
                round: input.round_before(base)?,
            })
        })?;
        Ok(Self {
            fingerprint,
            rounds,
            legacy_heartbeats,
            loads,
        })
    }
}

impl DigestReply {
    /// Writes an answer.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Writer(vec![VERSION]);
        match self {
            Self::Same(digest) => {
                out.0.push(SAME);
                digest.write(&mut out);
            }
            Self::Other(listed) => {
                out.0.push(OTHER);
                write_entries(listed, &mut out);
            }
        }
        out.0
    }

    /// Parses an answer of at most `most` members.
    ///
    /// # Errors
    /// If the bytes are not what [`DigestReply::encode`] writes; names the part.
    pub fn decode(bytes: &[u8], most: usize) -> Result<Self, Invalid> {
        decode(bytes, |input| match input.array("kind")? {
            [SAME] => Digest::read(input, most).map(Self::Same),
            [OTHER] => read_entries(input, most).map(Self::Other),
            _ => Err(wrong("kind", "is unknown")),
        })
    }
}

/// Reads a whole message.
fn decode<T>(
    bytes: &[u8],
    read: impl FnOnce(&mut DigestReader<'_>) -> Result<T, Invalid>,
) -> Result<T, Invalid> {
    let mut input = DigestReader(bytes);
    let [version] = input.array("version")?;
    if version != VERSION {
        let reason = format!("is {version}, expected {VERSION}");
        return Err(wrong("version", &reason));
    }
    let value = read(&mut input)?;
    match input.0 {
        [] => Ok(value),
        _ => Err(wrong("end", "is followed by more bytes")),
    }
}

/// The number of milliseconds, the shortest possible rounds, from 1970 to the year 2100.
const MAX_ROUND: u64 = 4_102_444_800_000;

fn whole_percent(percent: f64) -> u8 {
    percent.round().clamp(0.0, 255.0) as u8
}

fn wrong(field: &str, reason: &str) -> Invalid {
    Invalid::new(format!("digest.{field}"), reason)
}

/// Writes how far each round is behind `base`: a code of two bits for each, then the numbers that the codes do not cover.
fn write_lags(rounds: &[u64], base: u64, out: &mut Writer) {
    let lags = || rounds.iter().map(|round| base - round);
    let window = window(lags());
    out.number(window);
    let is_coded = |lag: &u64| (window..window + ESCAPE).contains(lag);
    let code = |lag: u64| if is_coded(&lag) { lag - window } else { ESCAPE };
    let escaped = || lags().filter(|lag| !is_coded(lag));
    out.bytes(&pack(2, lags().map(code)));
    out.bytes(&pack(4, escaped().map(|lag| lag.min(LONG))));
    escaped()
        .filter(|lag| *lag >= LONG)
        .for_each(|lag| out.number(lag));
}

fn highest(rounds: &[u64]) -> u64 {
    rounds.iter().copied().max().unwrap_or(0)
}

/// The first of the three neighbouring lags that cover the most members. They are near the median, which is far from zero if a few
/// members have a shorter gossip interval.
fn window(lags: impl Iterator<Item = u64>) -> u64 {
    let mut lags: Vec<u64> = lags.collect();
    if lags.is_empty() {
        return 0;
    }
    let middle = lags.len() / 2;
    let lowest = lags.select_nth_unstable(middle).1.saturating_sub(LONG / 2);
    let mut counts = [0_u32; LONG as usize + 2];
    for lag in lags.iter().filter_map(|lag| lag.checked_sub(lowest)) {
        if let Some(count) = usize::try_from(lag)
            .ok()
            .and_then(|lag| counts.get_mut(lag))
        {
            *count += 1;
        }
    }
    let covered = counts.windows(3).map(|three| three.iter().sum::<u32>());
    let best = (0..)
        .zip(covered)
        .max_by_key(|(first, covered)| (*covered, std::cmp::Reverse(*first)));
    lowest + best.map_or(0, |(first, _)| first)
}

fn read_lags(input: &mut DigestReader<'_>, count: usize, base: u64) -> Result<Vec<u64>, Invalid> {
    let window = input.number("window")?;
    let codes = input.take(count.div_ceil(4), "lags")?;
    let codes = || (0..count).map(|place| unpack(codes, 2, place));
    let escaped = codes().filter(|code| *code == ESCAPE).count();
    let nibbles = input.take(escaped.div_ceil(2), "escapes")?;
    let mut escapes = (0..escaped).map(|place| unpack(nibbles, 4, place));
    let mut rounds = Vec::with_capacity(count);
    for code in codes() {
        let lag = match code {
            ESCAPE => match escapes.next() {
                Some(LONG) | None => input.number("lag")?,
                Some(nibble) => nibble,
            },
            code => window.saturating_add(code),
        };
        let round = base.checked_sub(lag);
        rounds.push(round.ok_or_else(|| wrong("lag", "is greater than the base"))?);
    }
    Ok(rounds)
}

fn write_entries(listed: &[DigestEntry], out: &mut Writer) {
    let base = listed.iter().map(|one| one.round).max().unwrap_or(0);
    out.number(listed.len() as u64);
    out.number(base);
    for one in listed {
        out.bytes(&one.id_hash.to_le_bytes());
        out.bytes(&one.fingerprint.to_le_bytes());
        out.number(base - one.round);
    }
}

fn read_entries(input: &mut DigestReader<'_>, most: usize) -> Result<Vec<DigestEntry>, Invalid> {
    let count = input.count("members", most)?;
    let base = input.number("base")?;
    let mut listed = Vec::new();
    for _ in 0..count {
        let id_hash = u32::from_le_bytes(input.array("listed")?);
        let fingerprint = u32::from_le_bytes(input.array("listed")?);
        listed.push(DigestEntry {
            id_hash,
            fingerprint,
            round: input.round_before(base)?,
        });
    }
    Ok(listed)
}

/// Packs small numbers of `bits` bits each into bytes.
fn pack(bits: usize, numbers: impl Iterator<Item = u64>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (place, number) in numbers.enumerate() {
        let shift = place * bits % 8;
        match bytes.last_mut() {
            Some(last) if shift > 0 => *last |= (number as u8) << shift,
            _ => bytes.push(number as u8),
        }
    }
    bytes
}

/// The number of `bits` bits that [`pack`] has put at `place`.
fn unpack(bytes: &[u8], bits: usize, place: usize) -> u64 {
    let shifted = bytes[place * bits / 8] >> (place * bits % 8);
    u64::from(shifted) & ((1 << bits) - 1)
}

struct Writer(Vec<u8>);

impl Writer {
    fn bytes(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    /// Seven bits a byte, the lowest first; the highest bit says that more follow.
    fn number(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.0.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.0.push(number as u8);
    }

    fn places<T>(&mut self, items: &[(u32, T)], write: impl Fn(&mut Self, &T)) {
        let mut next = 0;
        for (place, item) in items {
            self.number(u64::from(place - next));
            next = place + 1;
            write(self, item);
        }
    }
}

struct DigestReader<'a>(&'a [u8]);

impl<'a> DigestReader<'a> {
    fn take(&mut self, length: usize, field: &str) -> Result<&'a [u8], Invalid> {
        let Some((taken, rest)) = self.0.split_at_checked(length) else {
            return Err(wrong(field, "is incomplete"));
        };
        self.0 = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self, field: &str) -> Result<[u8; N], Invalid> {
        let taken = self.take(N, field)?;
        taken.try_into().map_err(|_| wrong(field, "is incomplete"))
    }

    fn number(&mut self, field: &str) -> Result<u64, Invalid> {
        let mut number = 0_u64;
        for shift in (0..64).step_by(7) {
            let [byte] = self.array(field)?;
            let bits = u64::from(byte & 0x7f);
            if bits.checked_shl(shift).map(|shifted| shifted >> shift) != Some(bits) {
                break;
            }
            number |= bits << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(wrong(field, "is too large"))
    }

    /// A round, as the number of rounds that it is behind `base`.
    fn round_before(&mut self, base: u64) -> Result<u64, Invalid> {
        let round = base.checked_sub(self.number("lag")?);
        round.ok_or_else(|| wrong("lag", "is greater than the base"))
    }

    /// A count of at most `most`, which is also limited by the remaining bytes at four members a byte.
    fn count(&mut self, field: &str, most: usize) -> Result<usize, Invalid> {
        let count = self.number(field)?;
        let possible = most.min(self.0.len().saturating_mul(4));
        match usize::try_from(count) {
            Ok(count) if count <= possible => Ok(count),
            _ => Err(wrong(field, "are too many")),
        }
    }

    fn places<T>(
        &mut self,
        field: &str,
        members: usize,
        read: impl Fn(&mut Self) -> Result<T, Invalid>,
    ) -> Result<Vec<(u32, T)>, Invalid> {
        let count = self.count(field, members)?;
        let (mut items, mut next) = (Vec::new(), 0_u64);
        for _ in 0..count {
            let place = next.saturating_add(self.number(field)?);
            if place >= members as u64 {
                return Err(wrong(field, "refer to a member that does not exist"));
            }
            next = place + 1;
            items.push((place as u32, read(self)?));
        }
        Ok(items)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::rng::Rng;

    fn some(rng: &mut Rng, members: usize) -> Digest {
        let base = 1_000_000 + rng.below(1_000) as u64;
        let spread = [1, 5, 20, 2_000][rng.below(4)];
        let places = |rng: &mut Rng| {
            (0..members as u32)
                .filter(|_| rng.chance(0.1))
                .collect::<Vec<_>>()
        };
        let legacy = places(rng).into_iter().map(|place| {
            let heartbeat =
                Timestamp::from_unix_seconds(1_795_313_885.017_129_2 + f64::from(place));
            (place, heartbeat.expect("in range"))
        });
        Digest {
            fingerprint: rng.draw(),
            legacy_heartbeats: legacy.collect(),
            rounds: (0..members)
                .map(|_| base - rng.below(spread) as u64)
                .collect(),
            loads: Vec::new(),
        }
    }

    #[test]
    fn one_member_that_is_far_ahead_adds_few_bytes() {
        let mut digest = Digest {
            rounds: (0..1_000).map(|place| 50_000 + place % 3).collect(),
            ..Digest::default()
        };
        let even = digest.encode().len();
        digest.rounds[7] = 500_000;
        let bytes = digest.encode();
        assert_eq!(bytes.len(), even + 3);
        assert_eq!(Digest::decode(&bytes, 1_000), Ok(digest));
    }

    fn with_loads(rng: &mut Rng, mut digest: Digest) -> Digest {
        let base = digest.rounds.iter().copied().max().unwrap_or(0);
        for place in 0..digest.rounds.len() as u32 {
            if rng.chance(0.2) {
                let percent = rng.below(101) as f64;
                let load =
                    Load::new(percent, 100.0 - percent, rng.below(1_000) as u32).expect("in range");
                let round = base - rng.below(30) as u64;
                digest.loads.push((place, LoadReport { load, round }));
            }
        }
        digest
    }

    #[test]
    fn what_is_written_is_read() {
        let mut rng = Rng::from_seed(1);
        for members in (0..70).chain([1_000]) {
            let digest = some(&mut rng, members);
            let digest = with_loads(&mut rng, digest);
            assert_eq!(Digest::decode(&digest.encode(), 10_000), Ok(digest.clone()));
            let held = DigestReply::Same(digest);
            assert_eq!(DigestReply::decode(&held.encode(), 10_000), Ok(held));
            let listed = (0..members).map(|_| DigestEntry {
                id_hash: rng.draw() as u32,
                fingerprint: rng.draw() as u32,
                round: rng.below(100) as u64,
            });
            let held = DigestReply::Other(listed.collect());
            assert_eq!(DigestReply::decode(&held.encode(), 10_000), Ok(held));
        }
    }

    #[test]
    fn neighbouring_counts_take_two_bits_a_member() {
        let digest = Digest {
            rounds: (0..1_000).map(|n| 5_000 - n % 3).collect(),
            ..Digest::default()
        };
        assert!(
            digest.encode().len() <= 250 + 20,
            "{}",
            digest.encode().len()
        );
    }

    #[test]
    fn no_bytes_cause_a_panic_and_none_too_many_or_too_few_are_taken() {
        let mut rng = Rng::from_seed(2);
        for _ in 0..2_000 {
            let digest = some(&mut rng, 20);
            let digest = with_loads(&mut rng, digest);
            let right = digest.encode();
            for length in 0..right.len() {
                assert!(Digest::decode(&right[..length], 10_000).is_err());
            }
            let mut longer = right.clone();
            longer.push(0);
            assert!(Digest::decode(&longer, 10_000).is_err());
            let mut flipped = right;
            let place = rng.below(flipped.len());
            flipped[place] ^= 1 << rng.below(8);
            drop((
                Digest::decode(&flipped, 10_000),
                DigestReply::decode(&flipped, 10_000),
            ));
            let noise: Vec<u8> = (0..rng.below(60)).map(|_| rng.draw() as u8).collect();
            drop((
                Digest::decode(&noise, 10_000),
                DigestReply::decode(&noise, 10_000),
            ));
        }
        assert!(
            Digest::decode(
                &Digest {
                    rounds: vec![1; 11],
                    ..Digest::default()
                }
                .encode(),
                10
            )
            .is_err()
        );
    }
}
