//! Finds and deletes sessions on the server.

use super::RedisStore;
use crate::sessions::store::Deletion;
use astromesh_core::api::DataToDelete;
use redis::streams::StreamInfoGroupsReply;
use redis::{RedisResult, pipe};
use std::collections::BTreeSet;

/// How many sessions the server looks at for one answer.
const AT_ONCE: usize = 1_000;

impl RedisStore {
    /// Deletes a session, or all sessions of a client.
    pub(super) async fn delete_data(&self, data: &DataToDelete) -> RedisResult<Deletion> {
        match data {
            DataToDelete::Client(client) => self.delete_client(client.as_str()).await,
            DataToDelete::Session { agent, key } => Ok(Deletion {
                sessions: self.delete_sessions(&[&format!("{agent}/{key}")]).await?,
                unnamed_sessions: 0,
            }),
        }
    }

    async fn delete_client(&self, client: &str) -> RedisResult<Deletion> {
        let mut deletion = Deletion::default();
        for sessions in self.session_names().await?.chunks(AT_ONCE) {
            let mut sets = pipe();
            let mut groups = pipe();
            groups.ignore_errors();
            for session in sessions {
                sets.smembers(self.client_set_key(session));
                groups.xinfo_groups(self.key(session));
            }
            let sets: Vec<Vec<String>> = self.send(&sets, true).await?;
            let groups: Vec<RedisResult<StreamInfoGroupsReply>> = self.send(&groups, true).await?;
            let mut own = Vec::new();
            for ((session, mut clients), groups) in sessions.iter().zip(sets).zip(groups) {
                match groups {
                    Ok(reply) => {
                        clients.extend(reply.groups.into_iter().map(|group| group.name));
                        deletion.unnamed_sessions += u64::from(clients.is_empty());
                    }
                    // It was evicted, or another node has deleted it. This error has no code.
                    Err(error) if error.detail() == Some("no such key") => {}
                    Err(error) => return Err(error),
                }
                if clients.iter().any(|name| name == client) {
                    own.push(session.as_str());
                }
            }
            deletion.sessions += self.delete_sessions(&own).await?;
        }
        Ok(deletion)
    }

    /// All sessions of this mesh, including evicted ones whose set of clients still exists.
    async fn session_names(&self) -> RedisResult<Vec<String>> {
        let prefixes = [self.key(""), self.client_set_key("")];
        let mut names = BTreeSet::new();
        let mut cursor = 0_u64;
        loop {
            let mut scan = pipe();
            scan.cmd("SCAN").arg(cursor).arg("COUNT").arg(AT_ONCE);
            scan.arg("MATCH").arg("astromesh*");
            let ((next, keys),): ((u64, Vec<String>),) = self.send(&scan, true).await?;
            for prefix in &prefixes {
                let sessions = keys.iter().filter_map(|key| key.strip_prefix(prefix));
                names.extend(sessions.map(str::to_owned));
            }
            if next == 0 {
                return Ok(Vec::from_iter(names));
            }
            cursor = next;
        }
    }

    async fn delete_sessions(&self, sessions: &[&str]) -> RedisResult<u64> {
        if sessions.is_empty() {
            return Ok(0);
        }
        let mut commands = pipe();
        for session in sessions {
            commands.del(self.key(session));
            commands.del(self.client_set_key(session)).ignore();
        }
        let deleted: Vec<u64> = self.send(&commands, true).await?;
        Ok(deleted.into_iter().sum())
    }
}
