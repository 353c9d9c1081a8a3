//! Which server has a conversation: the one that gave its last answer has cached all that came before.
//!
//! Clients send the whole conversation each time, and add to it. So a node remembers what users and tools had said when a server answered,
//! and finds that server by what stands before the last answer. Names that clients give are not enough: a program uses one for
//! several conversations at once, and many give none.
//!
//! This rule needs no messages between nodes. It is for short prompts, and for servers whose slots are only guessed.

use super::messages::{Message, Messages, chain};
use astromesh_core::identity::session_id::hash;
use astromesh_core::model_api::ModelApi;
use astromesh_router::RecentSessions;
use hyper::header::{HeaderMap, HeaderName};
use maia::NodeId;
use maia::selector::Conversation;

/// Headers by which clients name a conversation, such as opencode, Crush, Claude Code and Codex.
static NAMES: [HeaderName; 5] = [
    HeaderName::from_static("x-session-affinity"),
    HeaderName::from_static("x-session-id"),
    HeaderName::from_static("x-claude-code-session-id"),
    HeaderName::from_static("session-id"),
    HeaderName::from_static("session_id"),
];

/// How many earlier answers are looked up. Other gateways may have had the last ones.
const MAX_LOOKUPS: usize = 8;

/// What a request says of its conversation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ConversationKeys {
    /// The earlier response or conversation that the request continues, if a model server stores it.
    pub(crate) stored: Option<String>,
    /// The same for all requests of the conversation, on all gateways. `None` if the answer leaves nothing in a cache.
    pub(crate) affinity_key: Option<String>,
    /// The name that the client gives to the conversation.
    pub(crate) name: Option<String>,
    /// Whether the request has messages.
    has_messages: bool,
    /// A hash of the model and of all that users and tools have said.
    said: u64,
    /// The same up to each answer of the model.
    before: Vec<u64>,
}

/// What a node knows of the turn before a request.
enum LastTurn {
    /// There was none, as far as it knows.
    None,
    /// This server has answered it.
    At(NodeId),
    /// Other gateways have had turns.
    Shared,
}

impl ConversationKeys {
    /// Reads the messages of a request for `model`. `name` is one that the body gives to the conversation, and `stored` the id of an
    /// earlier response.
    pub(crate) fn read(
        api: ModelApi,
        model: &str,
        headers: &HeaderMap,
        name: Option<&str>,
        stored: Option<&str>,
        messages: Option<&Messages<'_>>,
    ) -> Self {
        let mut names = NAMES
            .iter()
            .filter_map(|name| headers.get(name)?.to_str().ok());
        let name = names.next().or(name).filter(|name| !name.is_empty());
        let named = Self {
            name: name.map(str::to_owned),
            ..Self::default()
        };
        // Only its server has a stored conversation that is to be compacted or counted.
        if !api.is_cache_aware() && stored.is_none() {
            return named;
        }
        let mut keys = Self {
            stored: stored.map(str::to_owned),
            has_messages: messages.is_some(),
            said: hash(model, 0),
            ..named
        };
        let first = messages.and_then(|messages| messages.hash_of_first(keys.said));
        keys.add(messages.map_or(&[], |messages| &messages.all));
        keys.affinity_key = match (&keys.stored, first, name) {
            (Some(id), ..) => Some(id.clone()),
            (None, None, None) => None,
            (None, first, name) => {
                let key = hash(name.unwrap_or_default(), first.unwrap_or_default());
                Some(format!("{key:016x}"))
            }
        };
        keys
    }

    /// A hash of the model and of all that users and tools have said, if the request has messages.
    pub(crate) fn said(&self) -> Option<u64> {
        self.has_messages.then_some(self.said)
    }

    /// Whether the messages contain an answer of the model.
    pub(crate) fn has_answer(&self) -> bool {
        !self.before.is_empty()
    }

    fn add(&mut self, messages: &[Message]) {
        let mut last = Message::System;
        for &message in messages {
            match message {
                Message::Model if last != Message::Model => self.before.push(self.said),
                Message::Other(hash) => self.said = chain(self.said, hash),
                Message::Model | Message::System => {}
            }
            last = message;
        }
    }

    /// The rule that chooses a server. `last` says which one gave each answer.
    pub(crate) fn selector(&self, last: &RecentSessions) -> Conversation {
        if let Some(id) = &self.stored {
            return Conversation::resume(last.get(id));
        }
        match self.last_turn(last) {
            LastTurn::None => Conversation::begin(),
            LastTurn::At(server) => Conversation::resume(Some(server)),
            LastTurn::Shared => Conversation::shared(),
        }
    }

