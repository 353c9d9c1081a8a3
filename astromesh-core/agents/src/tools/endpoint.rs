//! The server of a tool. It gets secrets, which are removed from what it says, and sent to no other server.

use crate::json_request;
use crate::run::text::{MAX_RESULT_BYTES, read_text, shorten};
use crate::tools::call_context::ToolCallContext;
use astromesh_core::http::outbound::OutboundClient;
use astromesh_core::http::response::Response;
use astromesh_core::http::{HttpError, chain};
use astromesh_core::text::secret_filter::SecretFilter;
use hyper::body::Bytes;
use hyper::header::{HeaderMap, LOCATION};
use hyper::{Method, StatusCode, Uri};
use serde_json::{Map, Value, json as value};
use std::sync::atomic::{AtomicBool, Ordering};
use url::Url;

/// Parts of the names of query parameters that contain a secret. Others, such as the name of a project, are also in results.
const SECRET_PARAMETERS: [&str; 7] = ["auth", "code", "key", "pass", "secret", "sig", "token"];

/// Servers often redirect `/mcp` to `/mcp/`, and proxies in front of them once more.
const MAX_REDIRECTS: usize = 5;

/// The arguments of a call.
pub(crate) type Arguments = Map<String, Value>;

/// The server of one tool or several.
#[derive(Debug)]
pub(crate) struct ToolEndpoint {
    pub(crate) url: Uri,
    /// Header fields for each request, with secrets.
    pub(crate) headers: HeaderMap,
    secrets: SecretFilter,
    client: OutboundClient,
    is_unreachable: AtomicBool,
}

impl ToolEndpoint {
    /// `headers` are for each request.
    pub(crate) fn new(url: &Uri, headers: HeaderMap) -> Self {
        let parameters = secret_parameters(url);
        let values = headers.values().filter_map(|value| value.to_str().ok());
        Self {
            url: url.clone(),
            secrets: SecretFilter::new(values.chain(parameters.iter().map(String::as_str))),
            client: OutboundClient::to(url),
            is_unreachable: AtomicBool::new(false),
            headers,
        }
    }

    /// Whether the last request that has ended got no connection.
    pub(crate) fn is_unreachable(&self) -> bool {
        self.is_unreachable.load(Ordering::Relaxed)
    }

    /// Posts a JSON text with these header fields. Redirects are followed on the same server.
    pub(crate) async fn post(
        &self,
        headers: HeaderMap,
        json: String,
        call: Option<&ToolCallContext>,
    ) -> Result<Response, String> {
        self.send(Method::POST, headers, json.into(), call).await
    }

    /// Sends a `GET` in the same way.
    pub(crate) async fn get(&self, headers: HeaderMap) -> Result<Response, String> {
        self.send(Method::GET, headers, Bytes::new(), None).await
    }

    /// Sends a `DELETE` in the same way.
    pub(crate) async fn delete(&self, headers: HeaderMap) -> Result<Response, String> {
        self.send(Method::DELETE, headers, Bytes::new(), None).await
    }

    async fn send(
        &self,
        method: Method,
        headers: HeaderMap,
        json: Bytes,
        call: Option<&ToolCallContext>,
    ) -> Result<Response, String> {
        let mut url = self.url.clone();
        for _ in 0..=MAX_REDIRECTS {
            let mut request = json_request(json.clone());
            *request.method_mut() = method.clone();
            *request.uri_mut() = url.clone();
            request.headers_mut().extend(headers.clone());
            let response = match call {
                Some(call) => call.send(&self.client, request).await,
                None => self.client.send(request).await,
            };
            let is_unreachable = matches!(response, Err(HttpError::NotSent(_)));
            self.is_unreachable.store(is_unreachable, Ordering::Relaxed);
            let response = response.map_err(|error| chain(&error))?;
            match redirect(&url, &response)? {
                Some(target) => url = target,
                None => return Ok(response),
            }
        }
        Err(format!(
            "the server redirects more than {MAX_REDIRECTS} times"
        ))
    }

    /// Calls a server that is a tool itself. It gets the arguments as JSON, and its response is the result.
    pub(super) async fn call(
        &self,
        arguments: &Arguments,
        context: &ToolCallContext,
    ) -> Result<String, String> {
        let mut headers = self.headers.clone();
        context.write(&mut headers);
        let response = self
            .post(headers, value!(arguments).to_string(), Some(context))
            .await?;
        let status = response.status();
        let text = read_text(response).await?;
        match status.is_success() {
            true => Ok(text),
            false => Err(format!("status {}: {text}", status.as_u16())),
        }
    }

    /// Removes the secrets from what the server says.
    pub(crate) fn without_secrets(&self, text: String) -> String {
        let text = self.secrets.remove(text.into());
        String::from_utf8_lossy(&text).into_owned()
    }

    /// The result of a tool, or its error, as the model gets it.
    pub(super) fn for_model(&self, result: Result<String, String>) -> Result<String, String> {
        let clean = |text| shorten(self.without_secrets(text), MAX_RESULT_BYTES);
        result.map(clean).map_err(clean)
    }
}

fn secret_parameters(url: &Uri) -> Vec<String> {
    let query = url.query().unwrap_or_default().as_bytes();
    let secrets = url::form_urlencoded::parse(query).filter(|(name, _)| {
        let name = name.to_ascii_lowercase();
        SECRET_PARAMETERS.iter().any(|part| name.contains(part))
    });
    secrets.map(|(_, value)| value.into_owned()).collect()
}

/// Where a response of `url` redirects the request, if it does. Fails if that is another server, or a request without a body.
fn redirect(url: &Uri, response: &Response) -> Result<Option<Uri>, String> {
    let status = response.status();
    let location = response.headers().get(LOCATION);
    let location = location.filter(|_| status.is_redirection());
    let Some(location) = location.and_then(|location| location.to_str().ok()) else {
        return Ok(None);
    };
    let urls = Url::parse(&url.to_string()).and_then(|base| Ok((base.join(location)?, base)));
    let Ok((mut target, base)) = urls else {
        return Ok(None);
    };
    // A server behind a proxy that ends TLS takes its own address for http.
    if base.scheme() == "https" && target.port() == base.port() {
        let _ = target.set_scheme("https");
    }
    let has_body = matches!(
        status,
        StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT
    );
    if has_body && target.origin() == base.origin() {
        return Ok(target.as_str().parse().ok());
    }
    // The query may be secret.
    target.set_query(None);
    Err(format!(
        "the server redirects to {target} ({status}); if that is right, enter it as url"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use astromesh_core::http::empty;

    #[test]
    fn a_request_stays_encrypted_when_a_server_redirects_it_to_http() {
        let redirect = |url, location| {
            let response = Response::builder().status(307).header(LOCATION, location);
            let response = response.body(empty()).expect("the parts are valid");
            redirect(&Uri::from_static(url), &response)
        };
        let target = redirect("https://a.b/mcp", "http://a.b/mcp/?c=d");
        assert_eq!(target, Ok(Some(Uri::from_static("https://a.b/mcp/?c=d"))));
        for (url, location, named) in [
            (
                "https://a.b/mcp",
                "http://a.b:8000/mcp/",
                "http://a.b:8000/mcp/",
            ),
            ("http://a.b/mcp", "https://a.b/mcp?c=d", "https://a.b/mcp"),
        ] {
            let found = redirect(url, location);
            assert!(
                matches!(&found, Err(reason) if reason.contains(named)),
                "{found:?}"
            );
        }
    }
}
