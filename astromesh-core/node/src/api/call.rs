//! A request with what its function needs, and how its body is read.

use crate::app::App;
use astromesh_core::http::Body;
use astromesh_core::http::body_limit::Longest;
pub(crate) use astromesh_core::http::response::Answer;
use astromesh_core::http::response::{Response, error_response};
use astromesh_server::{ClientAddr, proxy_header};
use hyper::body::Bytes;
use hyper::{HeaderMap, Request, StatusCode};
use serde::de::DeserializeOwned;
use std::sync::Arc;

/// A request on its way to the function of its route.
pub(crate) struct Call<'a> {
    pub(crate) app: &'a Arc<App>,
    pub(crate) client: &'a ClientAddr,
    /// Whether its token, if it has one, permits to run agents.
    pub(crate) may_run_agents: bool,
    /// The part of the path from the first placeholder to the last one.
    pub(crate) name: String,
    pub(crate) request: Request<Body>,
}

impl Call<'_> {
    pub(crate) fn headers(&self) -> &HeaderMap {
        self.request.headers()
    }

    /// Reads the body of a call that changes this node. Only administrators may send it: members if there is a key, otherwise programs on
    /// its machine.
    ///
    /// # Errors
    /// The response, if the client may not send it, or the body is not a `T`.
    pub(crate) async fn read_order<T: DeserializeOwned>(self) -> Result<T, Response> {
        refuse_proxied(self.headers())?;
        if !self.app.is_administrator(self.client, self.headers()) {
            let detail = "only programs on the machine of this node may change it, or with the key of the mesh, if it has one: run astromeshctl there";
            return Err(error_response(StatusCode::FORBIDDEN, detail));
        }
        self.read().await
    }

    /// Reads the body of a short request.
    ///
    /// # Errors
    /// The response, if the body is not a `T`.
    pub(crate) async fn read<T: DeserializeOwned>(self) -> Result<T, Response> {
        let limits = &self.app.settings.limits;
        let longest = Longest {
            bytes: limits.body_bytes,
            limit: "body_bytes",
        };
        let body = self.request.into_body();
        parse(
            &self
                .app
                .router
                .bodies
                .read(body, longest, limits.body_timeout)
                .await?,
        )
    }

    /// Reads what another member sends to this node.
    ///
    /// # Errors
    /// The response, if the client is no member, or the body is too long.
    pub(crate) async fn read_of_member(self) -> Result<Bytes, Response> {
        self.check_member()?;
        let limits = &self.app.settings.limits;
        let longest = Longest {
            bytes: limits.gossip_body_bytes,
            limit: "gossip_body_bytes",
        };
        let body = self.request.into_body();
        self.app
            .router
            .bodies
            .read(body, longest, limits.body_timeout)
            .await
    }

    /// Checks that another member sends the request, and that it is for this node. Without a key, the id and the address in the member list
    /// identify it.
    ///
    /// # Errors
    /// The response.
    pub(crate) fn check_member(&self) -> Result<(), Response> {
        let (app, headers) = (self.app, self.headers());
        if !self.client.is_verified() && !app.router.is_forwarded(headers, self.client.ip()) {
            app.server.rejections.counters.count("access");
            let detail = "only members of the mesh may read and write sessions";
            return Err(error_response(StatusCode::FORBIDDEN, detail));
        }
        app.router.check_recipient(headers)
    }
}

/// Parses the body of a request.
///
/// # Errors
/// The response, if it is not a `T`.
pub(crate) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Response> {
    serde_json::from_slice(body).map_err(|error| {
        let detail = format!("expected a JSON object in the body: {error}");
        error_response(StatusCode::BAD_REQUEST, detail)
    })
}

/// The response if the state of this node does not permit what is wanted.
pub(crate) fn conflict(reason: String) -> Response {
    error_response(StatusCode::CONFLICT, reason)
}

/// Refuses an administrative request that came through a proxy.
///
/// # Errors
/// The response.
pub(crate) fn refuse_proxied(headers: &HeaderMap) -> Result<(), Response> {
    let Some(header) = proxy_header(headers) else {
        return Ok(());
    };
    let detail = format!(
        "the header {header} says that this call came through a proxy, but this call is only accepted from the node's own machine: run astromeshctl there, or call the node's port directly"
    );
    Err(error_response(StatusCode::FORBIDDEN, detail))
}
