//! The query of the dashboard: `?view=nodes&filter=dead`, `?node=worker-1`, `?agent=coder`, `?model=qwen3:8b`.
//!
//! Links have only a query, so they also work behind a proxy that adds a prefix to the path.

use astromesh_core::api::ServiceKind;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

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
}

/// A view of the dashboard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum View {
    #[default]
    Overview,
    Nodes,
    Services(ServiceKind),
    Events,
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
        for (name, value) in query.split('&').filter_map(|pair| pair.split_once('=')) {
            // A form sends a space as a plus.
            let value = value.replace('+', " ");
            let value = percent_decode_str(&value).decode_utf8_lossy().into_owned();
            match (name, value.as_str()) {
                ("filter", _) => address.filter = Filter::new(value),
                ("view", "nodes") => address.view = View::Nodes,
                ("view", "agents") => address.view = View::Services(ServiceKind::Agent),
                ("view", "models") => address.view = View::Services(ServiceKind::Model),
                ("view", "events") => address.view = View::Events,
                ("node", _) => address.view = View::Node(value),
                ("agent", _) => address.view = View::Service(ServiceKind::Agent, value),
                ("model", _) => address.view = View::Service(ServiceKind::Model, value),
                _ => {}
            }
        }
        address
    }
}

impl View {
    pub(super) fn href(&self) -> String {
        match self {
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
            Self::Overview | Self::Node(_) | Self::Service(..) => "overview",
        }
    }

    /// The list that has this node or service, or else the view itself.
    pub(super) fn list(&self) -> Self {
        match self {
            Self::Node(_) => Self::Nodes,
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
            Self::Node(name) | Self::Service(_, name) => name,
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
