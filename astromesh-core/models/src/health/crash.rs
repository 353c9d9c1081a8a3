//! Whether a server has survived a request that it has failed.
//!
//! The words of an error rarely say that: vLLM answers 500 for a dead engine, and for a tool call
//! that it cannot parse. So the server gets a health check at once. Ollama passes that after its
//! runner has died, and loads the model again for the next request. So a prompt that
//! crashes the runner counts as an error, and can cause a reload with each attempt. That is the
//! price for retrying the errors that a server survives.

use crate::formats::request::Wanted;
use crate::health::Health;
use crate::health::breaker::event::Event;
use crate::server::catalog::model_list::ListError;
use crate::server::endpoint::CHECK_TIMEOUT;
use crate::server::endpoint::client::ProviderClient;
use crate::server::endpoint::no_answer::NoAnswerKind;
use astromesh_core::model_api::server_error::ErrorSubject;
use astromesh_router::RunFailure;
use std::sync::atomic::Ordering;
use tokio::time::timeout;

impl Health {
    /// Whether the server is known to be down for such requests, so that a new one cannot be the cause.
    pub(crate) fn is_down(&self, wanted: &Wanted) -> bool {
        let wanted = self.endpoint.own_request(wanted);
        self.record.read(|it| it.is_down(&wanted))
    }

    /// How a failure of this `kind` counts against its request. `None` if the server `was_down`
    /// before the request and still is, so that it has run nothing.
    pub(crate) async fn judge_run(
        &self,
        client: &ProviderClient,
        wanted: &Wanted,
        kind: &NoAnswerKind,
        was_down: bool,
    ) -> Option<RunFailure> {
        let wanted = &*self.endpoint.own_request(wanted);
        let is_down = match kind {
            // Each attempt takes as long as an answer, and a model that repeats itself ends many answers in this way.
            NoAnswerKind::Incomplete(_) => return Some(RunFailure::Crash),
            // The server has taken the request, even if it was silent before. So the next run is the last, and stays where it is.
            NoAnswerKind::Silent => return Some(RunFailure::Crash),
            NoAnswerKind::Error(reply) => {
                let has_dead_gpu = reply.error().subject() == ErrorSubject::DeadGpu;
                let is_down = has_dead_gpu || self.fails_check(client).await;
                self.observe(
                    Event::CheckedAfterError { wanted, is_down },
                    &client.changes,
                );
                is_down
            }
            _ => {
                self.observe(Event::Crashed(wanted), &client.changes);
                !was_down || self.fails_check(client).await
            }
        };
        match (was_down, is_down) {
            (true, true) => None,
            (false, true) => Some(RunFailure::Crash),
            (_, false) => Some(RunFailure::Error),
        }
    }

