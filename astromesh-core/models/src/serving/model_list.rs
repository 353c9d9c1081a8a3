//! The models of all servers in the mesh.

use crate::formats::names::{self, NameMatch};
use crate::server::catalog::published_fields;
use crate::service::LIST_TIMEOUT;
use crate::service::call::ListRequest;
use crate::{Models, Providers, Sender};
use astromesh_core::api::{Model, ModelList, ModelServer, NodeServers};
use astromesh_core::config::settings::Service;
use astromesh_router::{Need, RequestOrigin};
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

impl Models {
    /// Whether a server of this node or another one lists the model `name`, also by an alias or a prefix. A server that takes any
    /// name does not count. Waits briefly for the first lists of this node.
    pub async fn is_listed(&self, name: &str) -> bool {
        let providers = self.providers_here();
        providers.refresh().await;
        let lists_it = |server: &ModelServer| {
            names::find(server, name).is_some_and(|(found, _)| found != NameMatch::Unlisted)
        };
        if providers.servers().iter().any(lists_it) {
            return true;
        }
        let others = self.router.inventory.others();
        let mut servers = others.lists().flat_map(|(_, list, _)| &list.models);
        servers.any(lists_it)
    }

    /// Whether some server may answer a request for the model `name`, also with another model.
    pub async fn may_answer(&self, name: &str) -> bool {
        let providers = self.providers_here();
        let nodes = self.nodes(RequestOrigin::Client, &providers, Need::Routing);
        let (nodes, is_complete) = nodes.await;
        let mut servers = nodes.iter().flat_map(|node| &node.models);
        !is_complete || servers.any(|server| names::find(server, name).is_some())
    }

    /// Waits while this node may not know all members, until a server that `sender` may use `fits`.
    pub(crate) async fn search(&self, sender: &Sender, fits: impl Fn(&ModelServer) -> bool) {
        let is_found = || async {
            let providers = self.providers_for(sender.is_local);
            let others = self.router.inventory.others();
            // A member that has gone meanwhile would hold up a request for lists.
            if self.has(Service::Inference) && providers.servers().iter().any(&fits)
                || others
                    .lists()
                    .any(|(_, node, _)| node.models.iter().any(&fits))
            {
                return true;
            }
            let (nodes, _) = self.nodes(sender.origin, &providers, Need::Routing).await;
            nodes.iter().flat_map(|node| &node.models).any(&fits)
        };
        if self.may_forward(sender.origin) {
            self.context.search(is_found).await;
        }
    }

    /// Waits while this node may not know all members, until a server that `sender` may use has the model `name`.
    pub async fn search_by_name(&self, sender: &Sender, name: &str) {
        let has_it = |server: &ModelServer| names::find(server, name).is_some();
        self.search(sender, has_it).await;
    }

    /// Returns the models of this node and, unless another node asks, those of all others.
    pub async fn list(&self, wanted: &ListRequest) -> ModelList {
        let may_miss_members = self.context.is_joining() || self.context.is_searching();
        let providers = self.providers_for(wanted.sender.is_local);
        let nodes = self.nodes(wanted.sender.origin, &providers, Need::Routing);
        let (nodes, is_complete) = nodes.await;
        let servers = nodes.iter().flat_map(|node| &node.models);
        // A node would take an incomplete list as that of a server which accepts any name.
        let is_complete = is_complete && !(may_miss_members && wanted.is_for_people());
        let mut list = merge(&servers.collect::<Vec<_>>(), is_complete);
        let models = |is_asleep| {
            let nodes = nodes.iter().filter(move |node| node.asleep == is_asleep);
            let servers = nodes.flat_map(|node| &node.models);
            let models = servers.flat_map(|server| &server.models);
            models.map(|model| &model.id)
        };
        list.asleep = models(true).cloned().collect();
        for id in models(false) {
            list.asleep.remove(id);
        }
        list
    }

    /// The model servers of this node and, unless another node asks, those of all others. Also whether no list is missing.
    pub(crate) async fn nodes(
        &self,
        origin: RequestOrigin,
        providers: &Providers,
        need: Need,
    ) -> (Vec<Arc<NodeServers>>, bool) {
        let mut nodes = Vec::new();
        if self.has(Service::Inference) {
            providers.refresh().await;
            nodes.push(Arc::new(NodeServers {
                models: providers.servers(),
                ..NodeServers::default()
            }));
        }
        let mut is_complete = true;
        if !self.may_forward(origin) {
            return (nodes, is_complete);
        }
        if self.context.mesh.is_none() && origin.is_node() {
            let lists = self.router.queries.servers_of_peers(origin.hops()).await;
            is_complete = lists.iter().all(Option::is_some);
            nodes.extend(lists.into_iter().flatten().map(Arc::new));
        } else {
            let need = match self.context.mesh {
                Some(_) => need,
                None => Need::Missing,
            };
            self.router.queries.request_servers(need);
            self.router.inventory.wait(LIST_TIMEOUT).await;
            let others = self.router.inventory.others();
            is_complete = others.is_complete();
            let mesh = self.context.mesh.as_ref();
            let lists = others.lists();
            let lists = lists.filter(|(id, ..)| mesh.is_none_or(|mesh| !mesh.is_asleep(id)));
            nodes.extend(lists.map(|(_, node, _)| Arc::clone(node)));
            let asleep = mesh.filter(|_| !origin.is_node());
            let asleep = asleep.map(|mesh| mesh.sleeping_servers());
            nodes.extend(asleep.into_iter().flatten().map(Arc::new));
        }
        (nodes, is_complete)
    }
}

