//! The same servers behind nodes in each layout, and their client.

use super::servers::{Server, WARM_UP, WORDS};
use crate::models::bystanders::scene::{mesh, unique};
use crate::support::chats::chat;
use crate::support::{CHAT, TestNode, open};
use astromeshd::Daemon;
use futures_util::future::{join, join_all};
use http_body_util::BodyExt;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsAcceptor;

/// It is shorter than the detection of a stall before the first word, which would also end a request at a frozen server.
pub(super) const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    /// One node has both servers.
    OneNode,
    /// Each server has a node, and the client calls that of the first one.
    OwnNode,
    /// The client calls the node of the second server.
    OtherNode,
    /// The client calls a third node, which has no server.
    Gateway,
}

impl Layout {
    pub(super) const ALL: [Self; 4] =
        [Self::OneNode, Self::OwnNode, Self::OtherNode, Self::Gateway];
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    Whole,
    Stream,
}

/// The servers of all scenarios of a test. Each keeps its port until the test ends.
pub(super) struct Servers {
    pub(super) first: Arc<Server>,
    pub(super) second: Arc<Server>,
    /// The fallback of each node that has a server, as the manual advises.
    pub(super) paid: Option<Arc<Server>>,
}

impl Servers {
    /// With `tls`, there is a paid fallback.
    pub(super) async fn new(tls: Option<&TlsAcceptor>) -> Self {
        Self {
            first: Server::local("first").await,
            second: Server::local("second").await,
            paid: match tls {
                Some(tls) => Some(Server::paid(tls).await),
                None => None,
            },
        }
    }

    /// How many questions the first, the second and the paid server have got.
    pub(super) fn runs(&self) -> [usize; 3] {
        let servers = [Some(&self.first), Some(&self.second), self.paid.as_ref()];
        servers.map(|server| server.map_or(0, |it| it.state().runs))
    }

    /// Starts new nodes in front of servers without a fault.
    pub(super) async fn start(&self, layout: Layout) -> Cluster {
        let [first, second] =
            [&self.first, &self.second].map(|it| it.restart("http", "parallel: 4"));
        let paid = self.paid.as_ref();
        let paid = paid.map(|it| it.restart("https", "models: [m], continues: true"));
        let providers = |own: &[&String]| -> Vec<String> {
            own.iter().copied().chain(&paid).cloned().collect()
        };
        let (one, other) = (providers(&[&first]), providers(&[&second]));
        let nodes = match layout {
            Layout::OneNode => {
                let node = TestNode::new("solo").providers(&providers(&[&first, &second]));
                vec![node.start().await]
            }
            Layout::OwnNode => mesh(&[&one, &other]).await,
            Layout::OtherNode => mesh(&[&other, &one]).await,
            Layout::Gateway => mesh(&[&[], &one, &other]).await,
        };
        let cluster = Cluster { nodes };
        // A node asks for the lists of the others when it first needs them.
        for _ in 0..2 {
            sleep(Duration::from_secs(1)).await;
            join(cluster.warm_up(), cluster.warm_up()).await;
        }
        cluster
    }
}

/// What a client has got.
#[derive(Debug)]
pub(super) struct Reply {
    /// The writers of a whole answer, such as `first+second`. Otherwise the status, `broken` for an incomplete answer with the status 200,
    /// or `timeout` if the client has left.
    pub(super) end: String,
    pub(super) is_whole: bool,
    pub(super) took: Duration,
}

pub(super) struct Cluster {
    /// The client calls the first one.
    nodes: Vec<Daemon>,
}

impl Cluster {
    pub(super) async fn warm_up(&self) -> Reply {
        self.ask(WARM_UP, Form::Stream).await
    }

    /// Begins a new conversation.
    pub(super) async fn ask(&self, prompt: &str, form: Form) -> Reply {
        self.send(&unique(prompt), form, CLIENT_TIMEOUT).await
    }

    /// A second call with the same `prompt` is the retry of a client.
    pub(super) async fn send(&self, prompt: &str, form: Form, limit: Duration) -> Reply {
        let (mut body, start) = (chat("m", prompt), Instant::now());
        body["stream"] = (form == Form::Stream).into();
        let writers = async {
            let response = open(&self.nodes[0], CHAT, &body.to_string()).await;
            if response.status() != 200 {
                return Err(response.status().as_str().to_owned());
            }
            let body = response.collect().await.ok();
            let writers = body.and_then(|body| writers(&body.to_bytes(), form));
            writers.ok_or_else(|| "broken".to_owned())
        };
        let end = timeout(limit, writers).await;
        let end = end.unwrap_or_else(|_| Err("timeout".to_owned()));
        Reply {
            is_whole: end.is_ok(),
            end: end.unwrap_or_else(|failure| failure),
            took: start.elapsed(),
        }
    }

    pub(super) async fn stop(self) {
        join_all(self.nodes.into_iter().map(Daemon::kill)).await;
    }
}

/// Who has written the answer in `body`, if that has each word once, its end, and no error.
fn writers(body: &[u8], form: Form) -> Option<String> {
    let body = str::from_utf8(body).ok()?;
    let (parts, field) = match form {
        Form::Whole => (vec![body], "message"),
        Form::Stream => {
            let events = body.trim_end().strip_suffix("data: [DONE]")?.lines();
            let events = events.filter_map(|line| line.strip_prefix("data: "));
            (events.collect(), "delta")
        }
    };
    let mut text = String::new();
    for part in parts {
        let part: Value = serde_json::from_str(part).ok()?;
        if !part["error"].is_null() {
            return None;
        }
        text += part["choices"][0][field]["content"].as_str().unwrap_or("");
    }
    let words = text.split_whitespace().map(|word| word.split_once(':'));
    let (mut writers, numbers): (Vec<_>, Vec<_>) = words.collect::<Option<_>>()?;
    writers.dedup();
    let numbers = numbers.into_iter().map(|number| number.parse().ok());
    numbers.eq((0..WORDS).map(Some)).then(|| writers.join("+"))
}
