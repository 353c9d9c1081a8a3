//! Ends the access of a client at all nodes. A node that is off or new learns that by an [`Exchange`].

use crate::administration::exchange::{
    CATCH_UP_TIMEOUT, Exchange, NOT_IN_MESH, SharedList, TIMEOUT, differing, publish,
};
use crate::api::call::{Call, HandlerResult, conflict, parse};
use crate::app::App;
use astromesh_core::api::{
    HOPS_HEADER, NodeRevocation, RevocationReceipt, RevocationRequest, Revocations, RevokedClients,
};
use astromesh_core::clock;
use astromesh_core::http::response::{Response, error_response, json};
use astromesh_core::list_hash::ListHash;
use astromesh_core::storage::StateFile;
use astromesh_core::text::excerpt;
use astromesh_core::text::words::by_number;
use astromesh_mesh::NodeContext;
use astromesh_mesh::catch_up::List;
use astromesh_router::{AskedNodes, NO_ANSWER, json_post};
use astromesh_server::access::AccessRules;
use hyper::StatusCode;
use maia::NodeId;
use maia::key::Scope;
use maia::view::View;
use std::sync::Arc;

/// The path at which administrators change the revocations, and nodes exchange them.
pub(crate) const PATH: &str = "/v1/mesh/revocations";

/// The key of the hash in the metadata of a node.
const HASH: &str = "revoked";

/// The longest answer of a node: all its revocations.
const MAX_BYTES: usize = 8 * 1_024 * 1_024;

/// Gives `access` the stored revocations, and publishes their hash: the first member that reaches this node must see it.
pub(crate) fn open(context: &NodeContext, access: &AccessRules) -> StateFile<Revocations> {
    if !context.settings.requires_key() {
        return StateFile::default();
    }
    let (file, stored) = (context.folder).state_file(Revocations::FILE, "the revoked clients");
    let stored: Revocations = stored.ok().unwrap_or_default();
    if let Some(mesh) = context.mesh.as_ref().filter(|_| !stored.is_empty()) {
        publish(mesh, HASH, &stored.hash());
    }
    access.add_revocations(stored);
    file
}

/// Whether this node catches up, and a member has revocations that it has not learned yet.
pub(crate) fn is_learning(app: &App, view: &View) -> bool {
    let mesh = app.mesh.as_ref();
    let own = app.access.revocations_hash();
    // The node asks only confirmed members, and behind a firewall it never has one.
    let is_new = app.context.lifecycle.uptime() < CATCH_UP_TIMEOUT;
    mesh.is_some_and(|mesh| mesh.catch_up.lacks(List::Revocations))
        && differing(view, HASH, &own).any(|(member, _)| member.confirmed || is_new)
}

/// What the other nodes compare with their own. `None` without a key.
pub(crate) fn published(app: &App) -> Option<RevokedClients> {
    let (mut only_in_settings, revocations) =
        (app.access.revoked_in_settings(), app.access.revocations());
    only_in_settings.retain(|client| !revocations.is_revoked(client));
    let in_mesh = revocations.revoked().count();
    app.settings.requires_key().then_some(RevokedClients {
        only_in_settings,
        in_mesh,
    })
}

/// `POST /v1/mesh/revocations`: an administrator lists them or changes them on all nodes, and another node exchanges them with this one.
pub(crate) async fn revoke(call: Call<'_>) -> HandlerResult {
    let app = call.app;
    let nodes = if call.headers().contains_key(HOPS_HEADER) {
        let theirs: RevocationReceipt = parse(&call.read_from_member().await?)?;
        check_key(app)?;
        vec![add(app, theirs.revocations).await]
    } else {
        let wanted: RevocationRequest = call.read_from_administrator().await?;
        check_key(app)?;
        match &wanted.client {
            Some(client) => decide(app, client, !wanted.undo).await?,
            None => Vec::new(),
        }
    };
    let receipt = RevocationReceipt {
        revocations: app.access.revocations().clone(),
        in_settings: app.access.revoked_in_settings(),
        nodes,
    };
    Ok(json(StatusCode::OK, &receipt))
}

fn check_key(app: &App) -> Result<(), Response> {
    if app.settings.requires_key() {
        return Ok(());
    }
    Err(conflict("this node has no key, so it accepts clients without a token, and none can be revoked: set ASTROMESH_KEY".to_owned()))
}

/// Revokes a client at all nodes or ends that, and returns what each node says.
async fn decide(
    app: &App,
    client: &str,
    is_revoked: bool,
) -> Result<Vec<NodeRevocation>, Response> {
    // Only such a name can be in a token.
    if let Some(Err(invalid)) = app
        .settings
        .key
        .as_ref()
        .map(|key| key.keys.sign_token(client, [Scope::Read]))
    {
        return Err(error_response(
            StatusCode::BAD_REQUEST,
            format!("client: {}", invalid.reason()),
        ));
    }
    if !is_revoked {
        check_was_revoked(app, client).await?;
    }
    // A member may know a decision that was made by a clock which is ahead. The second one then comes after that.
    for _ in 0..2 {
        let decision = app.access.revocations().decide(
            client,
            is_revoked,
            clock::unix_time().as_millis() as u64,
        );
        let full = || {
            conflict(format!(
                "the list of revocations has {} names, and drops none: name {client} in spec.api.revoked of each node instead",
                Revocations::MAX_CLIENTS
            ))
        };
        let mut nodes = vec![add(app, decision.ok_or_else(full)?).await];
        nodes.extend(exchange(app, AskedNodes::All, client, is_revoked).await);
        if app.access.revocations().is_revoked(client) == is_revoked {
            note_settings(
                &mut nodes[0],
                app.access.revoked_in_settings().contains(client) && !is_revoked,
            );
            return Ok(with_absent(app, nodes));
        }
    }
    Err(conflict(format!(
        "another command has changed the revocation of {client} meanwhile: check it with astromeshctl key revoked"
    )))
}

