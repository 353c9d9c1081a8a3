//! Whether a server takes requests for a model, by the names in its list.
//!
//! A list is a hint, and the server decides. Therefore the rules of all kinds of servers apply to every list, also to those of
//! other nodes, whose servers are unknown.

use crate::formats::request::Wanted;
use crate::formats::software::product;
use astromesh_core::api::{MATCH_HEADER, Model, ModelServer};
use hyper::header::{HeaderMap, HeaderValue};

/// The name of the provider, and of its model.
pub const ECHO: &str = "echo";

/// How the list of a server names a model. The best comes first: a request goes only to servers with the best match in the whole mesh,
/// or another model would answer while these fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NameMatch {
    /// The server lists the name, or its settings do.
    Listed,
    /// The server lists `VENDOR/NAME`, and the request is for `VENDOR/NAME:variant`.
    Variant,
    /// The server has no list, or takes names that it does not list. Somebody has configured it, and so wants it to answer.
    Unlisted,
}

impl NameMatch {
    const ALL: [Self; 3] = [Self::Listed, Self::Variant, Self::Unlisted];

    /// How nodes tell each other the worst match that may answer.
    pub(crate) const fn as_header(self) -> HeaderValue {
        HeaderValue::from_static(self.as_str())
    }

    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Listed => "listed",
            Self::Variant => "variant",
            Self::Unlisted => "unlisted",
        }
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.as_str() == name)
    }

    /// What the node says that forwarded a request. A 0.40 node says nothing.
    pub(crate) fn from_header(headers: &HeaderMap) -> Option<Self> {
        Self::named(headers.get(MATCH_HEADER)?.to_str().ok()?)
    }
}

/// How `server` has the model `name`, and by which name. `None` if it lacks the model.
pub(crate) fn find<'a>(server: &'a ModelServer, name: &'a str) -> Option<(NameMatch, &'a str)> {
    find_with(server, name, server.only_listed)
}

/// The same for a request. A request that names its provider is meant for that server, also with a name that is not listed.
pub(crate) fn find_wanted<'a>(
    server: &'a ModelServer,
    wanted: &'a Wanted,
) -> Option<(NameMatch, &'a str)> {
    let only_listed = server.only_listed && wanted.provider.is_none();
    find_with(server, &wanted.model, only_listed)
}

fn find_with<'a>(
    server: &'a ModelServer,
    name: &'a str,
    only_listed: bool,
) -> Option<(NameMatch, &'a str)> {
    if name.is_empty() {
        // The server has one for such requests.
        return Some((NameMatch::Unlisted, name));
    }
    let same = find_same(&server.models, name).map(|model| model.id.as_str());
    let prefixed = || has_prefix(server, name).then_some(name);
    if let Some(found) = same.or_else(prefixed) {
        return Some((NameMatch::Listed, found));
    }
    if was_listed(server, name) {
        return Some((NameMatch::Listed, name));
    }
    let unlisted = (!only_listed).then_some((NameMatch::Unlisted, name));
    if takes_any_name(server) {
        return unlisted;
    }
    if only_listed && !server.incomplete {
        return None;
    }
    let listed = server.models.iter().map(|model| &model.id);
    let mut known = listed.chain(&server.last_models);
    if let Some(found) = known.find(|known| is_variant(name, known)) {
        return Some((NameMatch::Variant, found));
    }
    unlisted.filter(|_| server.incomplete)
}

/// Whether the settings of `server` give it all models whose names begin like this one.
pub(crate) fn has_prefix(server: &ModelServer, name: &str) -> bool {
    let mut prefixes = server.prefixes.iter();
    prefixes.any(|prefix| name.starts_with(prefix.as_str()))
}

/// Whether `server` would answer for any name with its own model.
pub(crate) fn takes_any_name(server: &ModelServer) -> bool {
    product(&server.models).takes_any_name
}

/// OpenRouter and Hugging Face take variants that they do not list, such as `VENDOR/NAME:nitro`. Without a vendor, the colon begins a tag:
/// Ollama's `deepseek-r1:8b` is another model than the `deepseek-r1` of a service.
fn is_variant(name: &str, listed: &str) -> bool {
    let suffix = name.strip_prefix(listed);
    listed.contains('/') && suffix.is_some_and(|suffix| suffix.starts_with(':'))
}

/// Whether `server` listed the model before its node started, and has sent no list since.
pub(crate) fn was_listed(server: &ModelServer, name: &str) -> bool {
    server.last_models.iter().any(|last| is_same(last, name))
}

