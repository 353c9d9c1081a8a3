//! Whether a model server is healthy, also while nobody asks it anything.

use crate::catalog::model_list::ListError;
use crate::catalog::refresh::{LIST_TIMEOUT, overdue};
use crate::health::record::{Cause, NewPause};
use crate::health::verdict;
use crate::provider::Provider;
use crate::provider::client::ProviderClient;
use astromesh_core::api::PauseScope;
use astromesh_core::http::allowed_hosts::is_public;
use hyper::Uri;
use std::time::Duration;
use tokio::net::lookup_host;
use tokio::time::{Instant, timeout};

/// How long a health check may take. If it fails, it is repeated once.
const CHECK_TIMEOUT: Duration = Duration::from_millis(1_250);

/// How long the list of an idle server at a private address is used. It is asked for sooner if somebody wants a model that no server lists.
const IDLE_TTL: Duration = Duration::from_secs(20);

/// How long the list of an idle server at a public address is used.
const PUBLIC_TTL: Duration = Duration::from_secs(10 * 60);

impl Provider {
    /// Finds out whether the server is healthy, also without requests. `is_busy` says whether there are some. Returns whether that
    /// has changed. A server at a public address belongs to others, and only requests find out.
    pub(crate) async fn check_health(&self, client: &ProviderClient, is_busy: bool) -> bool {
        let memory = async {
            if self.begin_loaded_models(Some(is_busy)) {
                self.request_loaded_models(client).await;
            }
        };
        let ((), has_changed) = tokio::join!(memory, self.check_list(client, is_busy));
        // The check also updates its models and its slots.
        client.changes.notify();
        has_changed
    }

    async fn check_list(&self, client: &ProviderClient, is_busy: bool) -> bool {
        let Ok(guard) = self.refreshing.try_lock() else {
            return false;
        };
        if !self.is_private().await {
            if self.is_stale(PUBLIC_TTL) {
                self.update_list(client).await;
            }
            return false;
        }
        let is_closed = self.refuses_connections(client).await;
        self.history.set_closed(is_closed, Instant::now());
        // Model servers write a line for each request, and none for a connection.
        if !is_busy && !is_closed && !self.must_check(Instant::now()) {
            return false;
        }
        let asked = Instant::now();
        let mut list = timeout(CHECK_TIMEOUT, self.list(client)).await;
        if is_closed && let Ok(Ok(_)) = list {
            // A server that is being stopped still answers on connections that were open.
            let reason = "accepts no connections any more".to_owned();
            list = Ok(Err(ListError::Unreachable(reason)));
        }
        // No request waits for the result at an idle server, so it gets as long as for any other list.
        let limit = if is_busy { CHECK_TIMEOUT } else { LIST_TIMEOUT };
        if matches!(list, Err(_) | Ok(Err(ListError::Unreachable(_)))) {
            list = timeout(limit, self.list(client)).await;
        }
        // Some servers do one thing at a time, and say nothing while they work on a request. That may have begun during the check.
        if list.is_err()
            && !self.answers_while_busy()
            && (is_busy || self.busy.busy_since().is_some())
        {
            return false;
        }
        let list = list.unwrap_or_else(|_| Err(overdue(limit)));
        let unreachable = match &list {
            Err(ListError::Unreachable(reason)) => Some(reason.clone()),
            _ => None,
        };
        self.store_list(list);
        let Some(reason) = unreachable else {
            let is_back = self.history.reached();
            if is_back {
                self.slots.forget();
                self.stalls.forget();
                self.prompts.lock().clear();
                log::info!("provider {} answers again", self.name());
            }
            self.update_state(client).await;
            drop(guard);
            if !self.answers_while_busy() {
                self.busy.record_answer(asked).await;
            }
            return is_back;
        };
        let was_unreachable = self.history.is_unreachable();
        let pause = NewPause {
            scope: PauseScope::default(),
            cause: Cause::Unreachable,
            lasts: verdict::FAILURE,
        };
        self.pause(pause, reason);
        !was_unreachable
    }

    /// Whether the server answers health checks also while it works on requests: it is known for that, or has done so.
    pub(crate) fn answers_while_busy(&self) -> bool {
        self.busy.answers_while_busy() || self.product().answers_while_busy
    }

    /// Whether the server says at once what it has.
    pub(crate) fn answers_lists(&self) -> bool {
        self.is_private.get() == Some(&true) && !self.history.is_unreachable()
    }

    /// Whether an idle server has to say what it has.
    fn must_check(&self, now: Instant) -> bool {
        self.history.is_unreachable() || self.known_models.is_stale(IDLE_TTL, now)
    }

    async fn refuses_connections(&self, client: &ProviderClient) -> bool {
        let uri: Uri = self.settings.base_url.parse().expect("a checked URL");
        let connecting = timeout(CHECK_TIMEOUT, client.can_connect(&uri));
        !connecting.await.unwrap_or(true)
    }

    pub(crate) async fn is_private(&self) -> bool {
        if let Some(is_private) = self.is_private.get() {
            return *is_private;
        }
        let uri: Uri = self.settings.base_url.parse().expect("a checked URL");
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        match timeout(CHECK_TIMEOUT, lookup_host((host, 0))).await {
            Ok(Ok(mut addresses)) => {
                let is_private = addresses.all(|address| !is_public(address.ip()));
                *self.is_private.get_or_init(|| is_private)
            }
            // The name of a local server may not exist before the server.
            _ => !self.uses_tls(),
        }
    }
}
