//! Tokens for clients: they permit programs outside the mesh to send some requests.

#![expect(clippy::disallowed_types, reason = "the caller reads the clock")]

use super::{BASE32, KeyId, Keys};
use crate::values::error::Invalid;
use crate::values::id::Label;
use ring::hmac;
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The prefix of each token. It makes tokens easy to find in logs and repositories.
const PREFIX: &str = "amc";

/// What a token permits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Scope {
    /// `run`: to run agents.
    Run,
    /// `models`: to use models.
    Models,
    /// `read`: to read the state of the mesh, its events and metrics.
    Read,
    /// `users`: to say for which of its own users a request is, as a program for several people does.
    Users,
    /// `manage`: to change which models the machines have.
    Manage,
}

/// A valid token: `amc.NAME.SCOPES.KEYID.MAC`, or `amc.NAME.SCOPES.KEYID.END.MAC` if it [expires](Keys::sign_expiring_token).
///
/// A token is signed with the key of the mesh. Each node can check it, and no node has a list of tokens.
/// ```
/// use maia::key::{Key, Keys, Scope};
///
/// let keys = Keys::from(Key::generate());
/// let text = keys.sign_token("ci", [Scope::Run, Scope::Models])?;
/// assert!(text.starts_with("amc.ci.run-models."));
///
/// let token = keys.verify_token(&text).expect("the key has signed it");
/// assert_eq!(token.name.as_str(), "ci");
/// assert!(token.scopes.contains(&Scope::Run) && !token.scopes.contains(&Scope::Read));
/// assert_eq!(keys.verify_token(&text.replace("run", "read")), None);
/// # Ok::<(), maia::Invalid>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientToken {
    /// The name of the client.
    pub name: Label,
    /// What the client may do.
    pub scopes: BTreeSet<Scope>,
    /// The key that signed the token. The token is valid until the nodes drop this key.
    pub key: KeyId,
    /// When the token ceases to be valid, if it has such an end.
    pub expires: Option<SystemTime>,
}

/// Why a token is not valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TokenError {
    /// It is incomplete, or none of the keys has signed it.
    NotSigned,
    /// It was valid until this time.
    Expired(SystemTime),
}

impl Keys {
    /// Makes a token for the client `name`, signed with the last key of the list.
    ///
    /// # Errors
    /// If `name` has other characters than `[A-Za-z0-9_-]`, or more than 64; and if there are no `scopes`.
    pub fn sign_token(
        &self,
        name: &str,
        scopes: impl IntoIterator<Item = Scope>,
    ) -> Result<String, Invalid> {
        self.sign(name, &scopes.into_iter().collect(), None)
    }

    /// Makes a token that is valid until the whole second of `expires`. Only [`verify_token_at`](Self::verify_token_at) accepts it.
    ///
    /// ```
    /// use maia::key::{Key, Keys, Scope, TokenError};
    /// use std::time::{Duration, UNIX_EPOCH};
    ///
    /// let (keys, end) = (Keys::from(Key::generate()), UNIX_EPOCH + Duration::from_secs(1_900_000_000));
    /// let text = keys.sign_expiring_token("guest", [Scope::Models], end)?;
    /// assert!(keys.verify_token_at(&text, end - Duration::from_secs(1)).is_ok());
    /// assert_eq!(keys.verify_token_at(&text, end), Err(TokenError::Expired(end)));
    /// # Ok::<(), maia::Invalid>(())
    /// ```
    ///
    /// # Errors
    /// As for [`sign_token`](Self::sign_token), and if the time is before 1970.
    pub fn sign_expiring_token(
        &self,
        name: &str,
        scopes: impl IntoIterator<Item = Scope>,
        expires: SystemTime,
    ) -> Result<String, Invalid> {
        let end = expires.duration_since(UNIX_EPOCH);
        let end = end.map_err(|_| Invalid::new("expires", "expected a time after 1970"))?;
        self.sign(name, &scopes.into_iter().collect(), Some(end.as_secs()))
    }

    /// `end` is in Unix seconds.
    fn sign(
        &self,
        name: &str,
        scopes: &BTreeSet<Scope>,
        end: Option<u64>,
    ) -> Result<String, Invalid> {
        if scopes.is_empty() {
            return Err(Invalid::new("scopes", "expected at least one"));
        }
        // The other characters of a label separate the parts, or are not allowed in a bearer token.
        if Label::new(name).is_err() || name.contains(['.', ':']) {
            let reason = "expected 1 to 64 characters of A-Z a-z 0-9 _ -";
            return Err(Invalid::new("name", reason));
        }
        let scopes: Vec<&str> = scopes.iter().map(|scope| scope.as_str()).collect();
        let (scopes, key) = (scopes.join("-"), self.last());
        let end = end.map(|end| format!(".{end}")).unwrap_or_default();
        let signed = format!("{PREFIX}.{name}.{scopes}.{}{end}", key.id());
        let mac = hmac::sign(&key.token_key, signed.as_bytes());
        let mac = BASE32.encode(mac.as_ref()).to_ascii_lowercase();
        Ok(format!("{signed}.{mac}"))
    }

