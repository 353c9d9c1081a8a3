use super::redis_server::RedisServer;
use super::*;
use astromesh_core::identity::client_name::ClientName;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

fn store(url: &str, mesh: &str) -> RedisStore {
    let settings = settings::SessionStoreSettings {
        url: url.to_owned(),
        password: Some("hush".into()),
        required: true,
        mesh: mesh.to_owned(),
    };
    RedisStore::new(&settings, &HttpLimits::default()).expect("a valid URL")
}

fn key() -> SessionKey {
    SessionKey::of_client("s")
}

fn client() -> ClientName {
    "eve".into()
}

/// The ids and the texts of the turns.
async fn read(store: &RedisStore) -> (Vec<TurnId>, Vec<String>) {
    let turns = store
        .read(&key(), TurnId::default())
        .await
        .expect("it is available");
    let text = |turn: &StoredTurn| turn.messages[0].parse::<String>().expect("it is text");
    turns.iter().map(|turn| (turn.id, text(turn))).unzip()
}

fn turn<'a>(key: &'a SessionKey, client: &'a ClientName, text: &str) -> NewTurn<'a> {
    NewTurn {
        key,
        client,
        messages: vec![HistoryMessage::new(&text)],
        attempt: None,
        trimmed: &[],
        last_read: None,
        last_deleted: TurnId::default(),
    }
}

async fn add(store: &RedisStore, text: &str, trimmed: &[TurnId]) {
    let added = store
        .append(NewTurn {
            trimmed,
            ..turn(&key(), &client(), text)
        })
        .await;
    added.expect("it is available");
}

async fn command<T: FromRedisValue>(store: &RedisStore, line: &str) -> T {
    let words: Vec<_> = line.split(' ').collect();
    let mut commands = pipe();
    commands.cmd(words[0]).arg(&words[1..]);
    store.send_once::<(T,)>(&commands).await.expect(line).0
}

/// The address of a server that can be replaced, as a managed Redis has one.
struct Address {
    url: String,
    leads_to: Arc<Mutex<String>>,
    /// Whether the connection of the next response closes instead.
    breaks: Arc<AtomicBool>,
    _connections: JoinSet<()>,
}

impl Address {
    async fn of(server: &RedisServer) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let leads_to = Arc::new(Mutex::new(server.url.clone()));
        let breaks = Arc::new(AtomicBool::default());
        let (target, is_broken) = (Arc::clone(&leads_to), Arc::clone(&breaks));
        let mut connections = JoinSet::new();
        connections.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                let target = target.lock().await.replace("redis://", "");
                let server = TcpStream::connect(target).await.expect("it runs");
                connections.spawn(forward(client, server, Arc::clone(&is_broken)));
            }
        });
        Self {
            url: format!("redis://{address}"),
            leads_to,
            breaks,
            _connections: connections,
        }
    }
}

async fn forward(mut client: TcpStream, mut server: TcpStream, breaks: Arc<AtomicBool>) {
    let (mut requests, mut to_client) = client.split();
    let (mut responses, mut to_server) = server.split();
    let respond = async {
        let mut bytes = [0; 4_096];
        while let Ok(length @ 1..) = responses.read(&mut bytes).await {
            let written = to_client.write_all(&bytes[..length]);
            if breaks.swap(false, Ordering::Relaxed) || written.await.is_err() {
                break;
            }
        }
    };
    tokio::select! {
        _ = tokio::io::copy(&mut requests, &mut to_server) => {}
        () = respond => {}
    }
}

