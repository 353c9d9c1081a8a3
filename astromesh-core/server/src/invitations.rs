//! Connections of machines that have only a code. For some minutes they may make one call: for the key of the mesh.

use maia::key::{Key, KeyId};
use maia::tokio::Tls;
use parking_lot::{Mutex, MutexGuard};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

/// How long a wrong code is answered with nothing. Of several, one waits for the other.
const DELAY: Duration = Duration::from_secs(1);

/// Enough of a connection to tell what it asks for.
const START_BYTES: usize = 1_024;

/// The codes that are valid now.
#[derive(Debug, Default)]
pub(crate) struct Invitations {
    valid: Mutex<Vec<Invitation>>,
    /// Held while a wrong code waits for its answer.
    wrong: tokio::sync::Mutex<()>,
}

#[derive(Debug)]
struct Invitation {
    key: KeyId,
    tls: Tls,
    ends: Instant,
}

/// What a connection asks for while there are codes.
pub(crate) enum Asked {
    /// To make the one call. Contains the temporary key.
    Invitation(Tls),
    /// For a key that this node does not have. It has waited.
    UnknownKey,
    /// Something else.
    Usual,
}

impl Invitations {
    /// Accepts this temporary key for some time.
    pub(crate) fn add(&self, key: Key, lasts: Duration) {
        let invitation = Invitation {
            key: key.id(),
            tls: Tls::new(&key.into()),
            ends: Instant::now() + lasts,
        };
        self.valid().push(invitation);
    }

    /// Whether this temporary key is still valid.
    pub(crate) fn accepts(&self, key: KeyId) -> bool {
        self.valid().iter().any(|invitation| invitation.key == key)
    }

    pub(crate) fn end_all(&self) {
        self.valid().clear();
    }

    /// Finds out what a new connection asks for. `members` has the keys of the mesh.
    pub(crate) async fn asked(&self, stream: &TcpStream, members: &Tls) -> Asked {
        if self.valid().is_empty() {
            return Asked::Usual;
        }
        let mut start = [0; START_BYTES];
        let Ok(length) = stream.peek(&mut start).await else {
            return Asked::Usual;
        };
        let start = &start[..length];
        let invited = self.valid().iter().find_map(|invitation| {
            Tls::asks_for(start, invitation.key).then(|| invitation.tls.clone())
        });
        if let Some(tls) = invited {
            return Asked::Invitation(tls);
        }
        if !Tls::is_member(start) || members.is_asked(start) {
            return Asked::Usual;
        }
        let _next = self.wrong.lock().await;
        sleep(DELAY).await;
        Asked::UnknownKey
    }

    fn valid(&self) -> MutexGuard<'_, Vec<Invitation>> {
        let mut valid = self.valid.lock();
        valid.retain(|invitation| invitation.ends > Instant::now());
        valid
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use maia::key::Keys;
    use tokio::net::TcpListener;

    /// What a connection of a program with this key asks for, and after how long that is known.
    async fn asked(invitations: &Invitations, members: &Tls, key: &Key) -> (Asked, Duration) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("it listens");
        let client = async {
            let client = astromesh_core::http::Client::with_key(
                Duration::from_secs(5),
                Some(Tls::new(&key.clone().into())),
            );
            let url = maia::Url::new(&format!("http://{address}")).expect("an address");
            drop(client.get::<()>(&url, "/").await);
        };
        let server = async {
            let (stream, _) = listener.accept().await.expect("a client");
            #[expect(clippy::disallowed_methods, reason = "it measures real time")]
            let start = std::time::Instant::now();
            (invitations.asked(&stream, members).await, start.elapsed())
        };
        tokio::select! {
            () = client => panic!("the server says nothing"),
            asked = server => asked,
        }
    }

    #[tokio::test]
    async fn a_code_is_worthless_after_its_time_and_a_wrong_one_waits() {
        let (member, invited, wrong) = (Key::generate(), Key::generate(), Key::generate());
        let members = Tls::new(&Keys::from(member.clone()));
        let invitations = Invitations::default();
        // Without a code, nobody waits.
        let (found, _) = asked(&invitations, &members, &wrong).await;
        assert!(matches!(found, Asked::Usual));
        invitations.add(invited.clone(), Duration::from_secs(60));
        let (found, _) = asked(&invitations, &members, &invited).await;
        assert!(matches!(found, Asked::Invitation(_)));
        let (found, _) = asked(&invitations, &members, &member).await;
        assert!(matches!(found, Asked::Usual));
        let (found, waited) = asked(&invitations, &members, &wrong).await;
        assert!(matches!(found, Asked::UnknownKey) && waited >= DELAY);
        assert!(invitations.accepts(invited.id()));
        invitations.end_all();
        assert!(!invitations.accepts(invited.id()));
        let (found, _) = asked(&invitations, &members, &invited).await;
        assert!(matches!(found, Asked::Usual));

        let invitations = Invitations::default();
        invitations.add(invited.clone(), Duration::ZERO);
        invitations.add(member, Duration::from_secs(60));
        let (found, _) = asked(&invitations, &members, &invited).await;
        assert!(matches!(found, Asked::UnknownKey));
    }
}
