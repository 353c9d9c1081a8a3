//! `GET /v1/files` and `GET /v1/batches`: those of the client, from all nodes.

use crate::Batches;
use crate::head::{Head, Kind, PublicId};
use crate::nodes::{ListSummary, NodeCall, replica_id};
use crate::rejection::{Rejection, reject};
use astromesh_core::api::BatchState;
use astromesh_core::http::response::{Response, json};
use astromesh_core::identity::client_name::ClientName;
use astromesh_core::text::excerpt;
use hyper::StatusCode;
use hyper::http::request::Parts;
use maia::jobs::ListId;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use url::form_urlencoded;

/// How many lists a client gets at once.
const USUAL_PAGE: usize = 20;
const LONGEST_PAGE: usize = 10_000;

/// The place of a list in the order of creation.
type Position = (u64, ListId);

impl Batches {
    pub(crate) async fn list(
        &self,
        request: Parts,
        are_files: bool,
    ) -> Result<Response, Rejection> {
        let owner = ClientName::of_request(&request.headers);
        let query = request.uri.query().unwrap_or_default();
        let query: BTreeMap<_, _> = form_urlencoded::parse(query.as_bytes()).collect();
        let purpose = query.get("purpose").map(|purpose| &**purpose);
        let (mut lists, is_incomplete) = self.all_summaries(&owner).await;
        lists.retain(|list| {
            let has_purpose = purpose.is_none_or(|purpose| list.object["purpose"] == purpose);
            let is_wanted = match list.head.kind {
                Kind::File { .. } => are_files,
                Kind::Batch { .. } => !are_files,
                Kind::Response { .. } | Kind::Run { .. } => false,
            };
            is_wanted && has_purpose
        });
        let position = |list: &ListSummary| (list.head.created_millis(), list.id);
        let is_ascending = query.get("order").is_some_and(|order| order == "asc");
        lists.sort_by_key(position);
        if !is_ascending {
            lists.reverse();
        }
        if let Some(after) = query.get("after").filter(|after| !after.is_empty()) {
            let last = match lists.iter().find(|list| list.object["id"] == **after) {
                Some(list) => position(list),
                None => self.position_of_deleted(&owner, after).await?,
            };
            lists.retain(|it| position(it) != last && (position(it) > last) == is_ascending);
        }
        let limit = query.get("limit").and_then(|limit| limit.parse().ok());
        let limit = limit.unwrap_or(if are_files { LONGEST_PAGE } else { USUAL_PAGE });
        let has_more = lists.len() > limit;
        let page = lists.into_iter().take(limit);
        let page: Vec<_> = page.map(|list| list.object).collect();
        let id = |object: Option<&Value>| object.map(|object| object["id"].clone());
        let mut answer = json!({
            "object": "list",
            "first_id": id(page.first()),
            "last_id": id(page.last()),
            "has_more": has_more,
            "data": page,
        });
        if is_incomplete {
            answer["incomplete"] = true.into();
        }
        Ok(json(StatusCode::OK, &answer))
    }

    /// Each list of a client, as the replica describes it that is furthest. Also whether nodes that may have further ones have not answered.
    async fn all_summaries(&self, owner: &ClientName) -> (Vec<ListSummary>, bool) {
        let call = NodeCall::Owned {
            owner: owner.clone(),
        };
        let (may_miss, asked) = (
            self.store.may_miss_objects(&self.conditions()),
            self.nodes.replica_ids(),
        );
        let others = self.nodes.call_all::<Vec<ListSummary>>(&call).await;
        let answered = others.iter().filter_map(|(member, _)| replica_id(member));
        let is_incomplete = may_miss || !asked.is_subset(&answered.collect());
        let others = others.into_iter().flat_map(|(_, lists)| lists);
        let progress = |list: &ListSummary| {
            let status = list.object["status"].as_str().unwrap_or_default();
            (list.done, !BatchState::from(status).is_running())
        };
        let mut lists = BTreeMap::<ListId, ListSummary>::new();
        for list in self.summaries(owner).into_iter().chain(others) {
            if (lists.get(&list.id)).is_none_or(|known| progress(known) < progress(&list)) {
                lists.insert(list.id, list);
            }
        }
        let lists = lists.into_values();
        let lists = lists.filter(|list| !self.is_deleted(list.id));
        (lists.collect(), is_incomplete)
    }

    /// A client may delete the lists of a page before it asks for the next one.
    async fn position_of_deleted(
        &self,
        owner: &ClientName,
        id: &str,
    ) -> Result<Position, Rejection> {
        let unknown = || {
            let reason = format!("after: no file or batch has the id {}", excerpt(id));
            reject(StatusCode::BAD_REQUEST, reason)
        };
        let list = PublicId::parse(id).ok_or_else(unknown)?.list();
        let created = |head: &Head| self.is_owner(owner, head).then(|| head.created_millis());
        let mut millis = self.head(list).and_then(|head| created(&head));
        if millis.is_none() {
            let heads = self.nodes.call_all::<Head>(&NodeCall::Head { list }).await;
            millis = heads.iter().find_map(|(_, head)| created(head));
        }
        Ok((millis.ok_or_else(unknown)?, list))
    }
}
