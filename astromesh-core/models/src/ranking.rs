//! The rank of a server for a request, by its list and by how earlier requests ended. `nodes` has the ranks of other nodes, `order`
//! says which rank comes first, and `cost` decides among equal ones.

pub(crate) mod context_window;
pub(crate) mod cost;
pub(crate) mod nodes;
pub(crate) mod order;
pub(crate) mod remembered;
pub(crate) mod vectors;

use crate::formats::names::{self, NameMatch};
use crate::formats::request::Wanted;
use crate::formats::software::product;
use crate::health::breaker::circuit::{Availability, covers};
use astromesh_core::api::{Model, ModelServer, NodeServers};
use astromesh_core::model_api::ModelApi;
use maia::selector::MAX_SLOTS;
use serde_json::Value;
use std::cmp::Ordering;

/// Loading a model takes as long as a request. If another one has to leave the memory, somebody will wait for that one, too.
const LOADING: u32 = 1;
pub(crate) const REPLACING: u32 = 4;

/// The rank of a server for a request. The least is the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ServerRank {
    pub(crate) name: NameMatch,
    pub(crate) availability: Availability,
    /// Whether other servers of its node come first.
    pub(crate) is_fallback: bool,
    /// What it must do first, as long as so many requests.
    pub(crate) warm_up: u32,
    /// What it may have to remove from its memory.
    pub(crate) swap: u8,
    pub(crate) uses_tls: bool,
    /// The context window in tokens that an Ollama server gives the model by default, if that is known.
    pub(crate) default_window: Option<u64>,
}

/// The rank of a node: that of its best server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NodeRank {
    pub(crate) best: ServerRank,
    /// How many of its servers have that rank.
    pub(crate) servers: u32,
    /// What these count as together. `None` if the node does not say it.
    pub(crate) slots: Option<SlotWeight>,
}

/// As how many slots servers count when loads are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SlotWeight {
    pub(crate) count: u32,
    /// How many requests they really run at once.
    pub(crate) limit: u32,
    /// Whether none of them has a guessed limit.
    pub(crate) is_known: bool,
}

impl SlotWeight {
    /// That of one server with this limit.
    pub(crate) fn new(limit: Option<usize>, is_known: bool) -> Self {
        let count = limit.map_or(MAX_SLOTS, |limit| limit.clamp(1, MAX_SLOTS as usize) as u32);
        let limit = limit
            .and_then(|it| u32::try_from(it).ok())
            .unwrap_or(u32::MAX);
        Self {
            count,
            limit,
            is_known,
        }
    }
}

impl ServerRank {
    /// Judges a server by its list. `None` if it lacks the model, or may not be asked.
    pub(crate) fn of(server: &ModelServer, wanted: &Wanted) -> Option<Self> {
        let is_allowed = |name: &String| {
            // Static peers and 0.40 nodes do not name their servers.
            server.name.is_empty() || *name == server.name
        };
        let can_continue = || server.continues.iter().any(|api| api == wanted.api.name());
        if !wanted.provider.as_ref().is_none_or(is_allowed) || wanted.continues && !can_continue() {
            return None;
        }
        let (name, listed) = names::find_wanted(server, wanted)?;
        if let Some(wanted) = &wanted.digest {
            let model = names::find_same(&server.models, listed);
            let digest = model.and_then(|model| model.digest.as_ref());
            if digest.is_some_and(|digest| digest != wanted) {
                return None;
            }
        }
        let must_load = server.unloaded.contains(listed);
        let must_replace = !must_load && !has_window(server, listed, wanted.window);
        let has_other = server.unloaded.len() < server.models.len();
        // vLLM lists each LoRA adapter with its model as `parent`, and has them in memory together.
        let is_adapter = |model: &&Model| model.more.get("parent").is_some_and(Value::is_string);
        let may_swap = server
            .models
            .iter()
            .filter(|it| !is_adapter(it))
            .nth(1)
            .is_some();
        Some(Self {
            name,
            availability: listed_availability(server, listed, wanted),
            is_fallback: server.fallback,
            warm_up: match must_load || must_replace {
                true if has_other => REPLACING,
                true => LOADING,
                false => 0,
            },
            swap: u8::from(may_swap),
            uses_tls: server
                .url
                .as_ref()
                .is_some_and(|url| url.starts_with("https:")),
            default_window: server.default_windows.get(listed).copied(),
        })
    }

    /// Whether it is a paid service behind other servers of its node. An HTTP fallback is the owner's server, behind a service for
    /// other models.
    pub(crate) fn is_paid_fallback(&self) -> bool {
        self.is_fallback && self.uses_tls && self.name != NameMatch::Unlisted
    }

