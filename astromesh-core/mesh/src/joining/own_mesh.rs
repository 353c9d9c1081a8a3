//! How a machine gets its mesh: `--invite` makes one, and `--join` asks the node of a code for its key. What was learned is written into the
//! folder of this node, and used at each start from then on.

use crate::OwnFolder;
pub use crate::is_own;
use crate::joining::invitation_code::Code;
use crate::joining::join_request;
use astromesh_core::config::settings::{Environment, Flags, MeshKey, Origin, Settings};
use astromesh_core::text::one_line;
use astromesh_core::text::text_file;
use maia::Url;
use maia::key::{Key, Keys};
use std::collections::BTreeSet;
use std::io;

/// How a node starts where nothing is configured.
#[derive(Clone, Debug)]
pub enum Start {
    /// Other machines can join with a code.
    Invite,
    /// It joins the machine that shows this code.
    Join(Code),
}

/// What a node that starts or joins is to say.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Membership {
    /// It invites others.
    Invites,
    /// It has got the key of the machine with this name.
    Joined(String),
    /// It has been a member since an earlier start. Also says why the code was not used.
    Member(String),
}

/// Stores another port for this node. People may have changed the rest of the file.
///
/// # Errors
/// If the file cannot be written.
pub fn change_port(settings: &Settings, port: u16) -> io::Result<()> {
    let Origin::File(path) = &settings.origin else {
        return Ok(());
    };
    let text = std::fs::read_to_string(path)?;
    let (old, new) = (settings.api.port, port);
    let text = text.replacen(&format!("port: {old}\n"), &format!("port: {new}\n"), 1);
    text_file::replace(path, &text)
}

/// Makes a mesh or joins one, and writes it into the folder of this node, whose port is to be `port`. A node that is a member stays it.
///
/// # Errors
/// Says what is in the way.
pub async fn begin(
    start: &Start,
    settings: &Settings,
    flags: &Flags,
    environment: &Environment,
    port: u16,
) -> Result<Membership, String> {
    let folder = OwnFolder::of(environment);
    let folder = folder.ok_or("there is no home folder for the configuration: set HOME")?;
    let path = folder.path().display();
    let failed = |error: io::Error| format!("cannot write {path}: {error}");
    match start {
        Start::Invite if settings.is_new() && !folder.has_mesh() => {
            let key = Key::generate().into();
            let written = folder.write_mesh(flags, port, "default", &key, &[]);
            written.map_err(failed)?;
            Ok(Membership::Invites)
        }
        Start::Invite => Ok(Membership::Invites),
        Start::Join(_) if !settings.is_new() && !is_own(settings) => Err(format!(
            "this node is configured by {} already: set spec.mesh.seeds and spec.api.key_file there, as astromeshctl --json mesh invite prints them",
            settings.origin.absolute()
        )),
        // The node would not use the new key, and the mesh of the hidden file would be lost.
        Start::Join(_) if let Some(note) = &settings.hidden_file_note => Err(format!(
            "{note}; unset ASTROMESH_ROLE and ASTROMESH_MESH_ENABLED, and try again"
        )),
        Start::Join(code) => join(code, settings, flags, &folder, port)
            .await
            .and_then(|(membership, written)| written.map_err(failed).map(|()| membership)),
    }
}

/// Joins the mesh of a code. Also returns whether it could be stored.
async fn join(
    code: &Code,
    settings: &Settings,
    flags: &Flags,
    folder: &OwnFolder,
    port: u16,
) -> Result<(Membership, io::Result<()>), String> {
    let known = settings.mesh.iter().flat_map(|mesh| &mesh.seeds);
    let known: Vec<String> = known.map(ToString::to_string).collect();
    let answer = match join_request::request_key(code, settings.node_name.as_str()).await {
        Ok(answer) => answer,
        // People type the line again that is in the history of their shell. Its code is only valid for some minutes.
        Err(reason) if !known.is_empty() => return Ok((Membership::Member(reason), Ok(()))),
        Err(reason) => return Err(reason),
    };
    let keys: Keys = answer
        .key
        .parse()
        .map_err(|_| join_request::not_a_node(code))?;
    if !known.is_empty() && !shares_key(settings.key.as_ref(), &keys) {
        let mesh = settings.mesh.as_ref();
        let configured = if mesh.is_some_and(|mesh| mesh.seeds.len() > mesh.stored_seeds.len()) {
            " without spec.mesh.seeds, ASTROMESH_SEEDS and --seed"
        } else {
            ""
        };
        return Err(format!(
            "this machine belongs to a mesh with {} already. To leave that one, start astromeshd, run astromeshctl mesh leave, and stop the node. Then try again{configured}",
            known.join(", ")
        ));
    }
    // At this address it has just answered.
    let seeds = [code.url.to_string()].into_iter().chain(answer.seeds);
    let seeds = seeds.filter(|seed| Url::new(seed).is_ok());
    let seeds: Vec<String> = BTreeSet::from_iter(seeds).into_iter().collect();
    let written = folder.write_mesh(flags, port, &answer.mesh, &keys, &seeds);
    Ok((Membership::Joined(one_line(&answer.node)), written))
}

fn shares_key(present: Option<&MeshKey>, new: &Keys) -> bool {
    let present = present.iter().flat_map(|key| key.keys.ids());
    let present: Vec<_> = present.collect();
    new.ids().any(|id| present.contains(&id))
}
