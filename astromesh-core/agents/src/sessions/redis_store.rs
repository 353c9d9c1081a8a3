//! The history of sessions on a Redis or Valkey server, so that every node can continue every session.
//!
//! A session is a stream with one entry for each turn. A node adds its own entry and removes old ones by their ids, in one
//! transaction. So two nodes that run turns of a session at the same time keep both.
//!
//! A session has one key, because a server evicts keys one by one. The names of its clients are the
//! consumer groups of the stream, which a deletion can list without reading the turns. If the user
//! of the server may not create groups, the names are in a set beside the stream.

mod deletion;

use crate::run::history_message::HistoryMessage;
use crate::run::session_key::SessionKey;
use crate::sessions::attempt;
use crate::sessions::store::{Deletion, NewTurn, SessionStore, StoreResult};
use crate::sessions::turn_list::{StoredTurn, Turn, TurnId};
use arc_swap::ArcSwap;
use astromesh_core::api::DataToDelete;
use astromesh_core::config::error::ConfigError;
use astromesh_core::config::settings::{self, HttpLimits};
use redis::aio::MultiplexedConnection;
use redis::streams::{StreamId, StreamRangeReply};
use redis::{
    AsyncConnectionConfig, Client, FromRedisValue, IntoConnectionInfo, Pipeline, RedisError,
    RedisResult, pipe,
};
use secrecy::{ExposeSecret, SecretString};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

/// How long a run waits for the server, to read and again to write. There is time to replace a lost connection.
const TIMEOUT: Duration = Duration::from_secs(4);

/// How long commands are repeated during a failover. The address of the server leads to the new primary after a while.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(3);

const FAILOVER_PAUSE: Duration = Duration::from_millis(200);

/// The errors of a server that is not the primary, or still reads its data.
const NOT_READY: [&str; 4] = ["READONLY", "LOADING", "MASTERDOWN", "NOREPLICAS"];

/// How long one response may take. The server pauses while it writes to a slow disk.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The field of an entry that contains the messages of the turn as JSON.
const TURN: &str = "turn";

/// The field of an entry with the attempt that has made the turn, as JSON.
const ATTEMPT: &str = "attempt";

/// The name under which a write is tried. The name of each session contains a slash.
const PROBE: &str = "probe";

/// The longest such write. One turn that is too long for the server must not stop all usual ones.
const MAX_PROBE_BYTES: usize = 32 * 1_024;

/// The connection to the server.
#[derive(Debug)]
pub(crate) struct RedisStore {
    settings: settings::SessionStoreSettings,
    /// With the present password.
    client: ArcSwap<Client>,
    connection: Mutex<Option<MultiplexedConnection>>,
    is_available: AtomicBool,
    /// The size of the write that each run tries first. It is 0 unless the last turn was refused.
    probe_bytes: AtomicUsize,
    max_turns: usize,
    /// A session expires after this time without a turn.
    expiry_ms: i64,
}

/// An entry that a client adds to a session.
struct NewEntry<'a> {
    session: &'a str,
    client: &'a str,
    fields: Vec<(&'static str, String)>,
    trimmed: &'a [TurnId],
    expiry_ms: i64,
}

impl SessionStore for RedisStore {
    fn read<'a>(&'a self, key: &'a SessionKey, _: TurnId) -> StoreResult<'a, Vec<StoredTurn>> {
        Box::pin(async move { self.check(in_time(self.read_turns(key)).await) })
    }

    fn append<'a>(&'a self, turn: NewTurn<'a>) -> StoreResult<'a, ()> {
        Box::pin(async move {
            // A set of an earlier release must last as long as its session. This is no part of the
            // transaction, because a cluster allows only one key there.
            let mut prolong = pipe();
            prolong
                .pexpire(self.client_set_key(&name(turn.key)), self.expiry_ms)
                .ignore();
            let (result, _) = tokio::join!(
                in_time(self.add_turn(&turn)),
                in_time(self.send_once::<()>(&prolong))
            );
            self.check(result)
        })
    }

    fn delete<'a>(&'a self, data: &'a DataToDelete) -> StoreResult<'a, Deletion> {
        Box::pin(async move {
            self.delete_data(data)
                .await
                .map_err(|error| self.describe(&error))
        })
    }

