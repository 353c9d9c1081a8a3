//! The history of sessions on a Redis or Valkey server, so that every node can continue every session.
//!
//! A session is a stream with one entry for each turn. A node adds its own entry and removes old ones by their ids, in one
//! transaction. So two nodes that run turns of a session at the same time keep both.

use crate::run::session_key::SessionKey;
use crate::sessions::turn_list::TurnId;
use arc_swap::ArcSwap;
use astromesh_core::api::DataToDelete;
use astromesh_core::config::error::ConfigError;
use astromesh_core::config::settings;
use astromesh_core::identity::client_name::ClientName;
use redis::aio::MultiplexedConnection;
use redis::streams::StreamRangeReply;
use redis::{
    AsyncConnectionConfig, Client, FromRedisValue, IntoConnectionInfo, Pipeline, RedisError,
    RedisResult, pipe,
};
use secrecy::{ExposeSecret, SecretString};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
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

/// How many sessions the server looks at for one answer.
const AT_ONCE: usize = 1_000;

/// The connection to the server.
#[derive(Debug)]
pub(crate) struct RedisStore {
    settings: settings::SessionStoreSettings,
    /// With the present password.
    client: ArcSwap<Client>,
    connection: Mutex<Option<MultiplexedConnection>>,
    is_available: AtomicBool,
}

impl RedisStore {
    /// Does not connect yet: a node can start before the server.
    pub(crate) fn new(settings: &settings::SessionStoreSettings) -> Result<Self, ConfigError> {
        Ok(Self {
            settings: settings.clone(),
            client: ArcSwap::from_pointee(client(&settings.url, settings.password.as_ref())?),
            connection: Mutex::default(),
            is_available: AtomicBool::new(true),
        })
    }

    /// Uses this password for new connections.
    pub(crate) fn set_password(&self, password: Option<&SecretString>) {
        if let Ok(client) = client(&self.settings.url, password) {
            self.client.store(Arc::new(client));
        }
    }

    /// The last turns of a session, the oldest first, each with its id. Entries that this version cannot read are left out.
    pub(crate) async fn read<T: DeserializeOwned>(
        &self,
        session: &SessionKey,
        max_turns: usize,
    ) -> Result<Vec<(TurnId, T)>, String> {
        let ([key, _], mut commands) = (self.keys(&name(session)), pipe());
        if self.settings.required {
            // No entry has this id. The command fails if the server accepts no changes: the run ends before its model is paid.
            commands.xdel(&key, &["0-0"]).ignore();
        }
        commands.xrevrange_count(&key, "+", "-", max_turns);
        let result = in_time(self.send(&commands, true)).await;
        let (newest_first,): (StreamRangeReply,) = self.check(result)?;
        let turns = newest_first.ids.iter().rev().filter_map(|entry| {
            let turn: Vec<u8> = entry.get(TURN)?;
            Some((turn_id(&entry.id)?, serde_json::from_slice(&turn).ok()?))
        });
        Ok(turns.collect())
    }

    /// Adds a turn, and removes those with the ids `removed`. The session expires after `expiry` without another turn. `last` is the id of
    /// the last turn that the run has read.
    pub(crate) async fn append(
        &self,
        session: &SessionKey,
        client: &ClientName,
        turn: &impl Serialize,
        removed: &[TurnId],
        last: Option<&TurnId>,
        expiry: Duration,
    ) -> Result<(), String> {
        let [key, clients] = self.keys(&name(session));
        let turn = serde_json::to_string(turn).expect("messages always make JSON");
        let expiry = i64::try_from(expiry.as_millis()).unwrap_or(i64::MAX);
        let mut commands = pipe();
        commands.atomic().xadd(&key, "*", &[(TURN, &turn)]).ignore();
        if !removed.is_empty() {
            let removed: Vec<String> = removed.iter().map(entry_id).collect();
            commands.xdel(&key, &removed).ignore();
        }
        commands.sadd(&clients, client.as_str()).ignore();
        commands.pexpire(&key, expiry).ignore();
        commands.pexpire(&clients, expiry).ignore();
        let result = in_time(async {
            match self.send(&commands, false).await {
                // The server may have added the turn before the connection closed.
                Err(error) if error.is_connection_dropped() && !is_not_ready(&error) => {
                    match self.has_turn(&key, last, &turn).await? {
                        true => Ok(()),
                        false => self.send(&commands, false).await,
                    }
                }
                // After a timeout, the server may still add it.
                result => result,
            }
        });
        self.check(result.await)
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

    /// Deletes a session, or all of a client. Returns how many there were, and how many remain whose clients are not known.
    pub(crate) async fn delete(&self, data: &DataToDelete) -> Result<(u64, u64), String> {
        let deleted = match data {
            DataToDelete::Client(client) => self.delete_client(client).await,
            DataToDelete::Session { agent, key } => {
                let deleted = self.delete_sessions(&[&format!("{agent}/{key}")]).await;
                deleted.map(|deleted| (deleted, 0))
            }
        };
        let url = &self.settings.url;
        deleted.map_err(|error| format!("the session store {url} is unavailable: {error}"))
    }

    async fn delete_client(&self, client: &ClientName) -> RedisResult<(u64, u64)> {
        let [streams, sets] = self.keys("");
        let (mut all, mut named, mut cursor) = (0, Vec::new(), 0_u64);
        loop {
            let mut scan = pipe();
            scan.cmd("SCAN").arg(cursor).arg("COUNT").arg(AT_ONCE);
            scan.arg("MATCH").arg("astromesh*");
            let ((next, keys),): ((u64, Vec<String>),) = self.send(&scan, true).await?;
            all += keys.iter().filter(|key| key.starts_with(&streams)).count();
            let sessions = keys.iter().filter_map(|key| key.strip_prefix(&sets));
            named.extend(sessions.map(str::to_owned));
            cursor = next;
            if cursor == 0 {
                break;
            }
        }
        let mut deleted = 0;
        for sessions in named.chunks(AT_ONCE) {
            let mut commands = pipe();
            for session in sessions {
                commands.sismember(format!("{sets}{session}"), client.as_str());
            }
            let is_member: Vec<bool> = self.send(&commands, true).await?;
            let sessions = sessions.iter().zip(is_member);
            let own = sessions.filter_map(|(session, is_own)| is_own.then_some(session.as_str()));
            deleted += self.delete_sessions(&own.collect::<Vec<_>>()).await?;
        }
        Ok((deleted, all.saturating_sub(named.len()) as u64))
    }

    async fn delete_sessions(&self, sessions: &[&str]) -> RedisResult<u64> {
        if sessions.is_empty() {
            return Ok(0);
        }
        let mut commands = pipe();
        for session in sessions {
            let [key, clients] = self.keys(session);
            commands.del(key).del(clients).ignore();
        }
        let deleted: Vec<u64> = self.send(&commands, true).await?;
        Ok(deleted.into_iter().sum())
    }

    /// The keys of a session: its stream, and a set with the names of its clients. Names of meshes and agents contain no slash.
    fn keys(&self, session: &str) -> [String; 2] {
        let mesh = &self.settings.mesh;
        let prefixes = ["astromesh", "astromesh-clients"];
        prefixes.map(|prefix| format!("{prefix}/{mesh}/{session}"))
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
            Err(error) => format!("the session store {url} is unavailable: {error}"),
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
    let errors = error.clone().into_server_errors();
    let mut errors = errors.iter().flat_map(|errors| errors.iter());
    error.is_connection_refusal() || errors.any(|(_, error)| NOT_READY.contains(&error.code()))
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
