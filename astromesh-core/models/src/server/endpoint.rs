//! How a model server is called: its address, its key, and its names of models. The key is sent to that server only, and is removed from
//! what it says.

pub(crate) mod client;
pub(crate) mod error_response;
mod header_allowlist;
pub(crate) mod hold;
mod loop_mark;
pub(crate) mod no_answer;
pub(crate) mod own_mesh;
pub(crate) mod properties;

use crate::ModelRequest;
use crate::formats::answer::stream_usage::{
    OptionSupport, UnwantedUsage, asking_for_usage, without_option,
};
use crate::formats::request::Wanted;
use crate::server::endpoint::client::ProviderClient;
use crate::server::endpoint::error_response::{error_message, retry_after};
use crate::server::endpoint::header_allowlist::{request_headers, response_headers};
use crate::server::endpoint::loop_mark::LoopMark;
use crate::server::endpoint::no_answer::{NoAnswer, NoAnswerKind, ServerReply};
use astromesh_core::config::settings::{self, ProviderKind};
use astromesh_core::http::allowed_hosts::{is_fake_address, is_public};
use astromesh_core::http::outbound::Destination;
use astromesh_core::http::response::{Response, disable_buffering, is_event_stream};
use astromesh_core::http::{Body, SplicedBytes, read_bounded};
use astromesh_core::model_api::ModelApi;
use astromesh_core::model_api::row::Dialect;
use astromesh_core::text::secret_filter::SecretFilter;
use hyper::body::Bytes;
use hyper::header::{
    ACCEPT_ENCODING, AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, USER_AGENT,
};
use hyper::http::response::Parts;
use hyper::{Request, StatusCode, Uri};
use secrecy::ExposeSecret;
use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::OnceLock;
use std::time::Duration;
use tokio::net::lookup_host;
use tokio::time::timeout;

const MAX_ERROR_BYTES: usize = 256 * 1_024;

pub(crate) const LIST_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) const MAX_LIST_BYTES: usize = 4 * 1_024 * 1_024;

/// How long a health check may take. If it fails, it is repeated once.
pub(crate) const CHECK_TIMEOUT: Duration = Duration::from_millis(1_250);

/// The address and the credentials of a provider.
#[derive(Debug)]
pub(crate) struct Endpoint {
    /// Without `parallel`, which can change: the slots have that.
    pub(crate) settings: settings::ProviderSettings,
    /// The URI of each API that it offers, and its server. Reading them again would be a twentieth of the work for a short chat.
    uris: Vec<(ModelApi, Uri)>,
    destination: Option<Destination>,
    pub(crate) loop_mark: LoopMark,
    /// The key and the other secrets that the provider gets.
    secrets: SecretFilter,
    /// Which of its models know the option for the tokens of streams.
    usage_option: OptionSupport,
    /// Whether the server has a private address, once its name has been resolved.
    pub(crate) is_private: OnceLock<bool>,
}

impl Endpoint {
    pub(crate) fn new(settings: settings::ProviderSettings) -> Self {
        let key = settings.key.iter().map(ExposeSecret::expose_secret);
        let headers = settings.headers.values();
        let headers = headers.filter_map(|value| value.to_str().ok());
        let mut endpoint = Self {
            secrets: SecretFilter::new(key.chain(headers)),
            settings,
            uris: Vec::new(),
            destination: None,
            loop_mark: LoopMark::new(),
            usage_option: OptionSupport::default(),
            is_private: OnceLock::new(),
        };
        for api in endpoint.settings.apis.iter().copied() {
            endpoint.uris.push((api, endpoint.uri(api.path(), None)));
        }
        endpoint.destination = Destination::of(&endpoint.uri("/v1/models", None));
        endpoint
    }

    pub(crate) fn name(&self) -> &str {
        self.settings.name.as_str()
    }

    pub(crate) fn uses_tls(&self) -> bool {
        self.settings.base_url.starts_with("https:")
    }

    /// The name by which the server knows `model`.
    pub(crate) fn own_name<'a>(&'a self, model: &'a str) -> &'a str {
        self.settings.aliases.get(model).map_or(model, |name| name)
    }

    /// Whether the provider speaks `api`, by the settings.
    pub(crate) fn offers(&self, api: ModelApi) -> bool {
        self.settings.apis.contains(&api)
    }

