//! The context that the slots of llama.cpp share. When the running requests need more, all of them end with an error.

use serde_json::{Value, json};
use std::sync::{Arc, Mutex, Weak};
use tokio::sync::watch;

#[derive(Debug)]
pub struct SharedContext {
    pub tokens: usize,
    /// The tokens of each running request.
    running: Mutex<Vec<Weak<usize>>>,
    overflows: watch::Sender<usize>,
}

impl SharedContext {
    pub fn new(tokens: usize) -> Self {
        Self {
            tokens,
            running: Mutex::default(),
            overflows: watch::Sender::default(),
        }
    }

    pub fn error() -> Value {
        json!({"error": {"code": 500, "message": "Context size has been exceeded.", "type": "server_error"}})
    }

    /// How often it was too small.
    pub fn overflows(&self) -> usize {
        *self.overflows.borrow()
    }

    /// Holds so many tokens until the result is dropped, which ends with the next overflow. `None` if they cause one themselves.
    pub fn enter(&self, tokens: usize) -> Option<impl Future<Output = ()> + use<>> {
        let mut running = self.running.lock().unwrap();
        let held: usize = running
            .iter()
            .filter_map(|it| it.upgrade().map(|it| *it))
            .sum();
        if held + tokens > self.tokens {
            running.clear();
            self.overflows.send_modify(|count| *count += 1);
            return None;
        }
        let (share, mut overflows) = (Arc::new(tokens), self.overflows.subscribe());
        running.push(Arc::downgrade(&share));
        Some(async move {
            drop(overflows.changed().await);
            drop(share);
        })
    }
}