/// Makes a server a replica of another one, which does not accept it: it keeps its data and rejects changes.
async fn replace(old: &RedisServer, new: &RedisServer) {
    let port = new.url.rsplit(':').next().expect("it has a port");
    let mut commands = pipe();
    commands
        .cmd("REPLICAOF")
        .arg("127.0.0.1")
        .arg(port)
        .ignore();
    let replaced: RedisResult<()> = store(&old.url, "m").send_once(&commands).await;
    replaced.expect("it is available");
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn after_a_failover_new_connections_lead_to_the_new_primary() {
    let [first, second, third] = [(); 3].map(|()| RedisServer::start());
    let address = Address::of(&first).await;
    let store = store(&address.url, "m");
    add(&store, "1", &[]).await;
    replace(&first, &second).await;
    address.leads_to.lock().await.clone_from(&second.url);
    add(&store, "2", &[]).await;
    assert_eq!(read(&store).await.1, ["2"]);
    // A run notices it before it calls its model.
    replace(&second, &third).await;
    address.leads_to.lock().await.clone_from(&third.url);
    assert!(read(&store).await.1.is_empty());
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn a_turn_is_added_once_if_the_connection_closes_before_the_response() {
    let server = RedisServer::start();
    let address = Address::of(&server).await;
    let store = store(&address.url, "m");
    add(&store, "1", &[]).await;
    for _ in 0..2 {
        let (ids, _) = read(&store).await;
        let last_read = ids.last().copied();
        address.breaks.store(true, Ordering::Relaxed);
        let added = store
            .append(NewTurn {
                last_read,
                ..turn(&key(), &client(), "2")
            })
            .await;
        added.expect("it is available");
    }
    assert_eq!(read(&store).await.1, ["1", "2", "2"]);
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn turns_that_two_nodes_add_at_the_same_time_are_both_kept() {
    let server = RedisServer::start();
    let (a, b) = (store(&server.url, "m"), store(&server.url, "m"));
    for text in ["1", "2"] {
        add(&a, text, &[]).await;
    }
    let (ids, texts) = read(&b).await;
    assert_eq!(texts, ["1", "2"]);
    // Both have read the same turns, and remove the same one.
    for (node, text) in [(&a, "3"), (&b, "4")] {
        add(node, text, &ids[..1]).await;
    }
    assert_eq!(read(&a).await.1, ["2", "3", "4"]);
    assert_eq!(read(&RedisStore { max_turns: 1, ..a }).await.1, ["4"]);
    assert!(read(&store(&server.url, "other")).await.1.is_empty());
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn sessions_expire_and_unknown_entries_are_left_out() {
    let server = RedisServer::start();
    let store = store(&server.url, "m");
    let mut entries = pipe();
    for (field, value) in [("new", "\"1\""), (TURN, "{"), (TURN, "[\"2\"]")] {
        let add = entries.cmd("XADD").arg(store.key(&name(&key()))).arg("*");
        add.arg(field).arg(value).ignore();
    }
    let added: RedisResult<()> = store.send_once(&entries).await;
    added.expect("it is available");
    assert_eq!(read(&store).await.1, ["2"]);
    let store = RedisStore {
        expiry_ms: 50,
        ..store
    };
    add(&store, "3", &[]).await;
    let expired = async { while !read(&store).await.1.is_empty() {} };
    let in_time = timeout(Duration::from_secs(30), expired).await;
    in_time.expect("it expires");
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn a_lost_connection_is_replaced() {
    let server = RedisServer::start();
    let (store, other) = (store(&server.url, "m"), store(&server.url, "m"));
    for text in ["1", "2", "3"] {
        add(&store, text, &[]).await;
        let mut kill = pipe();
        kill.cmd("CLIENT").arg(&["KILL", "TYPE", "normal"]).ignore();
        let killed: RedisResult<()> = other.send(&kill, true).await;
        killed.expect("it is available");
    }
    assert_eq!(read(&store).await.1, ["1", "2", "3"]);
}

#[tokio::test]
async fn a_server_that_never_answers_costs_seconds() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    let url = format!("redis://{address}");
    let store = store(&url, "m");
    let key = key();
    let reads = futures_util::future::join_all((0..5).map(|_| store.read(&key, TurnId::default())));
    let errors = timeout(2 * TIMEOUT, reads).await.expect("it gives up");
    for error in errors {
        let error = error.expect_err("nobody answers");
        assert!(error.contains(&url), "{error}");
    }
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn the_sessions_of_a_client_are_deleted() {
    let server = RedisServer::start();
    let (store, other_mesh) = (store(&server.url, "m"), store(&server.url, "n"));
    let key = SessionKey::of_client;
    for (store, id, client) in [
        (&store, "a/b", "eve"),
        (&store, "c", "ben"),
        (&store, "c", "eve"),
        (&store, "d", "ben"),
        (&other_mesh, "a/b", "eve"),
    ] {
        let (key, client) = (key(id), client.into());
        let added = store.append(turn(&key, &client, "1"));
        added.await.expect("it is available");
    }
    assert_eq!(
        command::<u64>(&store, "DBSIZE").await,
        4,
        "each has one key"
    );
    // Earlier releases have written these, and the server has evicted a key of two of them.
    for line in [
        "XADD astromesh/m/ana/unnamed * turn []",
        "SADD astromesh-clients/m/ana/evicted eve",
        "XADD astromesh/m/ana/old * turn []",
        "SADD astromesh-clients/m/ana/old eve",
        "EXPIRE astromesh-clients/m/ana/old 3600",
    ] {
        command::<()>(&store, line).await;
    }
    let continued = store.append(turn(&key("old"), &"ben".into(), "2")).await;
    continued.expect("it is available");
    assert!(command::<u64>(&store, "TTL astromesh-clients/m/ana/old").await > 3_600);
    let deleted = |sessions, unnamed_sessions| {
        Ok(Deletion {
            sessions,
            unnamed_sessions,
        })
    };
    let eve = DataToDelete::Client(client());
    assert_eq!(store.delete(&eve).await, deleted(3, 1));
    assert_eq!(store.delete(&eve).await, deleted(0, 1));
    let session = DataToDelete::Session {
        agent: "ana".to_owned(),
        key: "d".to_owned(),
    };
    assert_eq!(store.delete(&session).await, deleted(1, 0));
    assert_eq!(command::<u64>(&store, "DBSIZE").await, 2);
    let turns = other_mesh.read(&key("a/b"), TurnId::default()).await;
    assert_eq!(turns.map(|turns| turns.len()), Ok(1));
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn a_user_without_consumer_groups_stores_and_deletes_sessions() {
    const USER: &str = "ACL SETUSER app on >hush ~astromesh* +xadd +xdel +xrevrange +multi +exec +pexpire +sadd +sismember +scan +del";
    let server = RedisServer::start();
    let admin = store(&server.url, "m");
    command::<()>(&admin, USER).await;
    let limited = store(&server.url.replace("//", "//app@"), "m");
    add(&limited, "1", &[]).await;
    add(&limited, "2", &[]).await;
    limited.probe_bytes.store(1, Ordering::Relaxed);
    assert_eq!(read(&limited).await.1, ["1", "2"]);
    let eve = DataToDelete::Client(client());
    let deletion = limited.delete(&eve).await.expect("it is allowed");
    assert_eq!(deletion.sessions, 1);
    assert_eq!(command::<u64>(&admin, "DBSIZE").await, 0);
    // Only a consumer group names the client of this session.
    add(&admin, "3", &[]).await;
    let error = limited.delete(&eve).await.expect_err("a session remains");
    assert!(error.contains("xinfo"), "{error}");
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn a_turn_that_is_too_long_for_the_server_stops_no_other_one() {
    let server = RedisServer::start();
    let store = store(&server.url, "m");
    add(&store, "1", &[]).await;
    command::<()>(&store, "CONFIG SET maxmemory 4mb").await;
    let (key, client) = (key(), client());
    let refused = store
        .append(turn(&key, &client, &"x".repeat(5_000_000)))
        .await;
    assert!(refused.is_err());
    // The server counts the buffer of the refused request until its connection closes.
    command::<u64>(&self::store(&server.url, "m"), "CLIENT KILL TYPE normal").await;
    assert_eq!(read(&store).await.1, ["1"]);
}
