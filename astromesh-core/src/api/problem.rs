//! The problems of a node and its mesh. The rules are in [`crate::report::mesh_summary`].

use super::ServiceKind;
use serde::{Deserialize, Serialize};

/// A problem of a node or its mesh, or a note.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "StatusProblem"))]
pub struct Problem {
    /// Its severity.
    pub severity: Severity,
    /// What kind of thing has the problem.
    pub topic: Topic,
    /// The problem with its cause, and what happens next or what to do, for people.
    pub text: String,
    /// The id of the node, if it is about one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_id: Option<String>,
    /// The name of the agent or the model, if it is about one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// The name of the agent or the model server that a node cannot use, if the topic is `servers`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server: Option<String>,
}

/// The severity of a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// A node is lost, an agent or a model is down, or a certificate has expired.
    Error,
    /// A note: the problem is over.
    Resolved,
    /// A note: somebody wanted it, such as the drain of a node.
    Intended,
    /// A node may be lost or gets no requests, an agent or a model is degraded, requests fail, or the setup of a node needs a change.
    #[serde(other)]
    Warning,
}

/// What kind of thing has a problem. Later versions may add topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Topic {
    /// The configuration of a node.
    Settings,
    /// The certificate of a node for HTTPS.
    Certificate,
    /// Agents, or their files.
    Agents,
    /// Models.
    Models,
    /// The agents or model servers that one node cannot use.
    Servers,
    /// The requests of clients.
    Requests,
    /// The members, and all else.
    #[serde(other)]
    Members,
}

impl Problem {
    /// A problem of the members that is about no single node.
    pub fn new(severity: Severity, text: String) -> Self {
        Self {
            severity,
            topic: Topic::Members,
            text,
            node_id: None,
            service: None,
            server: None,
        }
    }

    /// Whether somebody should act. The others are notes.
    pub fn is_current(&self) -> bool {
        matches!(self.severity, Severity::Error | Severity::Warning)
    }

    pub(crate) fn of(self, topic: Topic) -> Self {
        Self { topic, ..self }
    }

    /// Static peers have an empty id.
    pub(crate) fn about_node(self, id: &str) -> Self {
        let node_id = (!id.is_empty()).then(|| id.to_owned());
        Self { node_id, ..self }
    }

    pub(crate) fn about_server(self, name: &str) -> Self {
        let server = Some(name.to_owned());
        Self { server, ..self }.of(Topic::Servers)
    }

    pub(crate) fn about_service(self, kind: ServiceKind, name: &str) -> Self {
        let service = Some(name.to_owned());
        Self { service, ..self }.of(kind.into())
    }
}

impl From<ServiceKind> for Topic {
    fn from(kind: ServiceKind) -> Self {
        match kind {
            ServiceKind::Agent => Self::Agents,
            ServiceKind::Model => Self::Models,
        }
    }
}
