//! A mesh with a key that shares the port of the program's own HTTP server, and tokens for clients.

use super::{Result, spawnable, until};
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, Uri};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioIo};
use maia::key::{self, ClientToken, Key, Keys, Scope, TokenError};
use maia::tokio::{Connection, Connector, HttpTransport, Mesh, SystemClock, Tls, identity};
use maia::wire::Peer;
use maia::{Config, Driver, Rng};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, UNIX_EPOCH};
use tokio::net::{TcpListener, TcpStream};
use tower_service::Service;

/// A key and a token as users have stored them.
const KEY: &str = "amk1-a4dqobyha4dqobyha4dqobyha4dqobyha4dqobyha4dqobyha4duxmdp";
const TOKEN: &str =
    "amc.ci.run-models.7abe3c5d.kawadwtomiyfvrpepbk2e3zqanzb6aiuta45wee3c6l5atqctsfa";
const EXPIRING_TOKEN: &str =
    "amc.ci.run.7abe3c5d.1800000000.46iidcbzvh5ivrkb2jfsyx2db4intt2za2ajtt6gwxawcvekfnaq";

#[test]
fn stored_keys_and_tokens_stay_valid() -> Result {
    let key: Key = KEY.parse()?;
    assert_eq!(
        (key.expose().as_str(), key.id().to_string().as_str()),
        (KEY, "7abe3c5d")
    );
    assert_eq!(format!("{key:?} {:?}", key.id()), "Key(7abe3c5d) 7abe3c5d");
    assert_eq!(Key::from_shared_secret([7; 32]).expose(), KEY);
    let keys = Keys::from(key.clone());
    assert_eq!(keys.sign_token("ci", [Scope::Run, Scope::Models])?, TOKEN);
    let token: ClientToken = keys.verify_token(TOKEN).expect("the key has signed it");
    assert_eq!((token.name.as_str(), token.key), ("ci", key.id()));
    assert_eq!(token.scopes, BTreeSet::from([Scope::Run, Scope::Models]));
    assert_eq!(keys.verify_token(&TOKEN.replace("run", "read")), None);

    let both: Keys = format!("{KEY},{}", Key::generate().expose()).parse()?;
    assert!(both.ids().count() == 2 && both.expose().starts_with(KEY));
    assert!(both.id_list().starts_with("7abe3c5d,"));
    Ok(())
}

#[test]
fn a_stored_token_with_an_end_is_valid_until_then() -> Result {
    let keys: Keys = KEY.parse()?;
    let end = UNIX_EPOCH + Duration::from_secs(1_800_000_000);
    assert_eq!(
        keys.sign_expiring_token("ci", [Scope::Run], end)?,
        EXPIRING_TOKEN
    );
    assert_eq!(
        keys.verify_token_at(EXPIRING_TOKEN, UNIX_EPOCH)?.expires,
        Some(end)
    );
    assert_eq!(
        keys.verify_token_at(EXPIRING_TOKEN, end),
        Err(TokenError::Expired(end))
    );
    assert_eq!(
        keys.verify_token_at("amc.ci", end),
        Err(TokenError::NotSigned)
    );
    assert_eq!(keys.verify_token(EXPIRING_TOKEN), None);
    Ok(())
}

#[test]
fn a_scope_has_a_name() -> Result {
    for (scope, name) in [
        (Scope::Run, "run"),
        (Scope::Models, "models"),
        (Scope::Read, "read"),
    ] {
        assert_eq!((scope.as_str(), scope.to_string().as_str()), (name, name));
        assert_eq!(name.parse::<Scope>(), Ok(scope));
    }
    let unknown = "write"
        .parse::<Scope>()
        .expect_err("there is no such scope");
    assert_eq!(unknown.field(), "scope");
    Ok(())
}

/// Answers nodes, and tells all other clients whether they have the key.
async fn respond(
    mesh: &Mesh,
    peer: Peer,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let answer = mesh.answer(peer, request).await;
    let own = |request: Request<Incoming>| {
        let text = format!("{} {}", request.uri().path(), peer.is_verified);
        Response::new(text.into())
    };
    Ok(answer.unwrap_or_else(own))
}

