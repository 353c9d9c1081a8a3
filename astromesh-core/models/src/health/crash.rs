//! Whether a server has survived a request that it has failed.
//!
//! The words of an error do not say that: vLLM answers 500 for a dead engine, and for a tool call
//! that it cannot parse. So the server gets a health check at once. Ollama passes that after its
//! runner has died, and loads the model again for the next request. So a prompt that
//! crashes the runner counts as an error, and can cause a reload with each attempt. That is the
//! price for retrying the errors that a server survives.

use crate::endpoint::CHECK_TIMEOUT;
use crate::endpoint::client::ProviderClient;
use crate::endpoint::no_answer::NoAnswerKind;
use crate::health::Health;
use crate::request::Wanted;
use astromesh_router::RunFailure;
use tokio::time::timeout;

impl Health {
    /// Whether the server is known to be down for such requests, so that a new one cannot be the cause.
    pub(crate) fn is_down(&self, wanted: &Wanted) -> bool {
        self.record.is_down(&self.endpoint.own_request(wanted))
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
        let wanted = self.endpoint.own_request(wanted);
        let is_down = match kind {
            // Each attempt takes as long as an answer, and a model that repeats itself ends many answers in this way.
            NoAnswerKind::Incomplete(_) => return Some(RunFailure::Crash),
            // The periodic check has just failed.
            NoAnswerKind::Unavailable => true,
            NoAnswerKind::Error(_) => {
                let is_down = self.fails_check(client).await;
                self.record.set_crashed(&wanted, is_down);
                is_down
            }
            _ => {
                self.record.set_crashed(&wanted, true);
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
        let product = self.catalog.listed_product();
        // A hosted service has many machines, and the check would reach another one. A known program is one server, such as a rented one.
        if self.endpoint.is_private.get() == Some(&false) && product.owners.is_empty() {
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
    use crate::catalog::model_list;
    use crate::endpoint::client::SimulatedNetwork;
    use crate::provider::Provider;
    use astromesh_core::config::settings::{HttpLimits, ProviderKind, ProviderSettings};
    use astromesh_core::http::{Body, HttpError, empty};
    use futures_util::future::BoxFuture;
    use hyper::body::Bytes;
    use hyper::{Request, Response, StatusCode};
    use maia::Label;
    use maia::selector::Changes;
    use std::sync::Arc;

    #[derive(Debug)]
    struct DeadServer;

    impl SimulatedNetwork for DeadServer {
        fn answer(&self, _: Request<Bytes>) -> BoxFuture<'_, Result<Response<Body>, HttpError>> {
            let mut response = Response::new(empty());
            *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
            Box::pin(async move { Ok(response) })
        }
    }

    #[tokio::test]
    async fn only_a_known_program_is_checked_at_a_public_address() {
        let limits = HttpLimits::default();
        let mut client = ProviderClient::new(&limits, false, Halt::default(), Changes::default());
        let network: Arc<dyn SimulatedNetwork> = Arc::new(DeadServer);
        client.simulated = Some(network);
        for (owner, has_crashed) in [("vllm", true), ("llamacpp", true), ("openai", false)] {
            let name = Label::new("rented").expect("a label");
            let provider =
                Provider::new(ProviderSettings::found(name, ProviderKind::OpenAi, 8_000));
            provider.endpoint.is_private.get_or_init(|| false);
            let list = vec![model_list::model("m", None, owner, None)];
            provider.catalog.store_list(Ok(list));
            let fails = provider.health.fails_check(&client).await;
            assert_eq!(fails, has_crashed, "{owner}");
        }
    }
}
