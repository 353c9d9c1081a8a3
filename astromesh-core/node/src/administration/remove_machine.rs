//! `POST /v1/mesh/remove`: shuts a machine out of the mesh. All machines have the same key, so the others get a new one, and the old one is
//! revoked for ever.
//!
//! The removed machine may be in the hands of a thief, and can pose as any member. So the new key is sent only to machines that prove their
//! identity, and no machine can ask for it.

use crate::administration::key_change::KeyStore;
use crate::api::call::{Call, HandlerResult, conflict};
use crate::app::App;
use astromesh_core::api::{KeyChange, RemainingMachine, Removal, RemovalRequest};
use astromesh_core::http::response::{json, mesh_off};
use astromesh_core::http::{CallError, Client};
use astromesh_core::text::excerpt;
use astromesh_mesh::Membership;
use astromesh_mesh::sleep::known_machines::{is_alive, machine_of};
use futures_util::future::join_all;
use hyper::StatusCode;
use maia::key::{Key, Keys};
use maia::tokio::Tls;
use maia::view::{Member, View};
use serde::de::IgnoredAny;
use std::sync::Arc;
use std::time::Duration;

/// The log target. Operators' filters name it, so it does not follow the module path.
const LOG: &str = "astromeshd::remove_machine";

/// How long another machine may take to answer.
const PATIENCE: Duration = Duration::from_secs(5);

/// A machine that is to be removed.
struct Lost {
    name: String,
    /// Its identities.
    machines: Vec<String>,
}

pub(crate) async fn remove_machine(call: Call<'_>) -> HandlerResult {
    let app = call.app;
    let mesh = app.mesh.as_ref().ok_or_else(mesh_off)?;
    let removal = remove(app, mesh, &call.read_from_administrator().await?).await;
    Ok(json(StatusCode::OK, &removal.map_err(conflict)?))
}

async fn remove(
    app: &Arc<App>,
    mesh: &Membership,
    wanted: &RemovalRequest,
) -> Result<Removal, String> {
    let tls = app.context.node.tls.as_ref().ok_or(
        "a mesh without a key cannot shut anybody out: astromeshctl key new prints one for all its nodes (ASTROMESH_KEY)",
    )?;
    let store = KeyStore::of(app).map_err(|reason| {
        format!(
            "all machines with the key are members, and this node cannot replace it: {reason}. Give each node that stays OLD,NEW, then NEW"
        )
    })?;
    let _guard = app.membership_change.lock().await;
    let view = mesh.view();
    let lost = find(app, mesh, &view, &wanted.who)?;
    let remains = |member: &&Member| is_alive(member) && !lost.is_at(member);
    let others: Vec<&Member> = view.members.iter().filter(remains).collect();
    let answers = send_all(tls, &others, &KeyChange::default()).await;
    let mut removal = Removal {
        name: lost.name.clone(),
        removed: false,
        machines: describe(app, mesh, &others, answers),
        absent: absent(mesh, &view, &lost),
    };
    if !wanted.confirmed {
        return Ok(removal);
    }
    let has_trouble = |machine: &&RemainingMachine| machine.trouble.is_some();
    if let Some(machine) = removal.machines.iter().find(has_trouble)
        && !wanted.anyway
    {
        let reason = machine.trouble.as_deref().unwrap_or_default();
        return Err(format!(
            "{} cannot get the new key: {reason}. --anyway removes it as well",
            machine.name
        ));
    }
    let able = others.iter().zip(&removal.machines[1..]);
    let able: Vec<&Member> = able
        .filter(|(_, machine)| machine.trouble.is_none())
        .map(|(member, _)| *member)
        .collect();
    let (old, new) = (tls.keys(), Keys::from(Key::generate()));
    add_key(app, &store, &able, &old, &new).await?;
    // A machine may learn of the revocation from another one first, and then refuses a call with the old key.
    let answers = send_all(&Tls::new(&new), &able, &change(&new, Some(&old))).await;
    let answers = [store.revoke(&old).await].into_iter().chain(answers);
    let with_key = removal
        .machines
        .iter_mut()
        .filter(|it| it.trouble.is_none());
    for (machine, answer) in with_key.zip(answers) {
        machine.unconfirmed = answer.err();
    }
    // Otherwise the operator repeats the removal, which must still find the machine.
    if removal.machines.iter().all(|it| it.unconfirmed.is_none()) {
        mesh.machines.forget(&lost.machines);
    }
    log::warn!(
        target: LOG,
        "{} was removed from the mesh, which has another key now",
        lost.name
    );
    removal.removed = true;
    Ok(removal)
}