async fn serve_connection(mesh: Mesh, tls: Tls, stream: TcpStream) -> Result {
    let address = stream.peer_addr()?.ip();
    let connection = tls.accept(stream).await?;
    let is_verified = connection.is_verified();
    let peer = Peer {
        address,
        is_verified,
    };
    let service = service_fn(|request| respond(&mesh, peer, request));
    let connection = TokioIo::new(connection);
    let served = http1::Builder::new().serve_connection(connection, service);
    Ok(served.await?)
}

async fn serve(mesh: Mesh, tls: Tls, listener: TcpListener) {
    while let Ok((stream, _)) = listener.accept().await {
        tokio::spawn(serve_connection(mesh.clone(), tls.clone(), stream));
    }
}

fn config() -> Config {
    Config {
        gossip_interval: Duration::from_millis(50),
        ..Config::default()
    }
}

#[tokio::test]
async fn nodes_with_the_key_share_the_port_of_the_program() -> Result {
    let key = Key::generate();
    let keys = Keys::from(key.clone());
    let tls = Tls::new(&keys);
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let me = identity("ana", listener.local_addr()?)?;
    let url = me.url.clone();
    let ana = spawnable(Mesh::join_with_key(config(), me, &keys)).await?;
    tokio::spawn(serve(ana.clone(), tls.clone(), listener));
    let view = ana.node().view();
    let metadata = view.me().expect("it runs").metadata();
    assert_eq!(metadata.get(key::METADATA), Some(keys.id_list().as_str()));
    assert!(key::ids(metadata).eq([key.id().to_string().as_str()]));

    let uri: Uri = format!("{url}/hello").parse()?;
    for (tls, text) in [(None, "/hello false"), (Some(tls.clone()), "/hello true")] {
        let tcp = HttpConnector::new();
        let connector = Connector { tcp, tls };
        let client = Client::builder(TokioExecutor::new()).build::<_, Full<Bytes>>(connector);
        let body = client.get(uri.clone()).await?.into_body().collect().await?;
        assert_eq!(body.to_bytes(), text);
    }

    // A node that the program drives itself.
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let me = identity("bob", listener.local_addr()?)?;
    let transport = HttpTransport::new([url.clone()], Arc::new(AtomicBool::new(true)));
    let with_key = Config {
        seeds: vec![url],
        requires_key: true,
        ..config()
    };
    let (clock, rng) = (SystemClock::start(), Rng::from_seed(7));
    let (driver, bob) = Driver::new(with_key, me, transport.with_tls(&tls), clock, rng)?;
    tokio::spawn(driver.run());
    until("the node joins", || bob.view().members.len() == 2).await;
    bob.shutdown();
    Ok(())
}

/// Opens a connection with `connector`, as an HTTP client does.
async fn connect<C>(connector: &mut C, to: &Uri) -> Result<Connection, C::Error>
where
    C: Service<Uri, Response = TokioIo<Connection>>,
{
    poll_fn(|context| connector.poll_ready(context)).await?;
    connector.call(to.clone()).await.map(TokioIo::into_inner)
}

#[tokio::test]
async fn a_connection_names_its_key() -> Result {
    let (old, new) = (Key::generate(), Key::generate());
    let tls = Tls::new(&old.clone().into());
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let uri: Uri = format!("http://{address}").parse()?;
    let mut connector = Connector::from(HttpConnector::new());
    connector.tls = Some(tls.clone().calling_plain());
    for key in [&old, &new] {
        tls.set_keys(&key.clone().into());
        assert!(tls.has(key.id()) && tls.keys().ids().eq([key.id()]));
        let accept = async { tls.accept(listener.accept().await?.0).await };
        let (accepted, connected) = tokio::join!(accept, connect(&mut connector, &uri));
        let (accepted, connected) = (accepted?, connected?);
        assert_eq!(
            (accepted.key(), connected.key()),
            (Some(key.id()), Some(key.id()))
        );
        assert_eq!(connected.tcp().peer_addr()?, address);
    }
    let plain = Connection::from(TcpStream::connect(address).await?);
    assert!(!plain.is_verified() && plain.key().is_none());
    Ok(())
}
