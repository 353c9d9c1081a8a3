//! The models of one provider, as its own list last said.

use crate::formats::software::product;
use crate::server::catalog::published_fields;
use astromesh_core::api::Model;
use astromesh_core::clock;
use astromesh_core::json_tree;
use astromesh_core::model_api::model_servers::is_temporary;
use astromesh_router::are_names_expired;
use hyper::body::Bytes;
use jiff::Timestamp;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Map;
use serde_json::value::RawValue;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a list is used before the provider is asked again.
pub(crate) const TTL: Duration = Duration::from_secs(60);

/// The same if the list does not help: it lacks the model, or could not be read.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_secs(2);

const MAX_MODELS: usize = 4_096;
const MAX_NAME_BYTES: usize = 256;

/// Why a provider has no list. It is asked nevertheless, after the providers that list a model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ListError {
    /// Its server offers none.
    Unsupported,
    /// The server answered with something else, and what.
    Unavailable(String),
    /// The server did not answer, or is not ready, and why.
    Unreachable(String),
    /// The address belongs to a node of this mesh, so the provider gets requests only for the models that it renames. The text names that node.
    LeadsBack(String),
}

/// The last list of a provider.
#[derive(Debug, Default)]
pub(crate) struct KnownModels(Mutex<Known>);

#[derive(Clone, Debug, Default)]
struct Known {
    /// From the last successful request.
    models: Option<Arc<Vec<Model>>>,
    /// From the last request, if it failed.
    error: Option<ListError>,
    requested: Option<Instant>,
    last_names: LastNames,
}

/// The names and aliases on the last list of a provider, which may be from before the start.
#[derive(Clone, Debug, Default)]
pub struct LastNames {
    /// The names.
    pub names: Arc<Vec<String>>,
    /// When the provider listed them, in Unix seconds.
    pub seen: u64,
}

impl KnownModels {
    /// The models on the last list, if there was any, and why the last request for it failed, if it did.
    pub(crate) fn models(&self) -> (Option<Arc<Vec<Model>>>, Option<ListError>) {
        let known = self.0.lock();
        (known.models.clone(), known.error.clone())
    }

    /// The names on the last list. There are none if that is too old.
    pub(crate) fn last_names(&self) -> LastNames {
        let last = &self.0.lock().last_names;
        if are_names_expired(last.seen) {
            return LastNames::default();
        }
        last.clone()
    }

    /// Takes the names of an earlier list, unless there is a newer one.
    pub(crate) fn restore(&self, last: LastNames) {
        let mut known = self.0.lock();
        if known.models.is_none() {
            known.last_names = last;
        }
    }

    /// Whether the last request has reached a node of this mesh.
    pub(crate) fn leads_back(&self) -> bool {
        matches!(self.0.lock().error, Some(ListError::LeadsBack(_)))
    }

    /// Whether no request for the list has ended yet.
    pub(crate) fn is_new(&self) -> bool {
        self.0.lock().requested.is_none()
    }

    /// Whether the last request brought a list.
    pub(crate) fn is_current(&self) -> bool {
        let known = self.0.lock();
        known.models.is_some() && known.error.is_none()
    }

    /// Whether the list is older than `max_age`, or the last request failed and may be repeated.
    pub(crate) fn is_stale(&self, max_age: Duration, now: Instant) -> bool {
        let known = self.0.lock();
        let max_age = match known.error {
            Some(_) => RETRY_INTERVAL.min(max_age),
            None => max_age,
        };
        known
            .requested
            .is_none_or(|requested| now.saturating_duration_since(requested) > max_age)
    }

    /// Stores the result of a request. After a failure the last list remains. Call [`KnownModels::finish`] next.
    pub(crate) fn store(&self, result: Result<Vec<Model>, ListError>) {
        let mut known = self.0.lock();
        if matches!(
            result,
            Err(ListError::Unsupported | ListError::LeadsBack(_))
        ) {
            // Another program has the address.
            known.last_names = LastNames::default();
        }
        match result {
            Ok(models) => {
                let names = models
                    .iter()
                    .flat_map(|model| model.aliases().chain([model.id.as_str()]));
                known.last_names = LastNames {
                    names: Arc::new(names.map(str::to_owned).collect()),
                    seen: clock::unix_time().as_secs(),
                };
                (known.models, known.error) = (Some(Arc::new(models)), None);
            }
            Err(error @ ListError::LeadsBack(_)) => {
                (known.models, known.error) = (None, Some(error));
            }
            Err(error) => known.error = Some(error),
        }
    }