/// Gives `others` and this node the new key beside the old one. If a machine fails, all go back to the old key.
async fn add_key(
    app: &App,
    store: &KeyStore,
    others: &[&Member],
    old: &Keys,
    new: &Keys,
) -> Result<(), String> {
    // A node tries its keys in this order. So a machine that misses the revocation learns of it with its next connection.
    let both = Keys::new(old.iter().chain(new.iter()).cloned());
    let both = both.expect("there are at least two");
    let tls = Tls::new(old);
    let answers = send_all(&tls, others, &change(&both, None)).await;
    let mut failed = Vec::new();
    for (member, answer) in others.iter().zip(answers) {
        if let Err(reason) = answer {
            failed.push(format!("{}: {reason}", member.name()));
        }
    }
    if failed.is_empty() {
        let Err(reason) = store.replace(&both).await else {
            return Ok(());
        };
        failed.push(format!("{}: {reason}", app.name()));
        // The file is replaced if only its last sync has failed.
        drop(store.replace(old).await);
    }
    send_all(&tls, others, &change(old, None)).await;
    Err(format!(
        "the key stays as it is, because not all machines took another: {}. Solve that, for example by making room on a full disk, or stop that node. Then run the command again",
        failed.join("; ")
    ))
}

fn change(keys: &Keys, revoked: Option<&Keys>) -> KeyChange {
    KeyChange {
        keys: Some(keys.expose()),
        revoked: revoked.map(Keys::expose),
    }
}

/// Sends the same to several machines. Another machine at the address of one gets nothing.
async fn send_all(tls: &Tls, to: &[&Member], change: &KeyChange) -> Vec<Result<(), String>> {
    let send = |member: &Member| {
        let machine = machine_of(member);
        let url = member.url().clone();
        async move {
            let Some(machine) = machine else {
                return Err("its program replaces its key itself".to_owned());
            };
            let client = Client::with_key(PATIENCE, Some(tls.to_machine(machine)));
            let answer: Result<IgnoredAny, _> = client.post(&url, "/v1/mesh/key", change).await;
            answer.map(drop).map_err(|error| match error {
                CallError::Status { detail, .. } => detail,
                error => error.to_string(),
            })
        }
    };
    join_all(to.iter().map(|member| send(member))).await
}

impl Lost {
    fn is_at(&self, member: &Member) -> bool {
        let machine = machine_of(member).map(|machine| machine.to_string());
        machine.map_or(member.name().as_str() == self.name, |machine| {
            self.machines.contains(&machine)
        })
    }
}

/// Finds a machine by the name or the id of its node. The machine may be off.
fn find(app: &App, mesh: &Membership, view: &View, who: &str) -> Result<Lost, String> {
    if who == app.name() || who == app.context.node.id.as_str() {
        let reason =
            "this is the machine of the node that you ask: remove it from another one (--url)";
        return Err(reason.to_owned());
    }
    let members = view.members.iter().filter(|member| !member.is_local);
    let is_meant = |it: &&Member| it.name().as_str() == who || it.id().as_str() == who;
    let named: Vec<&Member> = members.filter(is_meant).collect();
    let alive = named.iter().filter(|member| is_alive(member));
    let alive: Vec<&str> = alive.map(|member| member.id().as_str()).collect();
    if alive.len() > 1 {
        return Err(format!(
            "{} machines are called {who}: name one by its id: {}",
            alive.len(),
            alive.join(", ")
        ));
    }
    // It may have had other identities, for example before it was installed anew.
    let known = mesh.machines.all().into_iter();
    let known = known.filter(|(_, machine)| machine.name == who);
    let known = known.map(|(id, _)| id);
    let of_members = named.iter().filter_map(|member| machine_of(member));
    let machines: Vec<String> = known.chain(of_members.map(|id| id.to_string())).collect();
    match named.first() {
        None if machines.is_empty() => Err(format!(
            "no other machine is called {}: astromeshctl mesh nodes lists the machines that are on",
            excerpt(who)
        )),
        member => Ok(Lost {
            name: member
                .map_or(who, |member| member.name().as_str())
                .to_owned(),
            machines,
        }),
    }
}

/// This machine and `others`, with what they have answered.
fn describe(
    app: &App,
    mesh: &Membership,
    others: &[&Member],
    answers: Vec<Result<(), String>>,
) -> Vec<RemainingMachine> {
    let known = mesh.machines.all();
    let own = RemainingMachine {
        name: app.name().to_owned(),
        known_seconds: u64::MAX,
        trouble: None,
        unconfirmed: None,
    };
    let others = others.iter().zip(answers).map(|(member, answer)| {
        let id = machine_of(member).map(|machine| machine.to_string());
        let machine = id.and_then(|id| known.get(&id));
        RemainingMachine {
            name: member.name().to_string(),
            known_seconds: machine.map_or(0, |machine| machine.known_for().as_secs()),
            trouble: answer.err(),
            unconfirmed: None,
        }
    });
    [own].into_iter().chain(others).collect()
}

/// The names of known machines that are off.
fn absent(mesh: &Membership, view: &View, lost: &Lost) -> Vec<String> {
    let alive = view.members.iter().filter(|member| is_alive(member));
    let alive: Vec<String> = alive
        .filter_map(|member| Some(machine_of(member)?.to_string()))
        .collect();
    let mut known = mesh.machines.all();
    known.retain(|id, _| !alive.contains(id) && !lost.machines.contains(id));
    known.into_values().map(|machine| machine.name).collect()
}
