//! The temporary key of two machines that know the same code, by SPAKE2.
//!
//! Each side sends one message. A program that only listens learns nothing about the code from them. A program that takes part can try one
//! code in each exchange. The messages do not prove that the other side knows the code: the TLS connection with the key does.

use data_encoding::HEXLOWER_PERMISSIVE as HEX;
use maia::key::Key;
use spake2::{Ed25519Group, Identity, Password, Spake2};

/// The roles of the two sides. The digit is the version of the exchange: sides with different ones derive different keys.
const JOINS: &[u8] = b"astromesh code 2 joins";
const INVITES: &[u8] = b"astromesh code 2 invites";

/// One side of an exchange that has begun.
pub(crate) struct KeyExchange {
    state: Spake2<Ed25519Group>,
    /// What the other side needs.
    pub(crate) message: String,
}

impl KeyExchange {
    /// For the machine that joins.
    pub(crate) fn joining(secret: &str) -> Self {
        Self::begin(secret, Spake2::start_a)
    }

    /// For the node that has shown the code.
    pub(crate) fn inviting(secret: &str) -> Self {
        Self::begin(secret, Spake2::start_b)
    }

    fn begin(
        secret: &str,
        start: impl FnOnce(&Password, &Identity, &Identity) -> (Spake2<Ed25519Group>, Vec<u8>),
    ) -> Self {
        let (joins, invites) = (Identity::new(JOINS), Identity::new(INVITES));
        let (state, message) = start(&Password::new(secret), &joins, &invites);
        Self {
            state,
            message: HEX.encode(&message),
        }
    }

    /// Returns the key. `None` if the message of the other side is not one of this protocol.
    pub(crate) fn finish(self, message: &str) -> Option<Key> {
        let message = HEX.decode(message.as_bytes()).ok()?;
        let secret = self.state.finish(&message).ok()?;
        Some(Key::from_shared_secret(secret.try_into().ok()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the ids of the keys that the two sides derive.
    fn exchange(joins: &str, invites: &str) -> (String, String) {
        let (joining, inviting) = (KeyExchange::joining(joins), KeyExchange::inviting(invites));
        let (sent, answered) = (joining.message.clone(), inviting.message.clone());
        let id = |key: Option<Key>| key.expect("a valid message").id().to_string();
        (id(joining.finish(&answered)), id(inviting.finish(&sent)))
    }

    #[test]
    fn each_exchange_has_its_own_key_and_needs_the_same_code() {
        let (first, second) = (
            exchange("K7QMU2XR", "K7QMU2XR"),
            exchange("K7QMU2XR", "K7QMU2XR"),
        );
        assert_eq!(first.0, first.1);
        assert_eq!(second.0, second.1);
        assert_ne!(first.0, second.0);
        let wrong = exchange("K7QMU2XR", "K7QMU2XS");
        assert_ne!(wrong.0, wrong.1);
    }

    #[test]
    fn other_messages_give_no_key() {
        let own = KeyExchange::joining("K7QMU2XR").message;
        for message in [
            "",
            "4",
            "42",
            "zz",
            &own,
            &"42".repeat(33),
            &"ff".repeat(33),
        ] {
            let exchange = KeyExchange::joining("K7QMU2XR");
            assert!(exchange.finish(message).is_none(), "{message}");
        }
    }
}
