//! The leader's task, which keeps the entry `rates` fresh.

use crate::shards::Shards;
use std::time::Duration;
use tokio::{runtime::Handle, task::block_in_place, time::sleep};

const INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn keep_fresh(cache: Shards, term: u64) {
    loop {
        // The task is cancelled only at an `await`. So a step that blocks finishes first, and the next leader waits for it.
        block_in_place(|| Handle::current().block_on(refresh(&cache, term)));
        sleep(INTERVAL).await;
    }
}

async fn refresh(cache: &Shards, term: u64) {
    tracing::info!(term, "a refresh begins");
    // This stands for the call of a slow service.
    sleep(Duration::from_millis(500)).await;
    let rates = format!("the rates of term {term}");
    if let Err(error) = cache.put("rates".to_owned(), rates).await {
        tracing::warn!("cannot store the rates: {error}");
    }
    tracing::info!(term, "a refresh ends");
}
