//! Who may call what.
//!
//! If the mesh has a key, a client needs a token with the right scope, and a node the key itself. Without a key, the address
//! decides: callers in private networks are served, and public ones are not.

use crate::client_addr::is_sidecar;
use crate::cross_origin::is_cross_site;
use astromesh_core::api::{OutdatedToken, Refusal, Revocations};
use astromesh_core::clock;
use astromesh_core::config::settings::Api;
use data_encoding::BASE64;
use hyper::StatusCode;
use hyper::header::{AUTHORIZATION, FORWARDED, HeaderMap, HeaderName};
use maia::Label;
use maia::key::{ClientToken, KeyId, Keys, Scope, TokenError};
use maia::tokio::Tls;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::{SystemTime, UNIX_EPOCH};
use tokio::time::Instant;

const API_KEY: HeaderName = HeaderName::from_static("x-api-key");

/// What a route requires of its callers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Nothing: health checks, and messages whose signature the route checks itself.
    Anyone,
    /// A client token with this scope.
    Client(Scope),
    /// Any client token: a path where there is nothing.
    AnyClient,
    /// The key of the mesh: a call between nodes, or administration. If the mesh has no key, this admits every private
    /// address, and the handler must check whether the caller is a member or an administrator.
    MeshKey,
    /// A code, with which a machine gets the key.
    Invited,
}

/// A caller as its connection and its headers show it.
#[derive(Clone, Copy, Debug)]
pub struct HttpCaller<'a> {
    /// Its address; one of IPv4 as such.
    pub address: IpAddr,
    /// Whether it has proved that it has a key of the mesh.
    pub is_verified: bool,
    /// Whether it has proved that it has a code.
    pub is_invited: bool,
    /// Whether it runs on this machine.
    pub is_local: bool,
    /// Whether another member forwards the request. That member has judged who sent it.
    pub is_forwarded: bool,
    /// The headers of the request.
    pub headers: &'a HeaderMap,
}

impl HttpCaller<'_> {
    /// Whether it is a program of this machine. Its browser also calls for the pages of others.
    fn is_here(&self) -> bool {
        self.is_local && !is_cross_site(self.headers)
    }
}

/// The rules of one node.
#[derive(Debug)]
pub struct AccessRules {
    /// The keys that callers need. They can change.
    keys: Option<Tls>,
    is_open: bool,
    /// Whether programs on this machine need no token.
    trusts_local: bool,
    /// The names of clients whose tokens are not accepted, by the settings. They can change.
    revoked: RwLock<BTreeSet<String>>,
    /// The same by `astromeshctl key revoke` on any node.
    revocations: RwLock<Revocations>,
    revocations_hash: RwLock<String>,
    /// When the tokens of replaced keys were last used.
    outdated: Mutex<BTreeMap<(Label, KeyId), Instant>>,
}

/// Why a request is rejected, and what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// There is no token.
    #[error(
        "this mesh has a key, so clients need a token: astromeshctl key client NAME --can {} makes one; send it as Authorization: Bearer or as X-Api-Key",
        scope_name(*.0)
    )]
    NoToken(Option<Scope>),
    /// No key of this node has signed the token.
    #[error(
        "the token is incomplete, or signed with another key than this mesh has: make a new one with astromeshctl key client NAME --can {}",
        scope_name(*.0)
    )]
    InvalidToken(Option<Scope>),
    /// The operator has revoked the tokens of this client.
    #[error(
        "the tokens of the client {0} are revoked in spec.api.revoked: make one with another name"
    )]
    Revoked(Label),
    /// The same at all nodes.
    #[error(
        "the tokens of the client {0} are revoked by astromeshctl key revoke: make one with another name"
    )]
    RevokedInMesh(Label),
    /// The token had an end.
    #[error("the token has expired at {}: make a new one with astromeshctl key client {client}", clock::text(*end))]
    Expired {
        /// The name of the client.
        client: Label,
        /// When the token expired.
        end: SystemTime,
    },
    /// The token is valid, but not for this.
    #[error(
        "the token of the client {client} does not permit this: make one with astromeshctl key client {client} --can {needed}"
    )]
    MissingScope {
        /// The name of the client.
        client: Label,
        /// The scopes of the token and the one that the call needs, as the argument of `--can`.
        needed: String,
    },
    /// A client token does not make its owner a member.
    #[error(
        "the token of the client {0} does not permit this: it needs the key of the mesh (ASTROMESH_KEY)"
    )]
    NotAMember(Label),
    /// A node without the key, or an administrator.
    #[error("this mesh has a key: set ASTROMESH_KEY as on the other nodes")]
    NoKey,
    /// A caller on the internet.
    #[error(
        "{0} is a public address, and this node has no key: set ASTROMESH_KEY (astromeshctl key new), or ASTROMESH_OPEN=true if something in front authenticates"
    )]
    PublicAddress(IpAddr),
    /// Without a key, everybody in the network could delete the models of others.
    #[error(
        "without a key, only programs on the machine of a node manage its models: run the command there, or give the mesh a key (ASTROMESH_KEY)"
    )]
    NotOnThisMachine,
}

