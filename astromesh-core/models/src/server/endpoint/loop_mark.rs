//! Ends loops through providers that are nodes, with the header `CDN-Loop` (RFC 8586).
//!
//! A request gains a mark for each provider that it is sent to. If it comes back, the node finds the mark and skips that provider. `Via`
//! cannot do this, because a node does not trust a local request that has passed a proxy.

use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use uuid::Uuid;

const CDN_LOOP: HeaderName = HeaderName::from_static("cdn-loop");

/// Tells the marks of nodes from those of a CDN before the mesh. Providers do not get the latter: their own CDN could take them for a loop.
const PREFIX: &str = "astromesh-";

/// The longest chain of providers. If several nodes all name each other, there are very many paths on which no provider occurs twice.
const MAX_MARKS: usize = 4;

/// The mark of one provider of this node. It is random, and says nothing about either.
#[derive(Debug)]
pub(crate) struct LoopMark(HeaderValue);

impl LoopMark {
    pub(crate) fn new() -> Self {
        let mark = format!("{PREFIX}{}", Uuid::new_v4().simple());
        Self(HeaderValue::from_str(&mark).expect("a UUID is visible ASCII"))
    }

    /// Whether a request with these headers has passed this provider already, or too many others.
    pub(crate) fn would_loop(&self, headers: &HeaderMap) -> bool {
        marks(headers)
            .enumerate()
            .any(|(index, mark)| mark == self.0 || index + 1 >= MAX_MARKS)
    }

    /// Writes the marks of a `received` request and this one into the request for the provider.
    pub(crate) fn append(&self, received: &HeaderMap, forwarded: &mut HeaderMap) {
        let mut list = Vec::new();
        for mark in marks(received) {
            list.extend_from_slice(mark.as_bytes());
            list.extend_from_slice(b", ");
        }
        let value = if list.is_empty() {
            self.0.clone()
        } else {
            list.extend_from_slice(self.0.as_bytes());
            HeaderValue::from_bytes(&list).expect("parts of header values are a header value")
        };
        forwarded.insert(CDN_LOOP, value);
    }
}

fn marks(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let lists = headers.get_all(CDN_LOOP).into_iter();
    let items = lists
        .filter_map(|list| list.to_str().ok())
        .flat_map(|list| list.split(','));
    items.map(str::trim).filter(|item| item.starts_with(PREFIX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chain_has_only_the_marks_of_nodes_and_a_limit() {
        let mut headers = HeaderMap::new();
        headers.insert(CDN_LOOP, HeaderValue::from_static("some-cdn; loops=1"));
        for _ in 0..MAX_MARKS {
            let mark = LoopMark::new();
            assert!(!mark.would_loop(&headers));
            mark.append(&headers.clone(), &mut headers);
            assert!(mark.would_loop(&headers));
        }
        assert!(headers[CDN_LOOP].as_bytes().starts_with(PREFIX.as_bytes()));
        assert!(LoopMark::new().would_loop(&headers));
    }
}