    fn loss_reason(&self) -> &'static str {
        "the session store has no history of this session"
    }

    fn set_password(&self, password: Option<&SecretString>) {
        if let Ok(client) = client(&self.settings.url, password) {
            self.client.store(Arc::new(client));
        }
    }
}

impl RedisStore {
    /// Does not connect yet: a node can start before the server.
    pub(crate) fn new(
        settings: &settings::SessionStoreSettings,
        limits: &HttpLimits,
    ) -> Result<Self, ConfigError> {
        Ok(Self {
            settings: settings.clone(),
            client: ArcSwap::from_pointee(client(&settings.url, settings.password.as_ref())?),
            connection: Mutex::default(),
            is_available: AtomicBool::new(true),
            probe_bytes: AtomicUsize::new(0),
            max_turns: limits.session_messages,
            expiry_ms: i64::try_from(limits.session_timeout.as_millis()).unwrap_or(i64::MAX),
        })
    }

    /// The last turns of a session. Entries that this version cannot read are left out.
    async fn read_turns(&self, session: &SessionKey) -> RedisResult<Vec<StoredTurn>> {
        let key = self.key(&name(session));
        let mut commands = pipe();
        if self.settings.required {
            self.probe().await?;
            // No entry has this id. The command fails on a replica, before the run has acted.
            commands.xdel(&key, &["0-0"]).ignore();
        }
        commands.xrevrange_count(&key, "+", "-", self.max_turns);
        let (newest_first,): (StreamRangeReply,) = self.send(&commands, true).await?;
        let mut turns: Vec<_> = newest_first
            .ids
            .iter()
            .rev()
            .filter_map(parse_entry)
            .collect();
        let attempts = turns
            .iter()
            .filter_map(|turn| Some((turn.id, turn.attempt?)));
        for (replaced, _) in attempt::replaced(attempts) {
            turns.retain(|turn| turn.id != replaced);
            let mut remove = pipe();
            remove.xdel(&key, &[entry_id(&replaced)]).ignore();
            // If this fails, the next run tries it again.
            drop(self.send_once::<()>(&remove).await);
        }
        Ok(turns)
    }

    /// After a refused turn, writes a session that expires at once.
    async fn probe(&self) -> RedisResult<()> {
        let bytes = self.probe_bytes.load(Ordering::Relaxed);
        if bytes == 0 {
            return Ok(());
        }
        let entry = NewEntry {
            session: PROBE,
            client: PROBE,
            fields: vec![(TURN, " ".repeat(bytes))],
            trimmed: &[],
            expiry_ms: 0,
        };
        self.add_entry(&entry, true).await
    }

    async fn add_turn(&self, turn: &NewTurn<'_>) -> RedisResult<()> {
        let session = name(turn.key);
        let key = self.key(&session);
        let messages = serde_json::to_string(&turn.messages).expect("messages always make JSON");
        let mut fields = vec![(TURN, messages.clone())];
        if let Some(attempt) = turn.attempt {
            fields.push((ATTEMPT, serde_json::json!(attempt).to_string()));
        }
        let entry = NewEntry {
            session: &session,
            client: turn.client.as_str(),
            fields,
            trimmed: turn.trimmed,
            expiry_ms: self.expiry_ms,
        };
        let result = match self.add_entry(&entry, false).await {
            // The server may have added the turn before the connection closed.
            Err(error) if error.is_connection_dropped() && !is_not_ready(&error) => {
                if self
                    .has_turn(&key, turn.last_read.as_ref(), &messages)
                    .await?
                {
                    return Ok(());
                }
                self.add_entry(&entry, false).await
            }
            // After a timeout, the server may still add it.
            result => result,
        };
        let probe_bytes = match &result {
            Ok(()) => 0,
            // A request counts as used memory, so a full server can still accept a shorter one.
            Err(error) if has_code(error, &["OOM"]) => messages.len().min(MAX_PROBE_BYTES),
            Err(_) => 1,
        };
        self.probe_bytes.store(probe_bytes, Ordering::Relaxed);
        result
    }

    async fn add_entry(&self, entry: &NewEntry<'_>, is_idempotent: bool) -> RedisResult<()> {
        let key = self.key(entry.session);
        let commands = transaction(&key, entry, None);
        match self.send(&commands, is_idempotent).await {
            // The server has discarded the whole transaction.
            Err(error) if is_forbidden(&error, "xgroup") => {
                let set = self.client_set_key(entry.session);
                let commands = transaction(&key, entry, Some(set.as_str()));
                self.send(&commands, is_idempotent).await
            }
            result => result,
        }
    }