/// Refuses to end a revocation that no member knows: a typing error must not look like a success.
async fn check_was_revoked(app: &App, client: &str) -> Result<(), Response> {
    if !app.access.revocations().contains(client) {
        exchange(app, AskedNodes::All, client, false).await;
    }
    if app.access.revocations().contains(client) {
        return Ok(());
    }
    let way_out = if app.access.revoked_in_settings().contains(client) {
        "remove it from spec.api.revoked"
    } else {
        "astromeshctl key revoked lists the names"
    };
    Err(conflict(format!(
        "no command has revoked the client {client}, so there is nothing to undo: {way_out}"
    )))
}

fn note_settings(node: &mut NodeRevocation, still_rejects: bool) {
    if still_rejects {
        node.trouble =
            Some("still rejects the client, which its spec.api.revoked names".to_owned());
    }
}

/// Adds the nodes that have left, died or fallen asleep, and sorts all.
fn with_absent(app: &App, mut nodes: Vec<NodeRevocation>) -> Vec<NodeRevocation> {
    for departed in app.mesh.iter().flat_map(|mesh| mesh.departed_nodes()) {
        if nodes.iter().all(|it| it.node != departed.name) {
            nodes.push(without_answer(app, departed.name, NOT_IN_MESH));
        }
    }
    nodes.sort_by_cached_key(|it| by_number(&it.node));
    nodes
}

fn without_answer(app: &App, node: String, reason: &str) -> NodeRevocation {
    NodeRevocation {
        node,
        trouble: Some(reason.to_owned()),
        // Static peers exchange nothing by themselves.
        pending: app.mesh.is_some() && matches!(reason, NO_ANSWER | NOT_IN_MESH),
    }
}

/// Sends these nodes all revocations, and adds theirs. Returns what each says of a decision about `client`.
async fn exchange(
    app: &App,
    nodes: AskedNodes<'_>,
    client: &str,
    is_revoked: bool,
) -> Vec<NodeRevocation> {
    let mut results = Vec::new();
    for (node, answer) in ask(app, nodes).await {
        results.push(match answer {
            Ok(receipt) => {
                let mut result = NodeRevocation {
                    node,
                    ..receipt.nodes.into_iter().next().unwrap_or_default()
                };
                note_settings(
                    &mut result,
                    receipt.in_settings.contains(client) && !is_revoked,
                );
                add(app, receipt.revocations).await;
                result
            }
            Err(reason) => without_answer(app, node, reason),
        });
    }
    results
}

async fn ask(
    app: &App,
    nodes: AskedNodes<'_>,
) -> Vec<(String, Result<RevocationReceipt, &'static str>)> {
    let own = RevocationReceipt {
        revocations: app.access.revocations().clone(),
        ..RevocationReceipt::default()
    };
    app.router
        .queries
        .ask_nodes(nodes, &json_post(PATH, &own), MAX_BYTES, TIMEOUT)
        .await
}

/// Acts on further revocations at once, and stores them.
async fn add(app: &App, more: Revocations) -> NodeRevocation {
    let new = app.access.add_revocations(more);
    // A node that joins before the next round must see that it has something to learn.
    if let Some(mesh) = app.mesh.as_ref().filter(|_| !new.is_empty()) {
        publish(mesh, HASH, &app.access.revocations_hash());
    }
    for (client, revocation) in new.iter() {
        let state = if revocation.revoked {
            "revoked"
        } else {
            "no longer revoked"
        };
        log::info!("the tokens of the client {} are {state}", excerpt(client));
    }
    if !new.is_empty() {
        app.revocation_file.set(&app.access.revocations());
    }
    let stored = app.revocation_file.flush().await;
    let trouble = match stored {
        _ if app.settings.api.open => {
            Some("accepts clients without a token (ASTROMESH_OPEN)".to_owned())
        }
        Err(reason) => Some(format!("has the change only in memory: {reason}")),
        Ok(()) => None,
    };
    NodeRevocation {
        node: app.name().to_owned(),
        trouble,
        pending: false,
    }
}

/// The revocations of this node.
struct OwnRevocations<'a>(&'a App);

impl SharedList for OwnRevocations<'_> {
    type Answer = Revocations;

    const LIST: List = List::Revocations;
    const HASH: &'static str = HASH;

    /// It has no recent hashes. A member that is behind may be unable to call, and a revocation is urgent.
    fn hash(&self) -> ListHash {
        ListHash::from(self.0.access.revocations_hash())
    }

    async fn ask(&self, member: NodeId) -> Option<Revocations> {
        let (_, receipt) = ask(self.0, AskedNodes::One(&member)).await.pop()?;
        Some(receipt.ok()?.revocations)
    }

    async fn add(&self, more: Revocations) {
        add(self.0, more).await;
    }
}

/// Learns what was revoked while this node was off or did not reach the others. Runs until it is dropped.
pub(crate) async fn follow(app: Arc<App>) {
    let Some(mesh) = app.mesh.as_ref().filter(|_| app.settings.requires_key()) else {
        return;
    };
    let mut exchange = Exchange::new(OwnRevocations(&app), mesh);
    loop {
        exchange.round().await;
        exchange.wait().await;
    }
}
