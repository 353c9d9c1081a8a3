//! The codes that this node has shown and accepts now.

use crate::joining::invitation_code::Code;
use crate::joining::temporary_key::KeyExchange;
use astromesh_core::api::{Spake2Answer, Spake2Request};
use maia::Url;
use maia::key::Key;
use parking_lot::{Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::Instant;

/// How long a code is valid.
pub const LASTS: Duration = Duration::from_secs(10 * 60);

/// How long a machine may take from the answer to the call with the temporary key.
const EXCHANGE_LASTS: Duration = Duration::from_secs(60);

/// How many answers a node gives for a code. With each, a machine can try one guess, and the node does not learn of a wrong one if the
/// machine does not call again.
const MAX_ANSWERS: usize = 10;

/// How many codes there are at a time. Their first letters differ.
const MAX_CODES: usize = 8;

/// The codes, the oldest first.
#[derive(Debug, Default)]
pub struct OpenCodes(Mutex<Vec<OpenCode>>);

#[derive(Debug)]
struct OpenCode {
    code: Code,
    ends: Instant,
    answers: usize,
}

/// A temporary key for one machine, and how long it is valid.
#[derive(Debug)]
pub struct Exchanged {
    /// The SPAKE2 message for the joining machine.
    pub answer: Spake2Answer,
    /// The key that both sides have derived.
    pub key: Key,
    /// How long the key is valid.
    pub lasts: Duration,
    /// Whether the code ends with this answer.
    pub is_last: bool,
}

impl OpenCodes {
    /// Makes a code for the node at `url`. If there are too many, the oldest one ends.
    pub fn add(&self, url: &Url) -> Code {
        let mut open = self.open();
        if open.len() >= MAX_CODES {
            open.remove(0);
        }
        let mut codes = std::iter::repeat_with(|| Code::generate(url.clone()));
        let is_free = |code: &Code| {
            let mut others = open.iter();
            others.all(|other| other.code.public_letter() != code.public_letter())
        };
        let code = codes
            .find(is_free)
            .expect("there are more letters than codes");
        open.push(OpenCode {
            code: code.clone(),
            ends: Instant::now() + LASTS,
            answers: 0,
        });
        code
    }

    /// Ends all codes.
    pub fn end_all(&self) {
        self.open().clear();
    }

    /// Whether there is no code.
    pub fn is_empty(&self) -> bool {
        self.open().is_empty()
    }

    /// Answers a machine that has a code. `None` if the code has ended, or the message is not one of SPAKE2.
    pub fn exchange(&self, request: &Spake2Request) -> Option<Exchanged> {
        let mut open = self.open();
        let mut codes = open.iter();
        let place = codes.position(|open| open.code.public_letter() == request.code)?;
        let exchange = KeyExchange::inviting(open[place].code.secret());
        let answer = Spake2Answer {
            message: exchange.message.clone(),
        };
        let key = exchange.finish(&request.message)?;
        let lasts = open[place].ends.duration_since(Instant::now());
        open[place].answers += 1;
        let is_last = open[place].answers >= MAX_ANSWERS;
        if is_last {
            open.remove(place);
        }
        Some(Exchanged {
            answer,
            key,
            lasts: lasts.min(EXCHANGE_LASTS),
            is_last,
        })
    }

    /// The codes that have not ended.
    fn open(&self) -> MutexGuard<'_, Vec<OpenCode>> {
        let mut open = self.0.lock();
        open.retain(|code| code.ends > Instant::now());
        open
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    /// The request of a machine with this code.
    fn request(code: &Code) -> Spake2Request {
        Spake2Request {
            code: code.public_letter().to_owned(),
            message: KeyExchange::joining(code.secret()).message,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn exchanges_end_with_the_code_and_the_oldest_code_makes_room() {
        let url = Url::new("http://192.168.1.20:8000").expect("an address");
        let codes = OpenCodes::default();
        let oldest = codes.add(&url);
        advance(LASTS - Duration::from_secs(7)).await;
        let exchanged = codes.exchange(&request(&oldest)).expect("a valid code");
        assert_eq!(exchanged.lasts, Duration::from_secs(7));
        let others: Vec<Code> = (0..MAX_CODES).map(|_| codes.add(&url)).collect();
        for code in &others {
            let exchanged = codes.exchange(&request(code)).expect("a valid code");
            assert_eq!(exchanged.lasts, EXCHANGE_LASTS);
        }
        assert_eq!(codes.open().len(), MAX_CODES);
        advance(LASTS).await;
        assert!(codes.exchange(&request(&others[0])).is_none());
        assert!(codes.is_empty());
    }
}
