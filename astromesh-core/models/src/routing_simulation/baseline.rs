//! The plainest policy: free servers before paid ones, then the fewest requests in flight, and the next one after an error. A rule that
//! does not beat it goes.

use super::servers::Servers;
use crate::ModelRequest;
use astromesh_core::http::response::Response;
use hyper::{Method, Request};
use maia::Rng;
use std::sync::Arc;

/// A gateway with this policy. The clones of a server's token count its requests in flight.
pub(super) struct Plainest(Vec<Arc<()>>);

impl Plainest {
    pub(super) fn new(servers: usize) -> Self {
        Self((0..servers).map(|_| Arc::new(())).collect())
    }

    /// Sends the request to the servers that list its model, one after the other. The request is in flight as long as the
    /// token that comes with the response.
    pub(super) async fn send(
        &self,
        servers: &Servers,
        request: &ModelRequest,
        mut rng: Rng,
    ) -> Result<(Response, Arc<()>), ()> {
        let all = &servers.all;
        let places = (0..all.len()).filter(|place| all[*place].lists(&request.model));
        let mut places = rng.sample(places.collect(), usize::MAX);
        places.sort_by_key(|place| (all[*place].is_paid(), Arc::strong_count(&self.0[*place])));
        for place in places {
            let in_flight = Arc::clone(&self.0[place]);
            let mut sent = Request::new(request.body.clone());
            *sent.method_mut() = Method::POST;
            let uri = format!("http://10.0.0.{place}{}", request.api.path());
            *sent.uri_mut() = uri.parse().expect("a URL");
            if let Ok(response) = servers.answer_request(sent).await
                && response.status().is_success()
            {
                return Ok((response, in_flight));
            }
        }
        Err(())
    }
}
