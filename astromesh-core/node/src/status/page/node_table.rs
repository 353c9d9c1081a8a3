//! The table of nodes.

use super::snapshot::{Node, ReplicaLink};
use askama::Template;

/// How many agents and models are named beside a node.
const MAX_NAMED: usize = 4;

#[derive(Template)]
#[template(path = "node_table.html")]
pub(super) struct NodeTable<'a> {
    pub(super) nodes: Vec<&'a Node>,
}

/// The first agents and models of a node, as links with their states.
#[derive(Template)]
#[template(path = "replica_links.html")]
pub(super) struct ReplicaLinks<'a> {
    named: &'a [ReplicaLink],
    more: usize,
    node_href: &'a str,
}

impl Node {
    pub(super) fn replica_links(&self) -> ReplicaLinks<'_> {
        let named = &self.replicas[..self.replicas.len().min(MAX_NAMED)];
        ReplicaLinks {
            named,
            more: self.replicas.len() - named.len(),
            node_href: &self.href,
        }
    }
}