    /// A request for the list has ended, and all that is made from the list is ready.
    pub(crate) fn finish(&self, now: Instant) {
        self.0.lock().requested = Some(now);
    }
}

/// Reads a provider's list, in the format of OpenAI, Anthropic or Together. Entries without a name are ignored, and so are models that
/// llama.cpp has not downloaded completely.
pub(crate) fn parse(provider: &str, list: &[u8]) -> Result<Vec<Model>, serde_json::Error> {
    #[derive(Deserialize)]
    struct List<'a> {
        #[serde(borrow)]
        data: &'a RawValue,
    }
    // Together sends no object around it.
    let data = match list.trim_ascii_start() {
        [b'[', ..] => list,
        _ => serde_json::from_slice::<List<'_>>(list)?
            .data
            .get()
            .as_bytes(),
    };
    // Ollama sends `null` if it has no models: `ToListCompletion` in its package `openai`.
    let data: Option<Vec<&RawValue>> = json_tree::parse_shallow(data)?;
    let models = data.iter().flatten().filter_map(|entry| {
        let entry = json_tree::outline(entry.get().as_bytes()).ok()?;
        let text = |name: &str| entry[name].as_str();
        let id = text("id").filter(|id| (1..=MAX_NAME_BYTES).contains(&id.len()))?;
        let status = entry["status"]["value"].as_str();
        if is_temporary(id) || matches!(status, Some("downloading" | "incomplete")) {
            return None;
        }
        let created_at = || Some(text("created_at")?.parse::<Timestamp>().ok()?.as_second());
        let created = entry["created"].as_f64().map(|seconds| seconds as i64);
        let model = model(
            id,
            created.or_else(created_at),
            text("owned_by").unwrap_or(provider),
            text("display_name"),
        );
        Some(Model {
            lifecycle: entry["lifecycle"]
                .as_str()
                .filter(|it| ["deprecated", "retired"].contains(it))
                .unwrap_or("active")
                .to_owned(),
            more: entry
                .as_object()
                .map(published_fields::of_listed)
                .unwrap_or_default(),
            ..model
        })
    });
    Ok(models.take(MAX_MODELS).collect())
}