    /// Whether the server can answer now.
    pub(crate) fn is_ready(&self) -> bool {
        self.availability == Availability::Ready
    }
}

/// Whether the loaded model has the window that a request wants. Without a wish, that is the usual one of the server.
fn has_window(server: &ModelServer, listed: &str, wanted: Option<u64>) -> bool {
    let loaded = server.loaded.get(listed);
    let size = loaded.and_then(|loaded| loaded.get("context_length")?.as_u64());
    let is_own = server.own_windows.contains(listed);
    match (wanted, size) {
        (None, _) => !is_own,
        (Some(wanted), Some(size)) => size == wanted,
        // The server has not said yet how large its usual window is.
        (Some(_), None) => is_own || loaded.is_none(),
    }
}

/// Whether the list of the server's node says that the server does not offer the `api`.
pub(crate) fn lacks_api(server: &ModelServer, api: ModelApi) -> bool {
    !server.apis.is_empty() && !server.apis.iter().any(|name| name == api.name())
}

/// What the list says about earlier requests.
fn listed_availability(server: &ModelServer, listed: &str, wanted: &Wanted) -> Availability {
    let lacks_api =
        lacks_api(server, wanted.api) || wanted.is_unreadable_for(product(&server.models));
    let is_open = match &server.pauses {
        Some(scopes) => scopes.iter().any(|scope| covers(scope, wanted)),
        None => server.trouble.is_some() || server.paused.contains(listed),
    };
    // A server that has sent no list since its node started is probably off, so its replicas come first.
    let is_only_stored = names::was_listed(server, &wanted.model);
    match (lacks_api, is_open || is_only_stored) {
        (true, _) => Availability::Excluded,
        (false, true) => Availability::CircuitOpen,
        (false, false) => Availability::Ready,
    }
}

impl NodeRank {
    /// The rank of a node whose servers have these ranks. `None` if there are none.
    pub(crate) fn of(
        servers: impl Iterator<Item = (ServerRank, Option<SlotWeight>)>,
    ) -> Option<Self> {
        let nodes = servers.map(|(best, slots)| Self {
            best,
            servers: 1,
            slots,
        });
        nodes.reduce(|one, other| {
            match order::for_node(&one.best).cmp(&order::for_node(&other.best)) {
                Ordering::Less => one,
                Ordering::Greater => other,
                Ordering::Equal => Self {
                    best: ServerRank {
                        // The node sends a long prompt to that server.
                        default_window: one.best.default_window.max(other.best.default_window),
                        ..one.best.min(other.best)
                    },
                    servers: one.servers + other.servers,
                    slots: one.slots.zip(other.slots).map(|(one, other)| SlotWeight {
                        count: one.count + other.count,
                        limit: one.limit.saturating_add(other.limit),
                        is_known: one.is_known && other.is_known,
                    }),
                },
            }
        })
    }

    /// The rank of another node, by its list. An outdated list may lack what the node has by now.
    pub(crate) fn of_list(node: &NodeServers, is_current: bool, wanted: &Wanted) -> Option<Self> {
        let rank = Self::of(node.models.iter().filter_map(|server| {
            let slots = server
                .slots_known
                .map(|is_known| SlotWeight::new(server.parallel, is_known));
            Some((ServerRank::of(server, wanted)?, slots))
        }));
        rank.or_else(|| (!is_current && !node.models.is_empty()).then_some(Self::UNKNOWN))
    }

    /// Nothing is known of the node.
    pub(crate) const UNKNOWN: Self = Self {
        best: ServerRank {
            name: NameMatch::Unlisted,
            availability: Availability::CircuitOpen,
            is_fallback: false,
            warm_up: 0,
            swap: 0,
            uses_tls: false,
            default_window: None,
        },
        servers: 1,
        slots: None,
    };
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::catalog::model_list::model;
    use astromesh_core::api::PauseScope;
    use std::collections::BTreeMap;

    fn wanted(model: &str) -> Wanted {
        Wanted {
            api: ModelApi::ChatCompletions,
            model: model.to_owned(),
            provider: None,
            bytes: 1_024,
            continues: false,
            digest: None,
            needs: Vec::new(),
            window: None,
        }
    }

    /// A server with the model `a`, changed by `change`.
    fn server(change: impl FnOnce(&mut ModelServer)) -> ModelServer {
        let mut server = ModelServer {
            name: "p".to_owned(),
            models: vec![model("a", None, "me", None)],
            ..ModelServer::default()
        };
        change(&mut server);
        server
    }

