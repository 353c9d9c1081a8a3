//! The key of the mesh comes from a variable or a file. Passwords are rejected.

use astromesh_core::config::settings::{Environment, Flags, MeshKey, Settings};
use maia::key::Key;
use std::fs;
use tempfile::TempDir;

/// Loads a file with this `spec` and variables.
fn load(folder: &TempDir, spec: &str, variables: &[(&str, &str)]) -> Result<Settings, String> {
    let path = folder.path().join("runtime.yaml");
    let text = format!("apiVersion: astromesh/v1\nkind: RuntimeConfig\nspec:\n{spec}");
    fs::write(&path, text).expect("it can be written");
    let flags = Flags {
        config: Some(path),
        ..Flags::default()
    };
    let environment = variables
        .iter()
        .fold(Environment::empty(), |all, (name, value)| {
            all.with(name, value)
        });
    let settings = Settings::load(&flags, &environment).map_err(|error| error.to_string());
    let key = MeshKey::load(&flags, &environment).map_err(|error| error.to_string());
    let ids = |key: &Option<MeshKey>| key.as_ref().map(|key| key.keys.id_list());
    assert_eq!(
        settings.as_ref().map(|settings| ids(&settings.key)),
        key.as_ref().map(ids),
        "both functions must find the same key"
    );
    settings
}

#[test]
fn the_key_is_in_a_variable_or_a_file() {
    let folder = TempDir::new().expect("a folder");
    let (old, new) = (Key::generate(), Key::generate());
    let both = format!("{},{}", old.expose(), new.expose());
    let file = folder.path().join("key");
    fs::write(&file, format!("{}\n{}\n", old.expose(), new.expose())).expect("it can be written");
    let (file, spec) = (
        file.to_str().expect("a plain name"),
        format!("  api: {{key_file: {}}}\n", file.display()),
    );
    let mesh = "  mesh: {enabled: true}\n";
    for (spec, variables) in [
        (mesh.to_owned(), vec![("ASTROMESH_KEY", both.as_str())]),
        (mesh.to_owned(), vec![("ASTROMESH_KEY_FILE", file)]),
        (format!("{spec}{mesh}"), vec![]),
        (
            format!("  api: {{key_file: /nowhere}}\n{mesh}"),
            vec![("ASTROMESH_KEY", both.as_str())],
        ),
    ] {
        let settings = load(&folder, &spec, &variables).expect("valid settings");
        assert_eq!(settings.warnings, Vec::<String>::new());
        let key = settings.key.expect("a key");
        assert!(key.keys.ids().eq([old.id(), new.id()]));
        assert!(settings.mesh.expect("the mesh is on").config.requires_key);
    }
    let plain = [("ASTROMESH_KEY", &*both), ("ASTROMESH_PLAIN", "accepted")];
    let settings = load(&folder, mesh, &plain).expect("valid settings");
    assert!(!settings.mesh.expect("the mesh is on").config.requires_key);
    assert!(load(&folder, mesh, &[]).expect("valid").key.is_none());
}

#[test]
fn a_node_that_keeps_its_members_looks_for_them_if_it_has_a_key() {
    let folder = TempDir::new().expect("a folder");
    let key = Key::generate().expose();
    let with_key = ("ASTROMESH_KEY", &*key);
    for (spec, variables, looks) in [
        ("seeds_file: members", &[with_key][..], true),
        (
            "seeds_file: members, find_members: false",
            &[with_key],
            false,
        ),
        ("seeds: ['http://a:8000']", &[with_key], false),
        (
            "seeds: ['http://a:8000'], find_members: true",
            &[with_key],
            true,
        ),
        ("seeds_file: members, find_members: true", &[], false),
        (
            "seeds_file: members",
            &[with_key, ("ASTROMESH_PLAIN", "accepted")],
            false,
        ),
    ] {
        let spec = format!("  mesh: {{enabled: true, {spec}}}\n");
        let settings = load(&folder, &spec, variables).expect("valid settings");
        assert_eq!(
            settings.mesh.expect("it is on").find_members,
            looks,
            "{spec}"
        );
    }
}

#[test]
fn errors_about_the_key_name_the_variable_and_show_no_secret() {
    let folder = TempDir::new().expect("a folder");
    let empty = folder.path().join("empty");
    fs::write(&empty, "\n").expect("it can be written");
    let empty = empty.to_str().expect("a plain name");
    let invalid_key = "(astromeshctl key new makes one)";
    for (variables, place, reason) in [
        (
            vec![("ASTROMESH_KEY", "hunter2")],
            "ASTROMESH_KEY: ",
            invalid_key,
        ),
        (
            vec![("ASTROMESH_KEY_FILE", empty)],
            "ASTROMESH_KEY_FILE: ",
            invalid_key,
        ),
        (
            vec![("ASTROMESH_KEY_FILE", "/nowhere")],
            "ASTROMESH_KEY_FILE: ",
            "cannot read /nowhere",
        ),
        (
            vec![("ASTROMESH_KEY", "hunter2"), ("ASTROMESH_KEY_FILE", empty)],
            "ASTROMESH_KEY: ",
            "ASTROMESH_KEY_FILE is set too",
        ),
        (
            vec![("ASTROMESH_PLAIN", "yes")],
            "ASTROMESH_PLAIN: ",
            "expected one of rejected, accepted",
        ),
    ] {
        let error = load(&folder, "  api: {}\n", &variables).expect_err("invalid settings");
        assert!(
            error.starts_with(place) && error.contains(reason),
            "{error}"
        );
        assert!(!error.contains("hunter2"), "{error}");
    }
}