    /// Checks a token without an end. `None` if none of these keys has signed it, and for each token that expires.
    pub fn verify_token(&self, text: &str) -> Option<ClientToken> {
        self.read_token(text)
            .filter(|token| token.expires.is_none())
    }

    /// Checks any token at the time `now`.
    ///
    /// # Errors
    /// If none of these keys has signed it, or it has expired.
    pub fn verify_token_at(&self, text: &str, now: SystemTime) -> Result<ClientToken, TokenError> {
        let token = self.read_token(text).ok_or(TokenError::NotSigned)?;
        match token.expires {
            Some(end) if end <= now => Err(TokenError::Expired(end)),
            _ => Ok(token),
        }
    }

    fn read_token(&self, text: &str) -> Option<ClientToken> {
        let (signed, mac) = text.rsplit_once('.')?;
        let mut parts = signed.split('.');
        let (PREFIX, Some(name), Some(scopes), Some(id), end, None) = (
            parts.next()?,
            parts.next(),
            parts.next(),
            parts.next(),
            parts.next(),
            parts.next(),
        ) else {
            return None;
        };
        let mac = BASE32.decode(mac.as_bytes()).ok()?;
        let key = self.iter().find(|key| {
            let is_named = key.id().to_string() == id;
            is_named && hmac::verify(&key.token_key, signed.as_bytes(), &mac).is_ok()
        })?;
        let expires = match end {
            Some(end) => Some(UNIX_EPOCH.checked_add(Duration::from_secs(end.parse().ok()?))?),
            None => None,
        };
        // Later releases may have more scopes. Unknown ones are ignored.
        let scopes = scopes.split('-').filter_map(|scope| scope.parse().ok());
        Some(ClientToken {
            name: Label::new(name).ok()?,
            scopes: scopes.collect(),
            key: key.id(),
            expires,
        })
    }
}

impl Scope {
    const ALL: [Self; 5] = [
        Self::Run,
        Self::Models,
        Self::Read,
        Self::Users,
        Self::Manage,
    ];

    /// Its name in a token.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Run => "run",
            Self::Models => "models",
            Self::Read => "read",
            Self::Users => "users",
            Self::Manage => "manage",
        }
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Display for TokenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotSigned => "the token is incomplete, or signed with another key",
            Self::Expired(_) => "the token has expired",
        })
    }
}

impl std::error::Error for TokenError {}

impl FromStr for Scope {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let scope = Self::ALL.into_iter().find(|scope| scope.as_str() == text);
        scope.ok_or_else(|| {
            let found = crate::values::error::excerpt(text);
            Invalid::new(
                "scope",
                format!("expected run, models, read, users or manage, found {found}"),
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::Key;

    #[test]
    fn only_a_token_that_a_key_has_signed_is_valid() {
        let (old, new) = (Key::generate(), Key::generate());
        let both: Keys = format!("{},{}", old.expose(), new.expose())
            .parse()
            .expect("two keys");
        let (old, new) = (Keys::from(old), Keys::from(new));
        let text = both.sign_token("ci", [Scope::Read]).expect("a valid name");
        // The last key of the list signs, so that the first one can be dropped.
        assert!(new.verify_token(&text).is_some() && both.verify_token(&text).is_some());
        assert_eq!(old.verify_token(&text), None);
        let by_old = old.sign_token("ci", [Scope::Read]).expect("a valid name");
        assert!(both.verify_token(&by_old).is_some());

        let (signed, mac) = text.rsplit_once('.').expect("it has parts");
        for forged in [
            "",
            "amc",
            "amc....",
            signed,
            &text[..text.len() - 1],
            &format!("{signed}."),
            &text.replace("read", "run"),
            &text.replace(".ci.", ".root."),
            &text.replace("amc.", "amd."),
            &format!("{signed}.x.{mac}"),
        ] {
            assert_eq!(both.verify_token(forged), None, "{forged}");
        }
    }

    #[test]
    fn the_end_of_a_token_cannot_be_overlooked_changed_or_removed() {
        let keys = Keys::from(Key::generate());
        let end = UNIX_EPOCH + Duration::from_secs(1_900_000_000);
        let text = keys
            .sign_expiring_token("ci", [Scope::Read], end)
            .expect("a valid name");
        assert_eq!(
            keys.verify_token_at(&text, UNIX_EPOCH).map(|it| it.expires),
            Ok(Some(end))
        );
        assert_eq!(keys.verify_token(&text), None);
        for other_end in [".2900000000", ""] {
            let forged = text.replace(".1900000000", other_end);
            assert_eq!(
                keys.verify_token_at(&forged, UNIX_EPOCH),
                Err(TokenError::NotSigned)
            );
        }
    }

    #[test]
    fn a_token_names_its_client() {
        let keys = Keys::from(Key::generate());
        for wrong in ["", "a.b", "a:b", "a b", &"x".repeat(65)] {
            assert!(keys.sign_token(wrong, [Scope::Run]).is_err(), "{wrong}");
        }
        assert!(keys.sign_token("ci", []).is_err());
    }
}