/// The model in a list that `name` means: the one with this name, else the first with the [same](is_same), else the one with this alias.
pub(crate) fn find_same<'a>(list: &'a [Model], name: &str) -> Option<&'a Model> {
    let exact = list.iter().find(|model| model.id == name);
    let same = exact.or_else(|| list.iter().find(|model| is_same(&model.id, name)));
    same.or_else(|| {
        list.iter()
            .find(|model| model.aliases().any(|alias| alias == name))
    })
}

/// Whether two names mean the same model: Ollama lists the tag `latest`, leaves out its default registry and namespace, and ignores
/// upper and lower case. Google lists `models/NAME`.
pub(crate) fn is_same(one: &str, other: &str) -> bool {
    short(one).eq_ignore_ascii_case(short(other))
}

/// A text that is equal for all names that mean the [same](is_same) model.
pub(crate) fn key(name: &str) -> String {
    short(name).to_ascii_lowercase()
}

#[cfg(test)]
thread_local! {
    /// How often this thread has called [`short`], as a measure of the work of a search.
    pub(crate) static SHORTENED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// The name without the parts that some servers add.
pub(crate) fn short(name: &str) -> &str {
    #[cfg(test)]
    SHORTENED.set(SHORTENED.get() + 1);
    let prefixes = ["models/", "library/", "registry.ollama.ai/library/"];
    let name = prefixes
        .iter()
        .find_map(|prefix| name.strip_prefix(prefix))
        .unwrap_or(name);
    name.trim_suffix(":latest")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::catalog::model_list::model;

    fn server(names: &[&str], owner: &str) -> ModelServer {
        ModelServer {
            models: names
                .iter()
                .map(|name| model(name, None, owner, None))
                .collect(),
            ..ModelServer::default()
        }
    }

    #[test]
    fn a_model_is_found_by_the_names_that_its_server_takes() {
        use NameMatch::{Listed, Variant};
        for (listed, name, expected) in [
            ("llama3.2:latest", "llama3.2:latest", Some(Listed)),
            ("llama3.2:latest", "llama3.2", Some(Listed)),
            ("llama3.2:latest", "Llama3.2", Some(Listed)),
            ("llama3.2:latest", "library/llama3.2", Some(Listed)),
            ("llama3.2:latest", "team/llama3.2", None),
            ("llama3.2:latest", "llama3.2:1b", None),
            ("llama3.2:1b", "llama3.2", None),
            ("llama3.2:1b", "llama3.2:latest", None),
            ("llama3.2:latest", "llama3", None),
            ("Qwen/Qwen3-8B", "qwen/qwen3-8b", Some(Listed)),
            ("models/gemini-3", "gemini-3", Some(Listed)),
            ("z-ai/glm", "z-ai/glm:nitro", Some(Variant)),
            ("z-ai/glm", "z-ai/glm-air", None),
            ("deepseek-r1", "deepseek-r1:8b", None),
            ("m", "", Some(NameMatch::Unlisted)),
        ] {
            let server = server(&[listed], "me");
            let found = find(&server, name).map(|(name, _)| name);
            assert_eq!(found, expected, "{listed} {name}");
        }
    }

    #[test]
    fn the_same_name_is_preferred_to_a_similar_one() {
        let names = ["m:latest", "M", "m"];
        let server = server(&names, "me");
        for name in names {
            assert_eq!(find(&server, name), Some((NameMatch::Listed, name)));
        }
    }

    #[test]
    fn the_last_list_of_a_service_counts_until_it_sends_a_new_one() {
        let service = ModelServer {
            incomplete: true,
            only_listed: true,
            last_models: vec!["z-ai/glm".to_owned()],
            ..ModelServer::default()
        };
        let found =
            ["z-ai/glm", "z-ai/glm:nitro", "qwen3:8b"].map(|name| Some(find(&service, name)?.0));
        assert_eq!(
            found,
            [Some(NameMatch::Listed), Some(NameMatch::Variant), None]
        );
    }

    #[test]
    fn some_servers_take_names_that_they_do_not_list() {
        let incomplete = ModelServer {
            incomplete: true,
            ..server(&["a"], "me")
        };
        let claude = ModelServer {
            prefixes: vec!["claude-".to_owned()],
            ..server(&[], "me")
        };
        let found = ModelServer {
            only_listed: true,
            ..server(&["a.gguf", "claude"], "llamacpp")
        };
        for (server, expected) in [
            (found, None),
            (server(&["a.gguf"], "llamacpp"), Some(NameMatch::Unlisted)),
            (incomplete, Some(NameMatch::Unlisted)),
            (claude, Some(NameMatch::Listed)),
            (server(&["a"], "vllm"), None),
        ] {
            let found = find(&server, "claude-x").map(|(name, _)| name);
            assert_eq!(found, expected, "{server:?}");
        }
    }
}