    #[test]
    fn a_node_has_as_many_servers_as_rank_best() {
        use NameMatch::{Listed, Unlisted};
        let names = |names: &[&str]| names.iter().map(ToString::to_string).collect();
        let down = || server(|server| server.trouble = Some("refused".to_owned()));
        let paused = || server(|server| server.paused = names(&["a"]));
        let cold = || server(|server| server.unloaded = names(&["a"]));
        let other_api = || server(|server| server.apis = vec!["embeddings".to_owned()]);
        let incomplete = || server(|server| server.incomplete = true);
        let ready = || server(|_| ());
        let is_ready = true;
        for (servers, model, expected) in [
            (vec![ready(), ready()], "a", Some((Listed, is_ready, 2, 0))),
            (vec![ready(), cold()], "a", Some((Listed, is_ready, 2, 0))),
            (vec![cold(), ready()], "a", Some((Listed, is_ready, 2, 0))),
            (
                vec![cold(), cold()],
                "a",
                Some((Listed, is_ready, 2, LOADING)),
            ),
            (vec![down(), ready()], "a", Some((Listed, is_ready, 1, 0))),
            (vec![ready(), down()], "a", Some((Listed, is_ready, 1, 0))),
            (vec![down(), paused()], "a", Some((Listed, !is_ready, 2, 0))),
            (
                vec![ready(), incomplete()],
                "b",
                Some((Unlisted, is_ready, 1, 0)),
            ),
            (vec![ready(), other_api()], "b", None),
            (vec![other_api()], "a", Some((Listed, !is_ready, 1, 0))),
            (vec![], "a", None),
        ] {
            let node = NodeServers {
                models: servers,
                ..NodeServers::default()
            };
            let rank = NodeRank::of_list(&node, true, &wanted(model));
            let rank = rank.map(|rank| {
                let best = rank.best;
                (best.name, best.is_ready(), rank.servers, best.warm_up)
            });
            assert_eq!(rank, expected, "{:?}", node.models);
            let outdated = NodeRank::of_list(&node, false, &wanted("c"));
            assert_eq!(outdated.is_none(), node.models.is_empty());
        }
    }

    #[test]
    fn adapters_are_no_models_that_replace_each_other() {
        for (parent, swap) in [(Value::Null, 1), ("a".into(), 0)] {
            let server = server(|server| {
                let mut second = server.models[0].clone();
                second.id = "b".to_owned();
                second.more.insert("parent".to_owned(), parent.clone());
                server.models = vec![server.models[0].clone(), second];
            });
            assert_eq!(
                ServerRank::of(&server, &wanted("a")).map(|rank| rank.swap),
                Some(swap)
            );
        }
    }

    #[test]
    fn an_open_circuit_in_a_list_names_its_requests() {
        let long = PauseScope {
            min_bytes: 2_048,
            ..PauseScope::default()
        };
        let server = server(|server| {
            // Without `pauses`, this would concern all requests.
            server.trouble = Some("answered 500".to_owned());
            server.pauses = Some(vec![long]);
        });
        for (bytes, expected) in [(1_024, true), (2_048, false)] {
            let wanted = Wanted {
                bytes,
                ..wanted("a")
            };
            let rank = ServerRank::of(&server, &wanted);
            assert_eq!(rank.map(|rank| rank.is_ready()), Some(expected));
        }
    }

    #[test]
    fn a_model_that_is_loaded_with_another_window_is_loaded_again() {
        for (size, is_own, wanted_window, expected) in [
            (Some(4_096), false, None, 0),
            (Some(4_096), false, Some(4_096), 0),
            (Some(4_096), false, Some(8_192), REPLACING),
            (Some(8_192), true, None, REPLACING),
            (Some(8_192), true, Some(8_192), 0),
            // It was loaded a moment ago.
            (None, false, None, 0),
            (None, false, Some(8_192), REPLACING),
        ] {
            let server = server(|server| {
                let size = size.map(|size: u64| ("context_length".to_owned(), size.into()));
                server.loaded = BTreeMap::from([("a".to_owned(), size.into_iter().collect())]);
                server.own_windows = is_own.then(|| "a".to_owned()).into_iter().collect();
            });
            let wanted = Wanted {
                window: wanted_window,
                ..wanted("a")
            };
            let rank = ServerRank::of(&server, &wanted).expect("it has the model");
            assert_eq!(rank.warm_up, expected, "{size:?} {wanted_window:?}");
        }
    }

    #[test]
    fn a_request_can_name_its_provider() {
        let only = Wanted {
            provider: Some("p".to_owned()),
            ..wanted("a")
        };
        for (name, is_offered) in [("p", true), ("q", false), ("", true)] {
            let server = server(|server| server.name = name.to_owned());
            assert_eq!(ServerRank::of(&server, &only).is_some(), is_offered);
        }
    }
}