    /// Whether other gateways have had turns of the conversation.
    pub(crate) fn is_shared(&self, last: &RecentSessions) -> bool {
        matches!(self.last_turn(last), LastTurn::Shared)
    }

    /// The server that has answered the turn before, if this node knows it.
    pub(crate) fn last_server(&self, last: &RecentSessions) -> Option<NodeId> {
        last.get(self.before.last()?)
    }

    fn last_turn(&self, last: &RecentSessions) -> LastTurn {
        let turns = self.before.iter().rev().take(1 + MAX_LOOKUPS);
        let mut servers = turns.map(|said| last.get(said));
        let Some(latest) = servers.next() else {
            // Nothing is cached yet.
            return LastTurn::None;
        };
        let (mut has_gap, mut is_shared) = (latest.is_none(), false);
        for server in servers {
            // This gateway had a turn, and not a later one.
            is_shared |= has_gap && server.is_some();
            has_gap |= server.is_none();
        }
        match latest {
            _ if is_shared => LastTurn::Shared,
            Some(server) => LastTurn::At(server),
            // Other gateways had all turns until now.
            None if self.name.is_some() => LastTurn::Shared,
            // What looks like answers may also be examples, with which each conversation of a program begins.
            None => LastTurn::None,
        }
    }

    /// Remembers the server that answers the request.
    pub(crate) fn answered(&self, last: &RecentSessions, server: NodeId) {
        if self.affinity_key.is_some() {
            last.insert(&self.said, server);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ModelRequest;
    use hyper::header::HeaderValue;
    use serde_json::{Value, json};

    fn keys(api: ModelApi, name: Option<&'static str>, messages: &Value) -> ConversationKeys {
        let header = name.map(|name| {
            let field = HeaderName::from_static("session-id");
            (field, HeaderValue::from_static(name))
        });
        let body = json!({"model": "m", "messages": messages}).to_string();
        let request = ModelRequest::read(api, None, &header.into_iter().collect(), body.into());
        request.expect("it names a model").conversation
    }

    /// The keys of a chat whose messages are written like this.
    fn keys_of_text(messages: &str) -> ConversationKeys {
        ModelRequest::chat(&format!(r#"{{"messages":{messages},"model":"m"}}"#)).conversation
    }

    fn user(text: &str) -> Value {
        json!({"role": "user", "content": text})
    }

    /// Whether `next` is found by the answer to `last`.
    fn continues(last: &ConversationKeys, next: &ConversationKeys) -> bool {
        next.before.last() == Some(&last.said)
    }

    #[test]
    fn each_turn_is_found_by_the_one_before() {
        let call = json!({"type": "function_call", "arguments": "{}"});
        let thought = json!({"type": "reasoning", "encrypted_content": "x"});
        let result = json!({"type": "function_call_output", "output": "files"});
        let used = json!({"role": "assistant", "content": [{"type": "tool_use", "input": {}}]});
        let tool = json!({"role": "user", "content": [{"type": "tool_result", "content": [{"type": "text", "text": "files"}]}]});
        let marked = json!({"role": "user", "content": [{"type": "text", "text": "a", "cache_control": {"type": "ephemeral"}}]});
        let system = |text: &str| json!({"role": "system", "content": text});
        let answer = json!({"role": "assistant", "content": "hi"});
        for (api, turns) in [
            (
                ModelApi::ChatCompletions,
                [
                    json!([system("at 9:00"), user("a")]),
                    json!([system("at 9:01"), user("a"), answer, user("b")]),
                    json!([
                        system("at 9:02"),
                        user("a"),
                        answer,
                        user("b"),
                        answer,
                        user("c")
                    ]),
                ],
            ),
            (
                ModelApi::Responses,
                [
                    json!([user("a")]),
                    json!([user("a"), thought, call, result]),
                    json!([user("a"), call, result, thought, call, call, result, result]),
                ],
            ),
            (
                ModelApi::Messages,
                [
                    json!([marked]),
                    json!([user("a"), used, tool]),
                    json!([user("a"), used, tool, used, tool]),
                ],
            ),
        ] {
            let turns = turns.map(|turn| keys(api, None, &turn));
            assert!(turns[0].before.is_empty());
            assert!(continues(&turns[0], &turns[1]) && continues(&turns[1], &turns[2]));
            assert!(!continues(&turns[0], &turns[2]));
            let affinity = turns.map(|turn| turn.affinity_key);
            assert!(affinity[0].is_some() && affinity[0] == affinity[2]);
        }
        let text = keys(ModelApi::Responses, None, &json!("a"));
        let next = keys(ModelApi::Responses, None, &json!([user("a"), call, result]));
        assert!(continues(&text, &next));
    }

    /// Gateways of two releases must send a conversation to the same node.
    #[test]
    fn the_affinity_key_is_the_same_in_every_release() {
        let parts = json!([{"type": "text", "text": "é\n\"a\""}, {"type": "text", "text": "b"}]);
        let system = json!({"role": "system", "content": "Be short."});
        let messages = json!([system, {"role": "user", "content": parts}, user("c")]);
        let keys = keys(ModelApi::ChatCompletions, None, &messages);
        assert_eq!(keys.affinity_key.as_deref(), Some("0220482fc9184f1e"));
    }

    #[test]
    fn escapes_and_the_order_of_fields_do_not_matter() {
        let plain = r#"[{"role":"user","content":"é/😀\n"},{"role":"assistant","content":"a"},{"role":"user","content":"<b>"}]"#;
        let escaped = r#"[ {"content":"\u00E9\/\ud83d\ude00\u000a", "r\u006fle":"us\u0065r"},
            {"content":"another answer","role":"assistant"}, {"content":[{"text":"\u003cb\u003e"}],"role":"user"} ]"#;
        assert_eq!(keys_of_text(plain), keys_of_text(escaped));
        let other = keys_of_text(&plain.replace("<b>", "<c>"));
        assert_ne!(keys_of_text(plain).said, other.said);
    }

    #[test]
    fn half_of_a_surrogate_pair_does_not_hide_the_turns() {
        let turn = r#"{"role":"user","content":"a"},{"role":"assistant","content":"\ude00"},{"role":"tool","content":"cut \ud83d"}"#;
        let next = format!(r#"[{turn},{{"role":"assistant"}},{{"role":"user","content":"b"}}]"#);
        let (last, next) = (keys_of_text(&format!("[{turn}]")), keys_of_text(&next));
        assert!(continues(&last, &next) && last.said != next.said);
        assert!(last.affinity_key.is_some() && last.affinity_key == next.affinity_key);
    }

    #[test]
    fn examples_at_the_beginning_make_no_conversation() {
        let (last, server) = (RecentSessions::default(), NodeId::new("a").expect("an id"));
        let answer = json!({"role": "assistant", "content": "ok"});
        let example = [user("an example"), answer];
        let ask = |text: &str, name| {
            let messages = json!([example[0], example[1], user(text)]);
            keys(ModelApi::ChatCompletions, name, &messages)
        };
        let (first, second) = (ask("one", None), ask("two", None));
        first.answered(&last, server);
        let is_new = |keys: &ConversationKeys| {
            format!("{:?}", keys.selector(&last)) == format!("{:?}", Conversation::begin())
        };
        assert!(is_new(&second) && !is_new(&ask("two", Some("session"))));
        let next = json!([
            example[0],
            example[1],
            user("one"),
            example[1],
            user("more")
        ]);
        assert!(!is_new(&keys(ModelApi::ChatCompletions, None, &next)));
    }

    #[test]
    fn gateways_that_take_turns_choose_by_the_same_rule() {
        let server = NodeId::new("a").expect("an id");
        let answer = json!({"role": "assistant", "content": "ok"});
        let shared = Conversation::shared;
        let (begin, resume) = (Conversation::begin, || {
            Conversation::resume(Some(server.clone()))
        });
        for (name, order, expected) in [
            (None, [0, 0, 0, 0], [begin(), resume(), resume(), resume()]),
            (
                Some("s"),
                [0, 1, 0, 1],
                [begin(), shared(), shared(), shared()],
            ),
            (None, [0, 1, 0, 0], [begin(), begin(), shared(), shared()]),
        ] {
            let gateways = [RecentSessions::default(), RecentSessions::default()];
            let mut messages = Vec::new();
            let rules = order.map(|gateway: usize| {
                messages.push(user("more"));
                let keys = keys(ModelApi::ChatCompletions, name, &json!(messages));
                let rule = keys.selector(&gateways[gateway]);
                keys.answered(&gateways[gateway], server.clone());
                messages.push(answer.clone());
                rule
            });
            assert_eq!(format!("{rules:?}"), format!("{expected:?}"), "{order:?}");
        }
    }

    #[test]
    fn what_leaves_nothing_in_a_cache_has_no_conversation() {
        for api in [ModelApi::CountTokens, ModelApi::Embeddings] {
            let keys = keys(api, Some("session"), &json!([user("a")]));
            assert_eq!((keys.affinity_key, keys.said), (None, 0));
        }
        let named = keys(ModelApi::Completions, Some("session"), &json!(null));
        assert!(named.affinity_key.is_some());
    }
}