    /// Whether a turn was added after `last`. An equal turn of another run at the same time counts, too.
    async fn has_turn(&self, key: &str, last: Option<&TurnId>, turn: &str) -> RedisResult<bool> {
        let last = last.map_or("-".to_owned(), entry_id);
        let mut commands = pipe();
        commands.xrevrange(key, "+", &last);
        let (entries,): (StreamRangeReply,) = self.send(&commands, true).await?;
        let mut new = entries.ids.iter().filter(|entry| entry.id != last);
        Ok(new.any(|entry| entry.get::<String>(TURN).is_some_and(|text| text == turn)))
    }

    /// The key of a session. Names of meshes and agents contain no slash.
    fn key(&self, session: &str) -> String {
        format!("astromesh/{}/{session}", self.settings.mesh)
    }

    /// The key of the set with the clients of a session, for releases up to 0.1.6 and users without `XGROUP`.
    fn client_set_key(&self, session: &str) -> String {
        format!("astromesh-clients/{}/{session}", self.settings.mesh)
    }

    fn describe(&self, error: &RedisError) -> String {
        let advice = if has_code(error, &["OOM"]) {
            "; it is full: raise its maxmemory, or set its maxmemory-policy to volatile-lru"
        } else if has_code(error, &["MOVED", "ASK"]) {
            "; it is a cluster with several shards: use a server with one shard"
        } else {
            ""
        };
        // Each command of a transaction repeats the cause.
        let cause = match error.clone().into_server_errors().as_deref() {
            Some([(_, first), ..]) => {
                format!("{} {}", first.code(), first.details().unwrap_or_default())
            }
            _ => error.to_string(),
        };
        format!(
            "the session store {} is unavailable: {}{advice}",
            self.settings.url,
            cause.trim_end_matches('.')
        )
    }

    /// Sends the commands. If they were not run, or do no harm twice, they are sent once more on a new connection: the last one may have
    /// been closed while it was idle. During a failover they are repeated for some seconds, but only if the server was available
    /// before: otherwise each run of a long outage would wait.
    async fn send<T: FromRedisValue>(
        &self,
        commands: &Pipeline,
        are_idempotent: bool,
    ) -> RedisResult<T> {
        let began = Instant::now();
        let mut result = self.send_once(commands).await;
        let may_repeat =
            |error: &RedisError| is_not_ready(error) || (are_idempotent && error.is_io_error());
        if result.as_ref().is_err_and(may_repeat) {
            result = self.send_once(commands).await;
        }
        while self.settings.required
            && self.is_available.load(Ordering::Relaxed)
            && began.elapsed() < FAILOVER_TIMEOUT
            && result.as_ref().is_err_and(is_not_ready)
        {
            sleep(FAILOVER_PAUSE).await;
            result = self.send_once(commands).await;
        }
        result
    }

    async fn send_once<T: FromRedisValue>(&self, commands: &Pipeline) -> RedisResult<T> {
        let mut kept = self.connection.lock().await;
        let mut connection = match &*kept {
            Some(connection) => connection.clone(),
            None => {
                let config = AsyncConnectionConfig::new();
                let config = config.set_response_timeout(Some(RESPONSE_TIMEOUT));
                let client = self.client.load();
                let connection = client.get_multiplexed_async_connection_with_config(&config);
                kept.insert(connection.await?).clone()
            }
        };
        drop(kept);
        let result = commands.query_async(&mut connection).await;
        let must_reconnect = |error: &RedisError| error.is_io_error() || is_not_ready(error);
        if result.as_ref().is_err_and(must_reconnect) {
            *self.connection.lock().await = None;
        }
        result
    }

    /// Returns an error only if the history is required. Logs when the server becomes unavailable, and when it is back.
    fn check<T: Default>(&self, result: RedisResult<T>) -> Result<T, String> {
        let url = &self.settings.url;
        let was_available = self.is_available.swap(result.is_ok(), Ordering::Relaxed);
        let error = match result {
            Ok(value) => {
                if !was_available {
                    log::info!("the session store {url} is available again");
                }
                return Ok(value);
            }
            Err(error) => self.describe(&error),
        };
        if was_available {
            log::warn!("{error}");
        }
        match self.settings.required {
            true => Err(error),
            false => Ok(T::default()),
        }
    }
}

