//! Damaged messages: the real encoder writes a message, some bytes are changed, and the real decoder reads it.
//!
//! The checksums of TCP detect nearly all such damage, so this mostly tests the decoder. A damaged message that can
//! still be decoded has the same effect as a forged one.

use crate::values::message::{MeshRequest, Reply, RequestError};
use crate::values::rng::Rng;
use crate::wire::Endpoint;
use crate::wire::codec::{
    ASK_HEADER, decode_reply, decode_request, encode_reply, encode_request, endpoint,
};

/// Damages some bytes of `request`. `None` if it cannot be decoded any more.
pub(super) fn request(request: &MeshRequest, rng: &mut Rng) -> Option<MeshRequest> {
    let http = encode_request(request);
    let ask = http.headers().get(ASK_HEADER);
    let ask = ask.and_then(|id| id.to_str().ok());
    let body = damaged(http.body().clone(), rng);
    decode_request(endpoint(request), ask, &body).ok()
}

/// Damages some bytes of `reply`. If it cannot be decoded any more, the error is what the caller gets.
pub(super) fn reply(reply: &Reply, rng: &mut Rng) -> Result<Reply, RequestError> {
    let endpoint = match reply {
        Reply::State(_) => Endpoint::State,
        Reply::Gossip(_) => Endpoint::Gossip,
        Reply::Digest(_) => Endpoint::Exchange,
        Reply::Heartbeat { .. } => Endpoint::Heartbeat,
        Reply::Leave => Endpoint::Leave,
        Reply::Election(_) | Reply::Vote { .. } => Endpoint::Election,
        Reply::Refused(_) => return Ok(reply.clone()),
    };
    let response = encode_reply(reply);
    let status = response.status().as_u16();
    decode_reply(endpoint, status, &damaged(response.into_body(), rng))
}

/// Truncates `bytes`, or flips one to three bits.
fn damaged(mut bytes: Vec<u8>, rng: &mut Rng) -> Vec<u8> {
    if rng.chance(0.5) {
        bytes.truncate(rng.below(bytes.len()));
        return bytes;
    }
    for _ in 0..=rng.below(3) {
        let place = rng.below(bytes.len());
        if let Some(byte) = bytes.get_mut(place) {
            *byte ^= 1 << rng.below(8);
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::message::Digest;

    /// Most damaged digests are rejected, and none causes a panic.
    #[test]
    fn most_damaged_counts_are_refused() {
        let mut rng = Rng::from_seed(1);
        let digest = Digest {
            fingerprint: 7,
            rounds: vec![100, 99, 98, 60, 100],
            ..Digest::default()
        };
        let whole = MeshRequest::Digest(digest);
        let read = (0..10_000)
            .filter_map(|_| request(&whole, &mut rng))
            .filter(|read| *read != whole)
            .count();
        assert!((1..8_000).contains(&read), "{read} were read");
    }
}