/// The scope as the argument of `--can`.
fn scope_name(needed: Option<Scope>) -> &'static str {
    needed.map_or("run,models", Scope::as_str)
}

impl Denied {
    /// The client whose token this mesh has signed, if there is one.
    pub fn client(&self) -> Option<&Label> {
        match self {
            Self::Revoked(client)
            | Self::RevokedInMesh(client)
            | Self::NotAMember(client)
            | Self::Expired { client, .. }
            | Self::MissingScope { client, .. } => Some(client),
            _ => None,
        }
    }

    /// Its kind, for the record of the request.
    pub fn refusal(&self) -> Refusal {
        match self {
            Self::NoToken(_) => Refusal::NoToken,
            Self::InvalidToken(_) => Refusal::InvalidToken,
            Self::Revoked(_) | Self::RevokedInMesh(_) => Refusal::Revoked,
            Self::Expired { .. } => Refusal::Expired,
            Self::MissingScope { .. } | Self::NotAMember(_) => Refusal::MissingScope,
            Self::NoKey | Self::PublicAddress(_) | Self::NotOnThisMachine => Refusal::Forbidden,
        }
    }

    /// 401 if other credentials help, else 403.
    pub fn status(&self) -> StatusCode {
        match self {
            Self::NoToken(_)
            | Self::InvalidToken(_)
            | Self::Revoked(_)
            | Self::RevokedInMesh(_)
            | Self::Expired { .. }
            | Self::NoKey => StatusCode::UNAUTHORIZED,
            Self::MissingScope { .. }
            | Self::NotAMember(_)
            | Self::PublicAddress(_)
            | Self::NotOnThisMachine => StatusCode::FORBIDDEN,
        }
    }
}

impl AccessRules {
    /// Takes `open` and `revoked` from the settings. Without `keys`, addresses decide.
    pub fn new(settings: &Api, keys: Option<Tls>) -> Self {
        Self {
            keys,
            is_open: settings.open,
            trusts_local: settings.trust_local,
            revoked: RwLock::new(settings.revoked.clone()),
            revocations: RwLock::default(),
            revocations_hash: RwLock::default(),
            outdated: Mutex::default(),
        }
    }

    /// Replaces the names of the clients that the settings revoke.
    pub fn revoke(&self, clients: BTreeSet<String>) {
        *self.revoked.write() = clients;
    }

    /// The names of the clients that the settings revoke.
    pub fn revoked_in_settings(&self) -> BTreeSet<String> {
        self.revoked.read().clone()
    }

