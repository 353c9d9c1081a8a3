//! One exchange with a model server, up to the point at which its answer can be passed on.

use crate::ModelRequest;
use crate::sending::Provider;
use crate::sending::rest_of_answer::RestSender;
use crate::server::endpoint::client::ProviderClient;
use crate::server::endpoint::hold::hold;
use crate::server::endpoint::no_answer::NoAnswer;
use crate::server::endpoint::properties::without_folders;
use astromesh_core::http::response::Response;
use astromesh_core::model_api::ModelApi;
use astromesh_core::model_api::answer_reader::TextAnswer;
use futures_util::future::FutureExt;
use hyper::header::HeaderMap;

impl Provider {
    /// Sends the request, and returns the response for the client if it is a success, as far as that can be known before it is passed on.
    pub(super) async fn exchange(
        &self,
        client: &ProviderClient,
        request: &ModelRequest,
        headers: &HeaderMap,
    ) -> Result<Response, NoAnswer> {
        let rest_sender = || RestSender {
            endpoint: &self.endpoint,
            text_so_far: self.catalog.product().text_so_far,
        };
        let response = match request.continues {
            Some(tokens) => {
                rest_sender()
                    .exchange_rest(client, request, headers, tokens)
                    .boxed()
                    .await?
            }
            None => self.exchange_whole(client, request, headers).await?,
        };
        if !response.status().is_success() {
            return Err(self.endpoint.read_error(client, response).boxed().await);
        }
        let mut response = self.endpoint.success(response);
        if request.continues.is_some() {
            rest_sender().describe_rest(&mut response);
        }
        Ok(response)
    }

    /// Asks for an answer from its beginning. The response has the status that its body stands for.
    async fn exchange_whole(
        &self,
        client: &ProviderClient,
        request: &ModelRequest,
        headers: &HeaderMap,
    ) -> Result<Response, NoAnswer> {
        let mut response = self.endpoint.exchange(client, request, headers).await?;
        let wants_whole_text = request.api.text().is_some() && !request.is_stream;
        // Some servers answer with the status 200 that they lack an extension.
        if wants_whole_text || request.api.row().is_extension {
            let text = TextAnswer::of(request.api);
            response = hold(&self.endpoint, response, text, self.catalog.product()).await?;
        }
        if request.api == ModelApi::Props {
            response = without_folders(response).boxed().await?;
        }
        Ok(response)
    }
}
