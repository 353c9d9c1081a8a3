//! [`Call`]: a request with what its handler needs, and the ways to read its body.

use crate::app::App;
use astromesh_core::http::Body;
use astromesh_core::http::body_limit::Longest;
pub(crate) use astromesh_core::http::response::HandlerResult;
use astromesh_core::http::response::{Response, error_response};
use astromesh_core::json_tree;
use astromesh_server::{ClientAddr, proxy_header};
use hyper::body::Bytes;
use hyper::{HeaderMap, Request, StatusCode};
use serde::de::DeserializeOwned;
use std::sync::Arc;

/// A request on its way to the handler of its route. The errors of its methods are the responses for the client.
pub(crate) struct Call<'a> {
    pub(crate) app: &'a Arc<App>,
    pub(crate) client: &'a ClientAddr,
    /// Whether its token, if it has one, permits to run agents.
    pub(crate) may_run_agents: bool,
    /// The part of the path from the first placeholder to the last one.
    pub(crate) name: String,
    pub(crate) request: Request<Body>,
}

/// Marks a request of a node that takes itself for a member, and is none here: it has just left, started or been cut off.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FromNonMember;

impl Call<'_> {
    pub(crate) fn headers(&self) -> &HeaderMap {
        self.request.headers()
    }

    /// Whether a program on this machine sends the request.
    pub(crate) fn is_local(&self) -> bool {
        self.app.is_local(self.client, &self.request)
    }

    /// Checks that an administrator sends the request: a caller with the key if the mesh has one, otherwise a program on this machine.
    ///
    /// # Errors
    /// 403 for any other caller.
    pub(crate) fn check_administrator(&self) -> Result<(), Response> {
        refuse_proxied(self.headers())?;
        if !self.app.is_administrator(self.client, self.headers()) {
            let detail = "only programs on the machine of this node may change it, or with the key of the mesh, if it has one: run astromeshctl there";
            return Err(error_response(StatusCode::FORBIDDEN, detail));
        }
        Ok(())
    }

    /// Reads the body of a call that changes this node, which only administrators may send.
    ///
    /// # Errors
    /// Those of [`check_administrator`](Self::check_administrator) and [`read`](Self::read).
    pub(crate) async fn read_from_administrator<T: DeserializeOwned>(self) -> Result<T, Response> {
        self.check_administrator()?;
        self.read().await
    }

    /// Reads the body of a call that only other members may send.
    ///
    /// # Errors
    /// 403 for any other caller, and 413 or 408 if the body is too long or too slow.
    pub(crate) async fn read_from_member(self) -> Result<Bytes, Response> {
        self.check_member()?;
        let longest = Longest {
            bytes: self.app.settings.limits.gossip_body_bytes,
            limit: "gossip_body_bytes",
        };
        self.read_bytes(longest).await
    }

    /// Reads a short JSON body, whoever has sent it.
    ///
    /// # Errors
    /// 400 if the body is not a `T`, and 413 or 408 if it is too long or too slow.
    pub(crate) async fn read<T: DeserializeOwned>(self) -> Result<T, Response> {
        let longest = Longest {
            bytes: self.app.settings.limits.body_bytes,
            limit: "body_bytes",
        };
        parse(&self.read_bytes(longest).await?)
    }

    /// Checks that another member sends the request. Without a key, its id and its address in the member list identify it.
    ///
    /// # Errors
    /// 403 for any other caller.
    pub(crate) fn check_member(&self) -> Result<(), Response> {
        let (app, client) = (self.app, self.client);
        if client.is_verified() || app.router.is_forwarded(self.headers(), client.ip()) {
            return Ok(());
        }
        app.server.rejections.counters.count("access");
        let path = self.request.uri().path();
        let detail = format!("only other members of the mesh may call {path}");
        Err(error_response(StatusCode::FORBIDDEN, detail))
    }

    async fn read_bytes(self, longest: Longest) -> Result<Bytes, Response> {
        let (bodies, limits) = (&self.app.context.bodies, &self.app.settings.limits);
        let body = self.request.into_body();
        bodies.read(body, longest, limits.body_timeout).await
    }
}

/// Parses the body of a request.
///
/// # Errors
/// The response, if it is not a `T`.
pub(crate) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Response> {
    json_tree::parse(body).map_err(|error| {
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