    /// The request as the server's history knows it: by the server's own name of the model.
    pub(crate) fn own_request<'a>(&self, wanted: &'a Wanted) -> Cow<'a, Wanted> {
        match self.settings.aliases.get(&wanted.model) {
            Some(name) => Cow::Owned(Wanted {
                model: name.clone(),
                ..wanted.clone()
            }),
            None => Cow::Borrowed(wanted),
        }
    }

    pub(crate) async fn resolve_is_private(&self) -> bool {
        if let Some(is_private) = self.is_private.get() {
            return *is_private;
        }
        let uri: Uri = self.settings.base_url.parse().expect("a checked URL");
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        match timeout(CHECK_TIMEOUT, lookup_host((host, 0))).await {
            Ok(Ok(mut addresses)) => {
                let is_private = addresses.all(|it| !is_service(host, it.ip(), self.uses_tls()));
                *self.is_private.get_or_init(|| is_private)
            }
            // The name of a local server may not exist before the server.
            _ => !self.uses_tls(),
        }
    }

    /// Sends a request, so that a stream reports its tokens if the server can do that.
    pub(crate) async fn exchange(
        &self,
        client: &ProviderClient,
        request: &ModelRequest,
        headers: &HeaderMap,
    ) -> Result<Response, NoAnswer> {
        let send = |body: SplicedBytes| {
            let may_run_twice = !request.has_acting_tools;
            client.send(self.request(request, headers).map(|_| body), may_run_twice)
        };
        let Some(asking) = asking_for_usage(request) else {
            return send(request.body.clone().into()).await;
        };
        let knows_option = self.usage_option.of(&request.model);
        if knows_option == Some(false) {
            return send(without_option(request).into()).await;
        }
        let mut sent = send(asking.body).await;
        let status = sent.as_ref().map(|response| response.status().as_u16());
        if matches!(status, Ok(400 | 422)) && knows_option.is_none() {
            // Either the request is wrong, or the model does not know the option.
            let sent = send(without_option(request).into()).await;
            if let Ok(response) = &sent
                && response.status().is_success()
            {
                self.usage_option.record(&request.model, false);
            }
            return sent;
        }
        if let Ok(response) = &mut sent
            && response.status().is_success()
        {
            self.usage_option.record(&request.model, true);
            if asking.is_unwanted {
                response.extensions_mut().insert(UnwantedUsage);
            }
        }
        sent
    }

    /// A question of this node itself, with its key: a `GET` of this path.
    pub(crate) fn question(&self, path: &str, query: Option<&str>) -> Request<Bytes> {
        let mut request = Request::new(Bytes::new());
        *request.uri_mut() = self.uri(path, query);
        self.authorize(None, request.headers_mut());
        request
    }

    /// The response to a `GET` of the server's own API; `None` if there is none in time.
    pub(crate) async fn get(&self, client: &ProviderClient, path: &str) -> Option<Bytes> {
        let answer = client.ask(self.question(path, None), MAX_LIST_BYTES, LIST_TIMEOUT);
        Some(answer.await?.1)
    }

    pub(crate) fn request(&self, request: &ModelRequest, headers: &HeaderMap) -> Request<Bytes> {
        let mut forwarded = Request::new(request.body.clone());
        *forwarded.method_mut() = request.api.row().method.clone();
        let known = self.uris.iter().find(|(api, _)| *api == request.api);
        *forwarded.uri_mut() = match (known, request.query.as_deref()) {
            (Some((_, uri)), None) => uri.clone(),
            (_, query) => self.uri(request.api.path(), query),
        };
        if let Some(destination) = &self.destination {
            forwarded.extensions_mut().insert(destination.clone());
        }
        *forwarded.headers_mut() = request_headers(headers);
        self.loop_mark.append(headers, forwarded.headers_mut());
        let content_type = match &request.form {
            Some(form) => form.content_type.clone(),
            None => HeaderValue::from_static("application/json"),
        };
        forwarded.headers_mut().insert(CONTENT_TYPE, content_type);
        self.authorize(Some(request.api), forwarded.headers_mut());
        forwarded
    }

    /// The URL of a path that begins with `/v1`. The base URL of an OpenAI server includes that part.
    pub(crate) fn uri(&self, path: &str, query: Option<&str>) -> Uri {
        let base = match self.settings.kind.has_version_in_url() {
            true => self.settings.base_url.as_str(),
            false => &format!("{}/v1", self.settings.base_url),
        };
        let (base, path) = match path.strip_prefix("/v1") {
            Some(path) => (base, path),
            None => (self.settings.base_url.trim_end_matches("/v1"), path),
        };
        let query = query.map_or_else(String::new, |query| format!("?{query}"));
        let uri = format!("{base}{path}{query}").parse();
        uri.expect("a checked URL with a plain path and the query of another URL")
    }

    /// Adds the headers of this node: its key above all. `api` is `None` for the list of models.
    pub(crate) fn authorize(&self, api: Option<ModelApi>, headers: &mut HeaderMap) {
        let agent = HeaderValue::from_static(concat!("astromesh/", env!("CARGO_PKG_VERSION")));
        headers.insert(USER_AGENT, agent);
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        // Anthropic's own endpoint for Chat Completions takes a key as OpenAI does.
        let is_anthropic = self.settings.kind == ProviderKind::Anthropic
            && api.is_none_or(|api| api.row().dialect == Dialect::Anthropic);
        if is_anthropic {
            let version = HeaderName::from_static("anthropic-version");
            headers
                .entry(version)
                .or_insert(HeaderValue::from_static("2023-06-01"));
        }
        headers.extend(self.settings.headers.clone());
        let Some(key) = &self.settings.key else {
            return;
        };
        let key = key.expose_secret();
        let (name, text) = match is_anthropic {
            true => (HeaderName::from_static("x-api-key"), key.to_owned()),
            false => (AUTHORIZATION, format!("Bearer {key}")),
        };
        let mut value = HeaderValue::from_str(&text).expect("a checked key is visible ASCII");
        value.set_sensitive(true);
        headers.insert(name, value);
    }

    /// A success, whose body passes unread.
    pub(crate) fn success(&self, mut response: Response) -> Response {
        let mut headers = response_headers(response.headers(), &self.secrets);
        if is_event_stream(&headers) {
            disable_buffering(&mut headers);
        }
        *response.headers_mut() = headers;
        response
    }

    /// Reads a response that is no success.
    pub(crate) async fn read_error(&self, client: &ProviderClient, response: Response) -> NoAnswer {
        let (head, body) = response.into_parts();
        let Ok(Some(body)) = timeout(client.idle_timeout, self.error_body(body)).await else {
            return NoAnswer::new(NoAnswerKind::Broken, self.describe_error(head.status, ""));
        };
        let reason = self.describe_error(head.status, &error_message(&body));
        NoAnswer::new(NoAnswerKind::Error(self.reply(&head, body)), reason)
    }

    fn reply(&self, head: &Parts, body: Bytes) -> Box<ServerReply> {
        Box::new(ServerReply {
            status: head.status,
            headers: response_headers(&head.headers, &self.secrets),
            body,
            retry_after: retry_after(&head.headers),
        })
    }

    /// Why a response with this status is the fault of the provider or of this node's settings.
    pub(crate) fn describe_error(&self, status: StatusCode, message: &str) -> String {
        match status.as_u16() {
            401 if self.settings.key.is_none() && self.settings.kind == ProviderKind::Ollama => {
                format!(
                    "wants a key, or for a model in its cloud the command ollama signin ({status})"
                )
            }
            401 | 403 if self.settings.key.is_none() => {
                format!("wants a key, and this node has none for it ({status})")
            }
            // With words, a 403 may be about the request.
            403 if !message.is_empty() => format!("answered {status}: {message}"),
            401 | 403 => format!("refuses this node's key ({status})"),
            300..=399 => format!("answered {status}; redirects are not followed"),
            _ if message.is_empty() => format!("answered {status}"),
            _ => format!("answered {status}: {message}"),
        }
    }

    /// The body of an error, without the key; `None` if it is too long or breaks off.
    pub(crate) async fn error_body(&self, body: Body) -> Option<Bytes> {
        let body = read_bounded(body, MAX_ERROR_BYTES).await.ok()?;
        Some(self.secrets.remove(body))
    }
}

/// Whether the server `host`, which has this `address`, is a public service.
fn is_service(host: &str, address: IpAddr, uses_tls: bool) -> bool {
    // A VPN client gives each name a fake address, so only the scheme tells a service from a server at home.
    let is_name = || host.parse::<IpAddr>().is_err();
    is_public(address) || uses_tls && is_fake_address(address) && is_name()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_https_is_a_service_also_behind_a_vpn_client() {
        for (host, address, uses_tls, expected) in [
            ("api.example.com", "11.0.0.5", false, true),
            ("api.example.com", "198.18.0.5", true, true),
            ("api.example.com", "198.19.255.5", true, true),
            ("gpu.example.com", "198.18.0.5", false, false),
            ("gpu.example.com", "10.0.0.5", true, false),
            ("198.18.0.5", "198.18.0.5", true, false),
        ] {
            let found = is_service(host, address.parse().expect("an address"), uses_tls);
            assert_eq!(found, expected, "{host} at {address}");
        }
    }
}
