//! The query of the dashboard: `?view=nodes&filter=dead`, `?node=worker-1`, `?agent=coder`, `?model=qwen3:8b`.
//!
//! Links have only a query, so they also work behind a proxy that adds a prefix to the path.

use astromesh_core::api::{RequestFilter, ServiceKind};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// The characters that are percent-encoded in a link.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b':');

/// Further words of a filter are ignored. Each is searched in each row.
const MAX_WORDS: usize = 16;

/// What a request asks to see.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Address {
    pub(super) view: View,
    pub(super) filter: Filter,
    /// Which requests the nodes are asked for.
    pub(super) requests: RequestFilter,
}

/// A view of the dashboard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum View {
    #[default]
    Overview,
    Nodes,
    Services(ServiceKind),
    Requests,
    Events,
    /// The request with this id.
    Request(String),
    /// The node with this name or id.
    Node(String),
    Service(ServiceKind, String),
}

/// The words that each row must contain, in upper or lower case.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Filter {
    /// As the user has typed it.
    pub(super) text: String,
    words: Vec<String>,
}

impl Address {
    /// Reads a query. Other parameters are ignored, as are unknown views.
    pub(super) fn parse(query: &str) -> Self {
        let mut address = Self::default();
        for (name, value) in form_urlencoded::parse(query.as_bytes()).into_owned() {
            match (name.as_str(), value.as_str()) {
                ("filter", _) => address.filter = Filter::new(value),
                ("view", "nodes") => address.view = View::Nodes,
                ("view", "agents") => address.view = View::Services(ServiceKind::Agent),
                ("view", "models") => address.view = View::Services(ServiceKind::Model),
                ("view", "events") => address.view = View::Events,
                ("view", "requests") => address.view = View::Requests,
                ("request", _) => address.view = View::Request(value),
                ("for", _) => address.requests.name = Some(value),
                ("on", _) => address.requests.node = Some(value),
                ("failed", "true") => address.requests.is_failed = true,
                ("min_ms", _) => address.requests.min_ms = value.parse().unwrap_or_default(),
                ("node", _) => address.view = View::Node(value),
                ("agent", _) => address.view = View::Service(ServiceKind::Agent, value),
                ("model", _) => address.view = View::Service(ServiceKind::Model, value),
                _ => {}
            }
        }
        address
    }
}

/// The parameters by which the view of requests asks the nodes, without those that have their defaults.
pub(super) fn request_parameters(filter: &RequestFilter) -> Vec<(&'static str, String)> {
    let parameters = [
        ("for", filter.name.clone()),
        ("on", filter.node.clone()),
        ("failed", filter.is_failed.then(|| "true".to_owned())),
        (
            "min_ms",
            (filter.min_ms > 0).then(|| filter.min_ms.to_string()),
        ),
    ];
    parameters
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
        .collect()
}

/// The link to the requests that pass a filter.
pub(super) fn requests_href(filter: &RequestFilter) -> String {
    let parameters = request_parameters(filter).into_iter();
    let parameters =
        parameters.map(|(name, value)| format!("{name}={}", utf8_percent_encode(&value, ENCODED)));
    [View::Requests.href()]
        .into_iter()
        .chain(parameters)
        .collect::<Vec<_>>()
        .join("&")
}

impl View {
    pub(super) fn href(&self) -> String {
        match self {
            Self::Request(id) => format!("?request={}", utf8_percent_encode(id, ENCODED)),
            Self::Node(who) => format!("?node={}", utf8_percent_encode(who, ENCODED)),
            Self::Service(kind, name) => format!("?{kind}={}", utf8_percent_encode(name, ENCODED)),
            list => format!("?view={}", list.parameter()),
        }
    }

    /// The link to the rows of a list that contain these words.
    pub(super) fn href_with(&self, filter: &str) -> String {
        let filter = utf8_percent_encode(filter, ENCODED);
        format!("{}&filter={filter}", self.href())
    }

    /// The value of `view` that the filter sends. From the page of one node or service, it searches the overview.
    pub(super) fn parameter(&self) -> &'static str {
        match self {
            Self::Nodes => "nodes",
            Self::Services(ServiceKind::Agent) => "agents",
            Self::Services(ServiceKind::Model) => "models",
            Self::Events => "events",
            Self::Requests | Self::Request(_) => "requests",
            Self::Overview | Self::Node(_) | Self::Service(..) => "overview",
        }
    }

    /// The list that has this node or service, or else the view itself.
    pub(super) fn list(&self) -> Self {
        match self {
            Self::Node(_) => Self::Nodes,
            Self::Request(_) => Self::Requests,
            Self::Service(kind, _) => Self::Services(*kind),
            list => list.clone(),
        }
    }

    pub(super) fn title(&self) -> &str {
        match self {
            Self::Overview => "Overview",
            Self::Nodes => "Nodes",
            Self::Services(ServiceKind::Agent) => "Agents",
            Self::Services(ServiceKind::Model) => "Models",
            Self::Events => "Events",
            Self::Requests => "Requests",
            Self::Node(name) | Self::Service(_, name) | Self::Request(name) => name,
        }
    }
}

impl Filter {
    fn new(text: String) -> Self {
        let words = text.split_whitespace().take(MAX_WORDS);
        let words = words.map(str::to_lowercase).collect();
        Self { text, words }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    /// Whether each word is in one of these texts of a row.
    pub(super) fn matches<'a>(&self, texts: impl IntoIterator<Item = &'a str>) -> bool {
        if self.is_empty() {
            return true;
        }
        let texts: Vec<String> = texts.into_iter().map(str::to_lowercase).collect();
        let is_found = |word: &String| texts.iter().any(|text| text.contains(word));
        self.words.iter().all(is_found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_leads_to_its_view_whatever_the_name() {
        let name = "Qwen/3:8b + ä&view=nodes#\"<";
        for view in [
            View::Overview,
            View::Nodes,
            View::Services(ServiceKind::Model),
            View::Events,
            View::Node(name.to_owned()),
            View::Service(ServiceKind::Agent, name.to_owned()),
            View::Service(ServiceKind::Model, name.to_owned()),
        ] {
            let address = Address::parse(&view.href_with(name)[1..]);
            assert_eq!((address.view, address.filter.text.as_str()), (view, name));
        }
        assert_eq!(Address::parse("view=%ff&x&="), Address::default());
    }

    #[test]
    fn a_row_must_contain_all_words() {
        let filter = Address::parse("filter=DEAD+work").filter;
        assert!(filter.matches(["Worker-1", "dead"]));
        assert!(!filter.matches(["worker-1", "alive"]));
    }
}
