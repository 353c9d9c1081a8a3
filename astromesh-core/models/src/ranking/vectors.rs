//! All vectors for one name come from one model. Those of two models cannot be compared, although they look alike, and an index with both
//! finds the wrong texts without an error.

use crate::formats::names::{self, NameMatch};
use crate::formats::request::Wanted;
use astromesh_core::api::ModelServer;
use astromesh_core::text::excerpt;
use std::collections::BTreeSet;

/// What the servers in the mesh have under the name in a request for vectors.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct VectorSources {
    /// The digests of the files, as far as servers say them.
    digests: BTreeSet<String>,
    /// Servers without a list of models. Each may have the model, or another one.
    without_list: BTreeSet<String>,
}

impl VectorSources {
    pub(crate) fn of<'a>(servers: impl Iterator<Item = &'a ModelServer>, wanted: &Wanted) -> Self {
        let mut sources = Self::default();
        let is_allowed = |server: &&ModelServer| {
            let only = wanted.provider.as_ref();
            only.is_none_or(|only| *only == server.name)
        };
        for server in servers.filter(is_allowed) {
            match names::find(server, &wanted.model) {
                Some((NameMatch::Unlisted, _)) if server.models.is_empty() => {
                    sources.without_list.insert(server.name.clone());
                }
                Some((NameMatch::Listed | NameMatch::Variant, listed)) => {
                    let model = names::find_same(&server.models, listed);
                    sources
                        .digests
                        .extend(model.and_then(|model| model.digest.clone()));
                }
                _ => {}
            }
        }
        sources
    }

    /// The sources of two nodes, or of all others and this one.
    pub(crate) fn and(&self, others: &Self) -> Self {
        Self {
            digests: &self.digests | &others.digests,
            without_list: &self.without_list | &others.without_list,
        }
    }

    /// The digest of the file to use, if servers have different files under the name. All gateways choose the same one.
    pub(crate) fn digest(&self) -> Option<&String> {
        self.digests.first().filter(|_| self.digests.len() > 1)
    }

    /// Why no server may answer a request for `model`, whose best match in the mesh is `best`.
    pub(crate) fn obstacle(&self, model: &str, best: NameMatch) -> Option<String> {
        let is_uncertain = best == NameMatch::Unlisted && self.without_list.len() > 1;
        is_uncertain.then(|| {
            let model = excerpt(model);
            let servers = Vec::from_iter(self.without_list.iter().map(String::as_str)).join(", ");
            format!(
                "no server lists the model {model:?}, and several without a list could answer ({servers}), whose vectors cannot be compared: set `models` of these providers in spec.providers"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::catalog::model_list::model;
    use astromesh_core::model_api::ModelApi;

    fn ollama(digest: &str) -> ModelServer {
        let mut embedder = model("embedder:latest", None, "library", None);
        embedder.digest = Some(digest.to_owned());
        ModelServer {
            name: "ollama".to_owned(),
            models: vec![embedder],
            ..ModelServer::default()
        }
    }

    fn wanted() -> Wanted {
        Wanted {
            api: ModelApi::Embeddings,
            model: "embedder".to_owned(),
            provider: None,
            bytes: 64,
            continues: false,
            digest: None,
            needs: Vec::new(),
            window: None,
        }
    }

    fn without_list(name: &str) -> ModelServer {
        ModelServer {
            name: name.to_owned(),
            incomplete: true,
            ..ModelServer::default()
        }
    }

    #[test]
    fn one_of_several_files_answers() {
        let digest = |servers: &[ModelServer]| {
            let sources = VectorSources::of(servers.iter(), &wanted());
            sources.digest().cloned()
        };
        assert_eq!(digest(&[ollama("b"), ollama("b"), without_list("p")]), None);
        for servers in [[ollama("b"), ollama("a")], [ollama("a"), ollama("b")]] {
            assert_eq!(digest(&servers), Some("a".to_owned()));
        }
    }

    #[test]
    fn several_servers_without_a_list_are_uncertain() {
        let obstacle = |servers: &[ModelServer], best| {
            let sources = VectorSources::of(servers.iter(), &wanted());
            sources.obstacle("embedder", best)
        };
        use NameMatch::{Listed, Unlisted};
        let [one, two] = ["one", "two"].map(without_list);
        // Nodes with the same settings have the same server.
        assert_eq!(obstacle(&[one.clone(), one.clone()], Unlisted), None);
        assert_eq!(obstacle(&[one.clone(), two.clone()], Listed), None);
        let error = obstacle(&[one, two], Unlisted).expect("either may have it");
        assert!(
            error.contains("one, two") && error.contains("`models`"),
            "{error}"
        );
    }
}
