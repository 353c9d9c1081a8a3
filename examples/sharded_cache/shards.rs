//! Reads and writes each key at its owners, and hands keys over when the owners change.

use crate::Error;
use crate::store::{Entry, Owners, Store};
use axum::http::{Request, header::CONTENT_TYPE};
use futures_util::future::join_all;
use http_body_util::BodyExt;
use maia::{Mesh, NodeId, View};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::time::timeout;

pub(crate) const SERVICE: &str = "cache";
const REPLICAS: usize = 2;
const BATCH_ENTRIES: usize = 64;
const REBALANCE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct Shards {
    pub(crate) mesh: Mesh,
    pub(crate) store: Arc<Store>,
    /// For the whole answer of an owner. The timeout of a `Client` ends with the head.
    pub(crate) timeout: Duration,
}

impl Shards {
    /// The newest value at any owner. One of them may be new, and still lack the key.
    pub(crate) async fn get(&self, key: &str) -> Result<Option<String>, Error> {
        let owners = owners(&self.mesh.node().view(), key);
        let entries: Vec<Option<Entry>> = self.call(&owners, "/internal/get", json!(key)).await?;
        Ok(entries.into_iter().flatten().max().map(|entry| entry.value))
    }

    /// Succeeds if any owner has the value. That owner copies it to the other one.
    pub(crate) async fn put(&self, key: String, value: String) -> Result<(), Error> {
        let owners = owners(&self.mesh.node().view(), &key);
        let written = SystemTime::now();
        let batch = json!([(key, Entry { written, value })]);
        self.call::<()>(&owners, "/internal/merge", batch).await?;
        Ok(())
    }

    /// Rebalances after each change of the members, and in between: a sender with another view may have left a key here.
    pub(crate) async fn keep_balanced(self) {
        let mut events = self.mesh.events();
        while timeout(REBALANCE_INTERVAL, events.next()).await != Ok(None) {
            self.store.remove_expired();
            if let Err(error) = self.rebalance().await {
                tracing::warn!("{error}");
            }
        }
    }

    /// Sends each entry to the owners that may lack it. The last instance has no other owner, and keeps its entries.
    pub(crate) async fn rebalance(&self) -> Result<(), Error> {
        let view = self.mesh.node().view();
        let mut batches = self.store.unconfirmed(|key| owners(&view, key));
        batches.remove(&Owners::new());
        let mut outcome = Ok(());
        for (owners, entries) in batches {
            for batch in entries.chunks(BATCH_ENTRIES) {
                let answers = self.call::<()>(&owners, "/internal/merge", json!(batch));
                if !answers.await.is_ok_and(|all| all.len() == owners.len()) {
                    outcome = Err("cannot copy some entries: an owner does not answer".into());
                    break;
                }
                self.store.confirm(batch, &owners, self.mesh.me().id());
            }
        }
        outcome
    }

    /// Calls all `owners` at once, and returns the answers that have arrived. Fails if there is none.
    async fn call<T>(&self, owners: &Owners, path: &str, body: Value) -> Result<Vec<T>, Error>
    where
        T: DeserializeOwned,
    {
        let client = self.mesh.client(SERVICE);
        let call_one = async |id: &NodeId| -> Result<T, Error> {
            let request = Request::post(path).header(CONTENT_TYPE, "application/json");
            let request = request.body(body.to_string())?;
            let response = client.to_member(id).send(request).await?;
            if !response.status().is_success() {
                return Err(format!("{id} has responded with {}", response.status()).into());
            }
            let body = response.into_body().collect().await?.to_bytes();
            Ok(serde_json::from_slice(&body)?)
        };
        let mut calls = Vec::new();
        for (id, _) in owners {
            calls.push(timeout(self.timeout, call_one(id)));
        }
        let answers = join_all(calls).await.into_iter().flatten().flatten();
        match answers.collect::<Vec<T>>() {
            none if none.is_empty() => Err("no owner of this key answers".into()),
            answers => Ok(answers),
        }
    }
}

fn owners(view: &View, key: &str) -> Owners {
    let first = view.owners(SERVICE, key).take(REPLICAS);
    first
        .map(|owner| (owner.id().clone(), owner.started_at()))
        .collect()
}