    /// The revocations of the mesh, as far as this node knows them.
    pub fn revocations(&self) -> RwLockReadGuard<'_, Revocations> {
        self.revocations.read()
    }

    /// The hash of the [revocations](Self::revocations).
    pub fn revocations_hash(&self) -> String {
        self.revocations_hash.read().clone()
    }

    /// Adds revocations of the mesh, and returns the new ones.
    pub fn add_revocations(&self, more: Revocations) -> Revocations {
        let mut all = self.revocations.write();
        let new = all.merge(more);
        *self.revocations_hash.write() = all.hash();
        new
    }

    /// Whether the tokens of this client are not accepted.
    pub fn is_revoked(&self, client: &str) -> bool {
        self.revoked.read().contains(client) || self.revocations.read().is_revoked(client)
    }

    /// Why a token that was accepted no longer is. `None` if it still is.
    pub fn recheck(&self, token: &ClientToken) -> Option<Refusal> {
        if self.is_open {
            None
        } else if !self.keys.as_ref().is_some_and(|keys| keys.has(token.key)) {
            Some(Refusal::InvalidToken)
        } else if token.expires.is_some_and(|end| end <= clock::now()) {
            Some(Refusal::Expired)
        } else if self.is_revoked(token.name.as_str()) {
            Some(Refusal::Revoked)
        } else {
            None
        }
    }

    /// Whether callers at `address` can use this node at all: only a node without a key rejects some.
    pub fn admits(&self, address: IpAddr) -> bool {
        self.keys.is_some() || self.is_open || is_private(address)
    }

    /// Whether the caller needs no token, because it is a program of this machine.
    pub fn trusts(&self, caller: HttpCaller<'_>) -> bool {
        self.trusts_local && caller.is_here()
    }

    /// Whether the [revocations](Self::revocations) decide about a client with these headers: nothing else is wrong with its token.
    pub fn depends_on_revocations(&self, headers: &HeaderMap) -> bool {
        let Some(keys) = self.keys.as_ref().filter(|_| !self.is_open) else {
            return false;
        };
        let checked = self.check_token(&keys.keys(), None, headers);
        matches!(checked, Ok(_) | Err(Denied::RevokedInMesh(_)))
    }

    /// Checks a request before its body is read.
    ///
    /// Returns the token, if the client has a valid one.
    ///
    /// # Errors
    /// Why the request is rejected.
    pub fn check(
        &self,
        needed: Access,
        caller: HttpCaller<'_>,
    ) -> Result<Option<ClientToken>, Denied> {
        let is_invited = needed == Access::Invited && caller.is_invited;
        if needed == Access::Anyone || caller.is_verified || is_invited {
            return Ok(None);
        }
        let Some(keys) = self.keys.as_ref().map(Tls::keys) else {
            self.check_address(caller)?;
            let is_denied =
                needed == Access::Client(Scope::Manage) && !caller.is_here() && !self.is_open;
            return match is_denied {
                true => Err(Denied::NotOnThisMachine),
                false => Ok(None),
            };
        };
        let scope = match needed {
            Access::Client(scope) => Some(scope),
            _ => None,
        };
        let is_trusted = self.trusts(caller);
        match (needed, self.check_token(&keys, scope, caller.headers)) {
            (Access::MeshKey | Access::Invited, Ok(token)) => Err(Denied::NotAMember(token.name)),
            (Access::MeshKey | Access::Invited, Err(_)) => Err(Denied::NoKey),
            (_, Err(_)) if self.is_open => Ok(None),
            // Many programs must send some key. But an operator who has ended a token wants its program to stop.
            (_, Err(denied)) if is_trusted => match denied.refusal() {
                Refusal::Revoked | Refusal::Expired => Err(denied),
                _ => Ok(None),
            },
            (_, checked) => checked.map(Some),
        }
    }

    /// Returns the token of a client if it is valid, and for `scope`.
    fn check_token(
        &self,
        keys: &Keys,
        scope: Option<Scope>,
        headers: &HeaderMap,
    ) -> Result<ClientToken, Denied> {
        let mut tokens = tokens(headers).peekable();
        if tokens.peek().is_none() {
            return Err(Denied::NoToken(scope));
        }
        let mut checked = Err(Denied::InvalidToken(scope));
        for token in tokens {
            match keys.verify_token_at(&token, clock::now()) {
                Ok(token) => {
                    checked = Ok(token);
                    break;
                }
                Err(TokenError::Expired(end)) => {
                    // Before its end, the token is valid and shows its name.
                    if let Ok(ClientToken { name: client, .. }) =
                        keys.verify_token_at(&token, UNIX_EPOCH)
                    {
                        checked = Err(Denied::Expired { client, end });
                    }
                }
                Err(_) => {}
            }
        }
        let token = checked?;
        if self.revoked.read().contains(token.name.as_str()) {
            return Err(Denied::Revoked(token.name));
        }
        if self.revocations.read().is_revoked(token.name.as_str()) {
            return Err(Denied::RevokedInMesh(token.name));
        }
        if let Some(needed) = scope.filter(|scope| !token.scopes.contains(scope)) {
            let scopes = token.scopes.iter().chain([&needed]);
            let scopes: Vec<_> = scopes.map(ToString::to_string).collect();
            let (client, needed) = (token.name, scopes.join(","));
            return Err(Denied::MissingScope { client, needed });
        }
        if keys.ids().last() != Some(token.key) {
            let client = (token.name.clone(), token.key);
            self.outdated.lock().insert(client, Instant::now());
        }
        Ok(token)
    }

    /// Without a key, callers must be in a private network, also those for which a proxy calls.
    fn check_address(&self, caller: HttpCaller<'_>) -> Result<(), Denied> {
        let reported = reported_clients(caller.headers).filter(|_| !caller.is_forwarded);
        let mut addresses = [caller.address].into_iter().chain(reported);
        let public = addresses.find(|address| !self.admits(*address));
        public.map_or(Ok(()), |address| Err(Denied::PublicAddress(address)))
    }

    /// Returns the clients that still use a token of a key that is being replaced: any but the last one.
    pub fn outdated_tokens(&self) -> Vec<OutdatedToken> {
        let Some(keys) = self.keys.as_ref().map(Tls::keys) else {
            return Vec::new();
        };
        let is_replaced = |key| keys.ids().any(|id| id == key) && keys.ids().last() != Some(key);
        let mut outdated = self.outdated.lock();
        outdated.retain(|(client, key), _| is_replaced(*key) && !self.is_revoked(client.as_str()));
        let outdated = outdated.iter().map(|((client, key), used)| OutdatedToken {
            client: client.to_string(),
            key: key.to_string(),
            unused_seconds: used.elapsed().as_secs_f64(),
        });
        outdated.collect()
    }
}

