//! Splits a stream at random places, as a network does.

use maia::Rng;

/// Splits `stream` into packets that are not empty. The same seed gives the same places.
pub fn split(mut stream: &[u8], seed: u8) -> Vec<&[u8]> {
    let mut rng = Rng::from_seed(seed.into());
    // Long streams get long packets, because a parser may read an incomplete line again after each one.
    let longest = [1, 3, 16, 200][usize::from(seed % 4)].max(stream.len() / 64);
    let mut packets = Vec::new();
    while !stream.is_empty() {
        let (packet, rest) = stream.split_at(stream.len().min(1 + rng.below(longest)));
        packets.push(packet);
        stream = rest;
    }
    packets
}