/// The models of all servers.
fn merge(servers: &[&ModelServer], is_complete: bool) -> ModelList {
    let models = |of_fallbacks| {
        let servers = servers.iter().filter(move |it| it.fallback == of_fallbacks);
        servers.flat_map(|server| &server.models)
    };
    // A client that fills the window of a fallback would pay for each chat, or have it cut.
    let first_choice: LazyCell<HashSet<&str>, _> =
        LazyCell::new(|| models(false).map(|model| model.id.as_str()).collect());
    let others = models(true).filter(|model| !first_choice.contains(model.id.as_str()));
    let mut entries: Vec<&Model> = models(false).chain(others).collect();
    // Replicas mostly have equal entries, and a copy costs more than a comparison.
    entries.sort_by_key(|model| &model.id);
    entries.dedup();
    let mut list = ModelList::of(entries.into_iter().cloned().collect());
    for model in &mut list.data {
        // Another node may list further fields, such as the command line of llama.cpp with its token.
        model.more = published_fields::of_listed(&model.more);
    }
    let prefixes = servers.iter().flat_map(|server| &server.prefixes);
    list.prefixes = prefixes.cloned().collect();
    list.prefixes.sort();
    list.prefixes.dedup();
    list.unloaded = unloaded_everywhere(servers);
    list.incomplete = !is_complete || servers.iter().any(|server| server.incomplete);
    list
}

/// The models that a server would have to load, and that no other server has ready under any of their names.
fn unloaded_everywhere(servers: &[&ModelServer]) -> BTreeSet<String> {
    let unloaded = servers.iter().flat_map(|server| &server.unloaded);
    let mut unloaded: BTreeMap<_, _> = unloaded.map(|name| (name, names::key(name))).collect();
    if unloaded.is_empty() {
        return BTreeSet::new();
    }
    for server in servers {
        let models = server.models.iter();
        let ready = models.filter(|model| !server.unloaded.contains(&model.id));
        let aliases: HashSet<&str> = ready.clone().flat_map(Model::aliases).collect();
        let ids = ready.map(|model| &model.id).chain(&server.last_models);
        let keys: HashSet<String> = ids.map(|id| names::key(id)).collect();
        unloaded.retain(|name, key| {
            let is_ready = keys.contains(key)
                || aliases.contains(name.as_str())
                || names::has_prefix(server, name);
            !is_ready || server.unloaded.contains(*name)
        });
    }
    unloaded.into_keys().cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::catalog::model_list::model;
    use serde_json::json;

    fn server(ready: &[&str], unloaded: &[&str]) -> ModelServer {
        let names = ready.iter().chain(unloaded);
        ModelServer {
            models: names.map(|name| model(name, None, "me", None)).collect(),
            unloaded: unloaded.iter().map(|name| (*name).to_owned()).collect(),
            ..ModelServer::default()
        }
    }

    #[test]
    fn a_model_is_unloaded_unless_a_server_that_lists_it_has_it_ready() {
        let names = ["m", "M", "m:latest", "library/m", "m:1b", "n"];
        let mut others = Vec::new();
        for name in names {
            let (mut with_alias, mut silent) = (server(&["x"], &[]), server(&[], &[]));
            let aliases = json!([name]);
            with_alias.models[0]
                .more
                .insert("aliases".to_owned(), aliases);
            let mut with_prefix = silent.clone();
            with_prefix.prefixes.push(name.to_owned());
            silent.last_models.push(name.to_owned());
            others.extend([server(&[name], &[]), server(&[], &[name])]);
            others.extend([server(&["x"], &[name]), with_alias, with_prefix, silent]);
        }
        for name in names {
            for other in &others {
                let is_ready = names::find(other, name).is_some_and(|(found, listed)| {
                    found == NameMatch::Listed && !other.unloaded.contains(listed)
                });
                let list = merge(&[&server(&[], &[name]), other], true);
                assert_eq!(list.unloaded.contains(name), !is_ready, "{name}: {other:?}");
            }
        }
    }

    #[test]
    fn ten_times_the_models_take_ten_times_the_work() {
        let work = |count: usize| {
            let names: Vec<_> = (0..2 * count).map(|it| format!("m{it}")).collect();
            let names: Vec<_> = names.iter().map(String::as_str).collect();
            let (unloaded, ready) = names.split_at(count);
            let before = names::SHORTENED.get();
            let list = merge(&[&server(&[], unloaded), &server(ready, &[])], true);
            assert_eq!(list.unloaded.len(), count);
            names::SHORTENED.get() - before
        };
        assert_eq!(work(300), 10 * work(30));
    }
}