    async fn fails_check(&self, client: &ProviderClient) -> bool {
        let is_public = self.endpoint.is_private.get() == Some(&false);
        // If the settings name the models of a public server, nothing else reads its list. The request waits for it, so a
        // service with a slow list, or with none, is not asked again.
        let lacks_list = self.catalog.known_models.models().0.is_none();
        if is_public && lacks_list && !self.has_tried_list.load(Ordering::Relaxed) {
            match timeout(CHECK_TIMEOUT, self.catalog.list(client)).await {
                Ok(Ok(list)) => self.catalog.store_list(Ok(list)),
                Ok(Err(ListError::Unreachable(_))) => return true,
                Ok(Err(_)) | Err(_) => self.has_tried_list.store(true, Ordering::Relaxed),
            }
        }
        let product = self.catalog.listed_product();
        // A hosted service has many machines, and the check would reach another one. A known program is one server, such as a rented one.
        if is_public && product.owners.is_empty() {
            return false;
        }
        let question = self.endpoint.question(product.health_path, None);
        match timeout(CHECK_TIMEOUT, client.send(question, true)).await {
            // The server has this path, so any other status comes from a proxy that may hide a crash.
            Ok(Ok(response)) if product.health_path == "/health" => !response.status().is_success(),
            // With a 4xx or a 501, the server or its proxy only lacks the list.
            Ok(Ok(response)) => matches!(response.status().as_u16(), 500 | 502..),
            Ok(Err(_)) => true,
            // A server that does one thing at a time may be working on the next request.
            Err(_) => self.answers_while_busy(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Halt;
    use crate::sending::Provider;
    use crate::server::catalog::model_list;
    use crate::server::endpoint::client::SimulatedNetwork;
    use astromesh_core::config::settings::{HttpLimits, ProviderKind, ProviderSettings};
    use astromesh_core::http::{Body, HttpError, full};
    use futures_util::future::BoxFuture;
    use hyper::body::Bytes;
    use hyper::{Request, Response, StatusCode};
    use maia::Label;
    use maia::selector::Changes;
    use serde_json::json;
    use std::sync::Arc;
    use std::sync::atomic::AtomicUsize;

    /// What a server does when it is asked for its models.
    #[derive(Clone, Copy, Debug, Default)]
    enum List {
        Owner(&'static str),
        Missing,
        Late,
        #[default]
        Unavailable,
    }

    /// Answers everything else with 503.
    #[derive(Debug, Default)]
    struct DeadServer {
        list: List,
        requests: AtomicUsize,
    }

    impl SimulatedNetwork for DeadServer {
        fn answer(
            &self,
            request: Request<Bytes>,
        ) -> BoxFuture<'_, Result<Response<Body>, HttpError>> {
            self.requests.fetch_add(1, Ordering::Relaxed);
            let (status, body) = match (request.uri().path(), self.list) {
                ("/v1/models", List::Owner(owner)) => (
                    StatusCode::OK,
                    json!({"data": [{"id": "m", "owned_by": owner}]}),
                ),
                ("/v1/models", List::Missing) => (StatusCode::NOT_FOUND, json!({})),
                ("/v1/models", List::Late) => return Box::pin(std::future::pending()),
                _ => (StatusCode::SERVICE_UNAVAILABLE, json!({})),
            };
            let mut response = Response::new(full(body.to_string()));
            *response.status_mut() = status;
            Box::pin(async move { Ok(response) })
        }
    }

    /// A provider at a public address, and a client that reaches this `server` there.
    fn public(server: Arc<DeadServer>) -> (Provider, ProviderClient) {
        let limits = HttpLimits::default();
        let mut client = ProviderClient::new(&limits, false, Halt::default(), Changes::default());
        client.simulated = Some(server);
        let name = Label::new("rented").expect("a label");
        let provider = Provider::new(ProviderSettings::found(name, ProviderKind::OpenAi, 8_000));
        provider.endpoint.is_private.get_or_init(|| false);
        (provider, client)
    }

    #[tokio::test]
    async fn only_a_known_program_is_checked_at_a_public_address() {
        for (owner, has_crashed) in [("vllm", true), ("llamacpp", true), ("openai", false)] {
            let (provider, client) = public(Arc::default());
            let list = vec![model_list::model("m", None, owner, None)];
            provider.catalog.store_list(Ok(list));
            let fails = provider.health.fails_check(&client).await;
            assert_eq!(fails, has_crashed, "{owner}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_public_server_that_is_up_is_asked_for_its_list_once() {
        for (list, has_crashed, requests) in [
            (List::Owner("vllm"), true, 3),
            (List::Owner("openai"), false, 1),
            (List::Missing, false, 1),
            (List::Late, false, 1),
            (List::Unavailable, true, 2),
        ] {
            let server = Arc::new(DeadServer {
                list,
                ..DeadServer::default()
            });
            let (provider, client) = public(Arc::clone(&server));
            for _ in 0..2 {
                let fails = provider.health.fails_check(&client).await;
                assert_eq!(fails, has_crashed, "{list:?}");
            }
            assert_eq!(
                server.requests.load(Ordering::Relaxed),
                requests,
                "{list:?}"
            );
        }
    }
}