/// Whether an address belongs to this machine or a private network: loopback, private, link-local, unique-local or shared
/// (100.64.0.0/10), or that of a sidecar.
fn is_private(address: IpAddr) -> bool {
    match address.to_canonical() {
        address if is_sidecar(address) => true,
        IpAddr::V4(v4) => {
            let [first, second, ..] = v4.octets();
            let is_shared = first == 100 && second & 0xc0 == 64;
            v4.is_loopback() || v4.is_private() || v4.is_link_local() || is_shared
        }
        IpAddr::V6(v6) => v6.is_loopback() || v6.is_unique_local() || v6.is_unicast_link_local(),
    }
}

/// The tokens in a request: after `Bearer`, as the password of HTTP Basic authentication, and in `X-Api-Key`.
fn tokens(headers: &HeaderMap) -> impl Iterator<Item = String> {
    let authorization = headers.get_all(AUTHORIZATION).iter().filter_map(|value| {
        let (scheme, credentials) = value.to_str().ok()?.split_once(' ')?;
        let credentials = credentials.trim();
        if scheme.eq_ignore_ascii_case("basic") {
            let pair = String::from_utf8(BASE64.decode(credentials.as_bytes()).ok()?).ok()?;
            return Some(pair.split_once(':')?.1.to_owned());
        }
        let is_bearer = scheme.eq_ignore_ascii_case("bearer");
        is_bearer.then(|| credentials.to_owned())
    });
    let keys = headers.get_all(API_KEY).iter();
    authorization.chain(keys.filter_map(|key| Some(key.to_str().ok()?.trim().to_owned())))
}

/// The addresses for which proxies say that they have forwarded the request.
fn reported_clients(headers: &HeaderMap) -> impl Iterator<Item = IpAddr> {
    static NAMES: [HeaderName; 3] = [
        FORWARDED,
        HeaderName::from_static("x-forwarded-for"),
        HeaderName::from_static("x-real-ip"),
    ];
    let values = NAMES.iter().flat_map(|name| headers.get_all(name));
    let texts = values.filter_map(|value| value.to_str().ok());
    texts
        .flat_map(|text| text.split([',', ';', '=', '"', ' ']))
        .filter_map(|part| {
            let with_port = part.parse().map(|address: SocketAddr| address.ip());
            with_port
                .or_else(|_| part.trim_matches(['[', ']']).parse())
                .ok()
        })
}
