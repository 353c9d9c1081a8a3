//! The job queues of one member, by their names.

use super::Keeper;
use super::calls::Question;
use super::left_behind::LeftBehind;
use crate::runtimes::tokio::protocol_thread;
use crate::values::id::Label;
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::{Response, StatusCode};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::task::JoinSet;

/// A name has `None` while its folder is being opened.
type Queues = BTreeMap<Label, Option<Arc<Keeper>>>;

/// The jobs of this member, by their names.
#[derive(Clone, Debug, Default)]
pub(crate) struct JobsByName(Arc<Mutex<Queues>>);

/// The name of a queue that starts. It is free again if this is dropped before it is filled.
#[derive(Debug)]
pub(super) struct Reservation(JobsByName, Label);

impl JobsByName {
    fn queues(&self) -> MutexGuard<'_, Queues> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn reserve(&self, name: &Label) -> io::Result<Reservation> {
        let mut queues = self.queues();
        if queues.contains_key(name) {
            let reason = format!("this member has {name} already");
            return Err(io::Error::new(ErrorKind::AlreadyExists, reason));
        }
        queues.insert(name.clone(), None);
        Ok(Reservation(self.clone(), name.clone()))
    }

    /// Hands the jobs of all names over to other members. Returns how many no other member has taken. A further call only returns
    /// that result again.
    pub(crate) async fn hand_over(&self) -> LeftBehind {
        let mut handovers = JoinSet::new();
        for keeper in self.queues().values().flatten() {
            handovers.spawn_on(Arc::clone(keeper).hand_over(), &protocol_thread::runtime());
        }
        let mut left_behind = LeftBehind::default();
        while let Some(count) = handovers.join_next().await {
            left_behind.jobs += count.as_ref().map_or(1, |it| it.jobs);
            left_behind.at_risk += count.map_or(1, |it| it.at_risk);
        }
        left_behind
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queues().is_empty()
    }

    /// Answers another member.
    pub(crate) async fn answer(&self, body: &[u8]) -> Response<Full<Bytes>> {
        let Ok(question) = serde_json::from_slice::<Question<'_>>(body) else {
            return respond(StatusCode::BAD_REQUEST, Vec::new());
        };
        let name = Label::new(question.name).ok();
        let keeper = name.and_then(|name| self.queues().get(&name).cloned());
        let answer = match keeper {
            Some(Some(keeper)) => keeper.answer(question.call).await,
            Some(None) => Err(ErrorKind::NotConnected.into()),
            None => Err(ErrorKind::NotFound.into()),
        };
        match answer.map_err(|error| error.kind()) {
            Ok(Some(bytes)) => respond(StatusCode::OK, bytes),
            Ok(None) => respond(StatusCode::ACCEPTED, Vec::new()),
            Err(ErrorKind::NotFound) => respond(StatusCode::NOT_FOUND, Vec::new()),
            Err(_) => respond(StatusCode::SERVICE_UNAVAILABLE, Vec::new()),
        }
    }
}

impl Reservation {
    pub(super) fn fill(self, keeper: Arc<Keeper>) {
        self.0.queues().insert(self.1.clone(), Some(keeper));
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut queues = self.0.queues();
        if queues.get(&self.1).is_some_and(Option::is_none) {
            queues.remove(&self.1);
        }
    }
}

fn respond(status: StatusCode, bytes: Vec<u8>) -> Response<Full<Bytes>> {
    let mut response = Response::new(bytes.into());
    *response.status_mut() = status;
    response
}