/// Leaves out the models that do not run, if the server lists them, too. `get` requests a path of the server. Earlier releases do not have
/// this path, and then all models stay.
pub(crate) async fn running<F>(
    mut models: Vec<Model>,
    get: impl FnOnce(&'static str) -> F,
) -> Vec<Model>
where
    F: Future<Output = Option<Bytes>>,
{
    #[derive(Deserialize)]
    struct Running {
        models: Vec<Entry>,
    }
    #[derive(Deserialize)]
    struct Entry {
        name: String,
    }
    let product = product(&models);
    if let Some(path) = product.running_models
        && let Some(answer) = get(path).await
        && let Ok(running) = json_tree::parse::<Running>(&answer)
    {
        models.retain(|model| running.models.iter().any(|it| it.name == model.id));
    }
    models
}

/// Returns an entry for a list of models, with the fields of both APIs.
pub fn model(id: &str, created: Option<i64>, owned_by: &str, display_name: Option<&str>) -> Model {
    let created =
        Timestamp::from_second(created.unwrap_or_default()).unwrap_or(Timestamp::UNIX_EPOCH);
    Model {
        id: id.to_owned(),
        object: "model".to_owned(),
        kind: "model".to_owned(),
        created: created.as_second(),
        created_at: created.to_string(),
        owned_by: owned_by.to_owned(),
        display_name: display_name.unwrap_or(id).to_owned(),
        lifecycle: "active".to_owned(),
        digest: None,
        size: None,
        more: Map::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    #[test]
    fn an_adapter_keeps_its_parent_and_not_its_folder() {
        let list = br#"{"data":[{"id":"sql","parent":"base","root":"/srv/adapters/sql"}]}"#;
        let more = parse("p", list).expect("a list").remove(0).more;
        assert_eq!(
            (more.get("parent"), more.get("root")),
            (Some(&Value::from("base")), None)
        );
    }

    #[test]
    fn lists_of_both_apis_are_read() {
        let openai = br#"{"object":"list","data":[{"id":"a","object":"model","created":1700000000,"owned_by":"me"},{"id":7},{"no":1},7,{"id":"b"}]}"#;
        let models = parse("p", openai).expect("a list");
        let seen: Vec<_> = models
            .iter()
            .map(|m| (m.id.as_str(), m.created, m.owned_by.as_str()))
            .collect();
        assert_eq!(seen, [("a", 1_700_000_000, "me"), ("b", 0, "p")]);
        let anthropic = br#"{"data":[{"type":"model","id":"claude","display_name":"Claude","created_at":"2025-02-19T00:00:00Z"}],"has_more":false}"#;
        let models = parse("p", anthropic).expect("a list");
        assert_eq!(
            (models[0].display_name.as_str(), models[0].created),
            ("Claude", 1_739_923_200)
        );
        assert_eq!(models[0].created_at, "2025-02-19T00:00:00Z");
        let together = br#"[{"id":"a","object":"model"}]"#;
        assert_eq!(parse("p", together).expect("a list")[0].id, "a");
        let empty = br#"{"object":"list","data":null}"#;
        assert_eq!(parse("p", empty).expect("a list"), []);
        for bad in ["", "7", "{}", "null", r#"{"data":7}"#] {
            parse("p", bad.as_bytes()).expect_err(bad);
        }
    }

    #[tokio::test]
    async fn of_a_catalog_only_the_models_that_run_are_listed() {
        let list = br#"{"data":[{"id":"a","owned_by":"exo"},{"id":"b","owned_by":"exo"}]}"#;
        let models = parse("p", list).expect("a list");
        for (answer, expected) in [
            (Some(r#"{"models":[{"name":"b","size":0}]}"#), vec!["b"]),
            (Some(r#"{"models":[]}"#), vec![]),
            (Some("no list"), vec!["a", "b"]),
            (None, vec!["a", "b"]),
        ] {
            let running = running(models.clone(), async |path| {
                assert_eq!(path, "/ollama/api/ps");
                answer.map(|answer| Bytes::from_static(answer.as_bytes()))
            });
            let running = running.await;
            let names: Vec<_> = running.iter().map(|model| model.id.as_str()).collect();
            assert_eq!(names, expected, "{answer:?}");
        }
    }

    #[test]
    fn the_last_list_is_kept_while_a_provider_is_down() {
        let known = KnownModels::default();
        let refused = || Err(ListError::Unavailable("refused".into()));
        let names = || {
            let (models, error) = known.models();
            let names = |models: Arc<Vec<Model>>| models.iter().map(|it| it.id.clone()).collect();
            (models.map(names), error.is_some())
        };
        known.store(refused());
        assert_eq!(names(), (None::<Vec<_>>, true));
        known.store(Ok(vec![model("a", None, "p", None)]));
        known.store(refused());
        assert_eq!(names(), (Some(vec!["a".to_owned()]), true));
        assert!(!known.is_current());
    }

    #[test]
    fn a_failed_list_is_requested_again_sooner() {
        let (known, now) = (KnownModels::default(), Instant::now());
        let later = |seconds| now + Duration::from_secs(seconds);
        assert!(known.is_new() && known.is_stale(TTL, now));
        known.store(Ok(Vec::new()));
        known.finish(now);
        assert!(!known.is_new());
        assert!(!known.is_stale(TTL, later(59)) && known.is_stale(TTL, later(61)));
        assert!(!known.is_stale(RETRY_INTERVAL, later(1)));
        assert!(known.is_stale(RETRY_INTERVAL, later(3)));
        known.store(Err(ListError::Unavailable("refused".into())));
        assert!(known.is_stale(TTL, later(3)));
    }
}
