//! Finds the model servers of this machine, such as Ollama and LM Studio, so that nobody has to name them.
//!
//! Only lists of models are requested, at the ports that such servers usually have. No key is sent, and no model is loaded.

use crate::Models;
use crate::choosing_servers::sets::FoundServer;
use crate::formats::software::product;
use crate::sending::Provider;
use crate::server::catalog::model_list;
use crate::server::endpoint::client::ProviderClient;
use crate::server::endpoint::no_answer::NoAnswerKind;
use astromesh_core::api::Model;
use astromesh_core::config::settings::{ProviderKind, ProviderSettings};
use astromesh_core::http::read_bounded;
use astromesh_core::model_api::model_servers::Product;
use hyper::StatusCode;
use hyper::header::CONTENT_TYPE;
use maia::Label;
use maia::wire::NODE_ID_HEADER;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How often closed ports are tried.
const INTERVAL: Duration = Duration::from_secs(5);

/// How long another program is left alone.
const OTHER_PROGRAM: Duration = Duration::from_secs(10 * 60);

/// A server that is gone for so long is no provider any more, and so no problem: people close such programs on purpose. Before, it may
/// only be restarting.
const FORGET_AFTER: Duration = Duration::from_secs(60);

const TIMEOUT: Duration = Duration::from_secs(1);

const MAX_LIST_BYTES: usize = 4 * 1_024 * 1_024;

/// One of the ports.
struct Place {
    port: u16,
    usual: &'static str,
    /// When it is tried again.
    due: Instant,
    found: Option<(FoundServer, Option<ProviderSettings>)>,
    /// Since when a server that was found does not answer.
    lost: Option<Instant>,
}

/// What is at a port.
enum Reply {
    /// Nothing, or a server that is not ready.
    Closed,
    Models(Vec<Model>),
    WantsKey,
    OtherProgram,
}

impl Models {
    /// Looks for model servers at these ports of this machine. Runs until it is dropped.
    pub async fn find_servers(self: Arc<Self>, places: Vec<(u16, &'static str)>) {
        let client = self.providers_here().client.clone();
        let places = places.into_iter().map(|(port, usual)| Place {
            port,
            usual,
            due: Instant::now(),
            found: None,
            lost: None,
        });
        let mut places: Vec<_> = places.collect();
        loop {
            let looks = places.iter_mut().map(|place| self.look(&client, place));
            let changes = futures_util::future::join_all(looks).await;
            if changes.contains(&true) || self.found.borrow().is_none() {
                let found = places.iter().filter_map(|place| place.found.as_ref());
                let providers = found.clone().filter_map(|(_, provider)| provider.clone());
                let providers = providers.collect();
                self.providers.replace(|sources| sources.found = providers);
                let lists = self.providers_here().request_found_lists();
                drop(timeout(TIMEOUT, lists).await);
                let found = found.map(|(server, _)| server.clone());
                self.found.send_replace(Some(found.collect()));
                self.router.inventory.notify();
            }
            self.context.node.ticker.tick(INTERVAL).await;
        }
    }

    /// Whether the node has just started, and does not know yet which servers its machine has.
    pub(crate) fn is_before_first_look(&self) -> bool {
        self.context.settings.find_servers && self.found.borrow().is_none()
    }

    /// Returns the servers that the node has found on its machine. Waits for the first look, and for the lists of its servers.
    pub async fn found_servers(&self) -> Vec<FoundServer> {
        if self.is_before_first_look() {
            let mut found = self.found.subscribe();
            drop(timeout(3 * TIMEOUT, found.wait_for(Option::is_some)).await);
        }
        self.found.borrow().clone().unwrap_or_default()
    }

    /// Returns whether another server is there than before.
    async fn look(&self, client: &ProviderClient, place: &mut Place) -> bool {
        let (now, port) = (Instant::now(), place.port);
        if port == self.context.url().port() || now < place.due {
            return false;
        }
        let reply = ask(client, port).await;
        match (&reply, &place.found) {
            (Reply::Models(_), Some((_, Some(_)))) => {
                place.lost = None;
                return false;
            }
            (Reply::Closed, Some((server, _))) => {
                if now.duration_since(*place.lost.get_or_insert(now)) < FORGET_AFTER {
                    return false;
                }
                log::info!("{} on port {port} is gone", server.name);
            }
            (Reply::Closed, None) => return false,
            _ => {}
        }
        let had_one = place.found.take().is_some();
        place.lost = None;
        let (name, models) = match reply {
            Reply::Closed => return true,
            Reply::OtherProgram => {
                place.due = now + OTHER_PROGRAM;
                return had_one;
            }
            Reply::WantsKey => {
                place.due = now + OTHER_PROGRAM;
                (place.usual, None)
            }
            Reply::Models(models) => {
                let product = product(&models);
                let name = if product.owners.is_empty() {
                    place.usual
                } else {
                    product.name
                };
                (name, Some(models))
            }
        };
        let provider = models.as_ref().map(|_| provider(name, port));
        let server = FoundServer {
            name,
            port,
            models: models.map(|models| models.len()),
            is_shared: self.providers.shares(port),
        };
        log::info!("{}", server.describe());
        place.found = Some((server, provider));
        true
    }
}

fn provider(name: &str, port: u16) -> ProviderSettings {
    let kind = match name {
        _ if name == Product::ollama().name => ProviderKind::Ollama,
        _ => ProviderKind::OpenAi,
    };
    let name = name.to_ascii_lowercase().replace([' ', '.'], "-");
    let name = Label::new(&name).expect("letters and dashes");
    ProviderSettings::found(name, kind, port)
}

/// Whether requests to a server need a key, although its list of models does not.
async fn wants_key(client: &ProviderClient, server: &Provider) -> bool {
    let response = client
        .send(server.endpoint.question("/props", None), false)
        .await;
    response.is_ok_and(|response| response.status() == StatusCode::UNAUTHORIZED)
}

async fn ask(client: &ProviderClient, port: u16) -> Reply {
    let server = Provider::new(provider("unknown", port));
    let reply = async {
        let question = server.endpoint.question("/v1/models", None);
        let response = match client.send(question, false).await {
            Ok(response) => response,
            Err(error) if matches!(error.kind, NoAnswerKind::NotSent) => return Reply::Closed,
            Err(_) => return Reply::OtherProgram,
        };
        // A login page is no model server's way to ask for a key.
        let content_type = response.headers().get(CONTENT_TYPE);
        let is_page = content_type.is_some_and(|value| value.as_bytes().starts_with(b"text/html"));
        match response.status() {
            StatusCode::OK => {}
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN if !is_page => return Reply::WantsKey,
            // llama.cpp is loading its model.
            StatusCode::SERVICE_UNAVAILABLE => return Reply::Closed,
            _ => return Reply::OtherProgram,
        }
        let is_node = response.headers().contains_key(NODE_ID_HEADER);
        // LM Studio answers 200 to any path, so only a list counts.
        let body = read_bounded(response.into_body(), MAX_LIST_BYTES).await;
        let models = body.ok().and_then(|body| model_list::parse("", &body).ok());
        let is_ours = |model: &Model| model.owned_by == "astromesh";
        match models {
            Some(models) if !is_node && !models.iter().any(is_ours) => {
                match product(&models).shows_list_to_all && wants_key(client, &server).await {
                    true => Reply::WantsKey,
                    false => {
                        let get = |path| server.endpoint.get(client, path);
                        Reply::Models(model_list::running(models, get).await)
                    }
                }
            }
            _ => Reply::OtherProgram,
        }
    };
    timeout(TIMEOUT, reply).await.unwrap_or(Reply::Closed)
}
