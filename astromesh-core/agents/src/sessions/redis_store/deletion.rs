//! Finds and deletes sessions on the server.

use super::{RedisStore, is_forbidden};
use crate::sessions::store::Deletion;
use astromesh_core::api::DataToDelete;
use redis::streams::StreamInfoGroupsReply;
use redis::{RedisResult, pipe};
use std::collections::BTreeMap;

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
        let mut refusal = None;
        for sessions in self.session_names().await?.chunks(AT_ONCE) {
            let mut sets = pipe();
            let mut groups = pipe();
            groups.ignore_errors();
            for (session, _) in sessions {
                sets.sismember(self.client_set_key(session), client);
                groups.xinfo_groups(self.key(session));
            }
            let sets: Vec<bool> = self.send(&sets, true).await?;
            let groups: Vec<RedisResult<StreamInfoGroupsReply>> = self.send(&groups, true).await?;
            let mut own = Vec::new();
            for (((session, has_set), mut is_own), groups) in sessions.iter().zip(sets).zip(groups)
            {
                match groups {
                    Ok(reply) => {
                        is_own |= reply.groups.iter().any(|group| group.name == client);
                        deletion.unnamed_sessions += u64::from(!has_set && reply.groups.is_empty());
                    }
                    // It was evicted, or another node has deleted it. This error has no code.
                    Err(error) if error.detail() == Some("no such key") => {}
                    Err(error) if is_forbidden(&error, "xinfo") => {
                        // Without a set, the session may belong to this client.
                        if !has_set {
                            refusal = Some(error);
                        }
                    }
                    Err(error) => return Err(error),
                }
                if is_own {
                    own.push(session.as_str());
                }
            }
            deletion.sessions += self.delete_sessions(&own).await?;
        }
        match refusal {
            Some(error) => Err(error),
            None => Ok(deletion),
        }
    }

    /// All sessions of this mesh, and whether each has a set of clients. A set can outlast its session.
    async fn session_names(&self) -> RedisResult<Vec<(String, bool)>> {
        let (streams, sets) = (self.key(""), self.client_set_key(""));
        let mut names = BTreeMap::new();
        let mut cursor = 0_u64;
        loop {
            let mut scan = pipe();
            scan.cmd("SCAN").arg(cursor).arg("COUNT").arg(AT_ONCE);
            scan.arg("MATCH").arg("astromesh*");
            let ((next, keys),): ((u64, Vec<String>),) = self.send(&scan, true).await?;
            for key in &keys {
                if let Some(session) = key.strip_prefix(&sets) {
                    names.insert(session.to_owned(), true);
                } else if let Some(session) = key.strip_prefix(&streams) {
                    names.entry(session.to_owned()).or_insert(false);
                }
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
