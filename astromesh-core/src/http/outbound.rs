//! An HTTP and HTTPS client for URLs from clients, models and messages. It calls only the hosts that the operator allows,
//! also if a host name resolves to another address. It does not follow redirects, because they could lead to other hosts.

use crate::http::allowed_hosts::AllowList;
use crate::http::local_address::LocalAddress;
use crate::http::{Body, ConnectError, HttpError, Pool, PoolSettings, Reach, SplicedBytes};
use hyper::http::Extensions;
use hyper::{Request, Response, Uri};
use maia::Url;
use std::sync::Arc;

/// Sends requests to permitted servers.
#[derive(Clone, Debug)]
pub struct OutboundClient {
    pool: Pool,
    /// `None` if the URLs are from the operator's settings.
    allow: Option<Arc<AllowList>>,
}

/// The server that a URI names. Callers that send many requests to one server find it once, and add it to each as an extension.
#[derive(Clone, Debug)]
pub struct Destination(Url);

impl Destination {
    /// `None` if no request can be sent to this URI.
    pub fn of(uri: &Uri) -> Option<Self> {
        place_of(uri).ok().map(Self)
    }
}

impl OutboundClient {
    /// Makes a client for the hosts in `allow`.
    pub fn within(allow: AllowList) -> Self {
        let allow = Arc::new(allow);
        Self::new(Reach::Listed(Arc::clone(&allow)), true, Some(allow))
    }

    /// Makes a client for `uri`, which must be from the operator's settings.
    pub fn to(uri: &Uri) -> Self {
        Self::anywhere(uri.scheme_str() == Some("https"))
    }

    /// Makes a client for any URL. Use it only for URLs from the operator's settings. https URLs need `with_tls`.
    pub fn anywhere(with_tls: bool) -> Self {
        Self::new(Reach::Anywhere, with_tls, None)
    }

    fn new(reach: Reach, with_tls: bool, allow: Option<Arc<AllowList>>) -> Self {
        let pool = Pool::new(PoolSettings {
            with_tls,
            ..PoolSettings::new(reach)
        });
        Self { pool, allow }
    }

    /// Sends a request with an absolute URI, and returns when the headers of the response have arrived. Only connecting has
    /// a timeout. Set another one around the call.
    ///
    /// # Errors
    /// If there is no response.
    pub async fn send(&self, mut request: Request<Body>) -> Result<Response<Body>, HttpError> {
        let url = self.check(&request)?;
        let local = local_address(request.extensions_mut());
        local.wait(self.pool.send(&url, request)).await
    }

    /// As [`OutboundClient::send`], for a request that may run twice. If the connection closes before the response begins,
    /// the request is sent once more on a new one, because the server may only have closed an idle connection. If there is no new
    /// connection, the request may have stopped the server.
    ///
    /// # Errors
    /// If there is no response.
    pub async fn send_idempotent(
        &self,
        request: Request<impl Into<SplicedBytes>>,
    ) -> Result<Response<Body>, HttpError> {
        let url = self.check(&request)?;
        let (mut head, body) = request.map(Into::into).into_parts();
        let local = local_address(&mut head.extensions);
        let send = |is_again| {
            let body = body.clone().into_body();
            local.wait(self.pool.send_parts(&url, &head, body, is_again))
        };
        match send(false).await {
            Err(error) if error.is_closed() || local.is_lost() => match send(true).await {
                Err(HttpError::NotSent(_)) => Err(error),
                sent => sent,
            },
            sent => sent,
        }
    }

    /// Returns the server that a request is for.
    fn check<B>(&self, request: &Request<B>) -> Result<Url, HttpError> {
        let uri = request.uri();
        let url = match request.extensions().get() {
            Some(Destination(url)) => Ok(url.clone()),
            None => place_of(uri),
        };
        let url = match (url, &self.allow) {
            (Ok(url), Some(allow)) if !allow.permits(&url) => {
                Err(format!("it may not be called; allowed are: {allow}"))
            }
            (url, _) => url,
        };
        url.map_err(|reason| {
            let host = uri.authority().map(|host| host.as_str().to_owned());
            let server = host.unwrap_or_else(|| uri.to_string());
            HttpError::NotSent(ConnectError::Forbidden { server, reason })
        })
    }
}

/// Returns the place for the address of this machine that a request uses.
fn local_address(extensions: &mut Extensions) -> LocalAddress {
    extensions.get_or_insert_default::<LocalAddress>().clone()
}

/// Returns the host and port of a URI. The scheme of the result is always `http`.
fn place_of(uri: &Uri) -> Result<Url, String> {
    let usual = match uri.scheme_str() {
        Some("http") => 80,
        Some("https") => 443,
        _ => return Err("expected an http or https URL".to_owned()),
    };
    let authority = uri.authority().ok_or("expected a URL with a host")?;
    if authority.as_str().contains('@') {
        return Err("expected a URL without a user".to_owned());
    }
    let port = authority.port_u16().unwrap_or(usual);
    Url::new(&format!("http://{}:{port}", authority.host())).map_err(|error| error.to_string())
}