/// The transaction that adds an entry. It names the client in `client_set`, or else by a group.
fn transaction(key: &str, entry: &NewEntry<'_>, client_set: Option<&str>) -> Pipeline {
    let mut commands = pipe();
    // `Pipeline::atomic` loses the cause if the server refuses only the `EXEC`.
    commands.cmd("MULTI").ignore();
    commands.xadd(key, "*", entry.fields.as_slice()).ignore();
    if !entry.trimmed.is_empty() {
        let trimmed: Vec<String> = entry.trimmed.iter().map(entry_id).collect();
        commands.xdel(key, &trimmed).ignore();
    }
    if let Some(set) = client_set {
        commands.sadd(set, entry.client).ignore();
        commands.pexpire(set, entry.expiry_ms).ignore();
    } else {
        // It is an error to create a group that exists.
        commands.xgroup_destroy(key, entry.client).ignore();
        commands.xgroup_create(key, entry.client, "$").ignore();
    }
    commands.pexpire(key, entry.expiry_ms).ignore();
    commands.cmd("EXEC");
    commands
}

/// Whether the first error is that the user may not run `command`, which is in lower case.
fn is_forbidden(error: &RedisError, command: &str) -> bool {
    let errors = error.clone().into_server_errors();
    let Some([(_, first), ..]) = errors.as_deref() else {
        return false;
    };
    first.code() == "NOPERM" && first.details().unwrap_or_default().contains(command)
}

fn parse_entry(entry: &StreamId) -> Option<StoredTurn> {
    let messages: Turn = serde_json::from_slice(&entry.get::<Vec<u8>>(TURN)?).ok()?;
    let attempt: Vec<u8> = entry.get(ATTEMPT).unwrap_or_default();
    Some(StoredTurn {
        id: turn_id(&entry.id)?,
        messages: messages
            .into_iter()
            .map(HistoryMessage::without_empty_fields)
            .collect(),
        attempt: serde_json::from_slice(&attempt).ok(),
    })
}

/// The name of a session in its keys.
fn name(session: &SessionKey) -> String {
    format!("{}/{}", session.agent, session.stored_id)
}

fn client(url: &str, password: Option<&SecretString>) -> Result<Client, ConfigError> {
    let invalid = |error: RedisError| ConfigError::new("spec.memory.url", error);
    let mut server = url.into_connection_info().map_err(invalid)?;
    if let Some(password) = password {
        let login = server.redis_settings().clone();
        server = server.set_redis_settings(login.set_password(password.expose_secret()));
    }
    Client::open(server).map_err(invalid)
}

/// Whether nothing was run, because there is no primary at the address now.
fn is_not_ready(error: &RedisError) -> bool {
    error.is_connection_refusal() || has_code(error, &NOT_READY)
}

/// Whether the server has answered a command with one of these errors.
fn has_code(error: &RedisError, codes: &[&str]) -> bool {
    let errors = error.clone().into_server_errors();
    let mut errors = errors.iter().flat_map(|errors| errors.iter());
    errors.any(|(_, error)| match (error.code(), error.details()) {
        // It quotes the error that is its cause.
        ("EXECABORT", Some(details)) => details.split(' ').any(|word| codes.contains(&word)),
        (code, _) => codes.contains(&code),
    })
}

/// The server gives each entry two numbers as its id.
fn turn_id(id: &str) -> Option<TurnId> {
    let (time, number) = id.split_once('-')?;
    Some(TurnId(time.parse().ok()?, number.parse().ok()?))
}

fn entry_id(TurnId(time, number): &TurnId) -> String {
    format!("{time}-{number}")
}

async fn in_time<T>(result: impl Future<Output = RedisResult<T>>) -> RedisResult<T> {
    let too_late = |_| Err(std::io::Error::from(std::io::ErrorKind::TimedOut).into());
    timeout(TIMEOUT, result).await.unwrap_or_else(too_late)
}

#[cfg(test)]
#[path = "../../tests/support/redis_server.rs"]
mod redis_server;

#[cfg(test)]
mod tests;
