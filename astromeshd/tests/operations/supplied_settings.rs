//! A key or a setting that an operator supplies applies, or the node says why not.

use crate::support::{QUICK, TestNode, member, settle};
use astromesh_core::config::settings::{Environment, Flags, Settings};
use astromeshd::Daemon;
use maia::key::Key;
use std::fs;
use std::path::Path;
use tempfile::TempDir;

fn read(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)).unwrap()
}

#[test]
fn each_recipe_passes_on_the_variables_that_refusals_and_the_checklist_recommend() {
    let advice = [
        "astromesh-core/server/src/access.rs",
        "astromesh-core/server/src/cross_origin.rs",
        "astromesh-core/src/http/allowed_hosts.rs",
        "docs/operations/production.md",
        "docs/operations/keys.md",
    ]
    .map(read)
    .concat();
    let mut names: Vec<&str> = advice
        .split(|c: char| !c.is_ascii_uppercase() && c != '_')
        .collect();
    // Compose itself reads the first, and the others differ between containers.
    let others = [
        "ASTROMESH_IMAGE",
        "ASTROMESH_NODE_NAME",
        "ASTROMESH_KEY_FILE",
    ];
    names.retain(|name| name.starts_with("ASTROMESH_") && !others.contains(name));
    assert!(names.contains(&"ASTROMESH_KEY") && names.contains(&"ASTROMESH_HOSTS"));
    for recipe in ["single-node", "mesh-3node", "mesh-gpu", "dev-full"] {
        let text = read(&format!("recipes/{recipe}.yml"));
        assert!(text.contains("ASTROMESH_KEY: ${MESH_KEY:-}"), "{recipe}");
        for name in &names {
            let passes = |line: &str| {
                line.trim().starts_with(&format!("{name}:"))
                    && line.ends_with(&format!("${{{name}:-}}"))
            };
            assert!(text.lines().any(passes), "{recipe} drops {name}");
        }
    }
}

#[test]
fn a_suggestion_has_the_meaning_of_the_guess() {
    let folder = TempDir::new().unwrap();
    let file = folder.path().join("runtime.yaml");
    let environment = Environment::empty().searching([&file]);
    let load = |environment: &Environment| Settings::load(&Flags::default(), environment);
    for (name, advice) in [
        ("ASTROMESH_MESH_KEY", "mean \"ASTROMESH_KEY\""),
        ("ASTROMESH_API_KEY", "mean \"ASTROMESH_KEY\""),
        ("ASTROMESH_API_PORT", "mean \"ASTROMESH_PORT\""),
        ("ASTROMESH_HOST", "--host"),
        ("ASTROMESH_LOG_LEVEL", "mean \"ASTROMESH_LOG\""),
        ("ASTROMESH_SEEDS_FILE", "expected one of"),
    ] {
        let warnings = load(&environment.clone().with(name, "x")).unwrap().warnings;
        assert!(warnings.concat().contains(advice), "{warnings:?}");
    }
    fs::write(file.with_extension("yml"), "").unwrap();
    assert!(
        load(&environment)
            .unwrap()
            .warnings
            .concat()
            .contains("runtime.yml is ignored")
    );
    for (key, advice) in [
        ("key_file", "mean \"spec.api.key_file\""),
        ("keys_file", "expected one of"),
    ] {
        fs::write(
            &file,
            format!("apiVersion: astromesh/v1\nkind: RuntimeConfig\nspec: {{mesh: {{{key}: a}}}}"),
        )
        .unwrap();
        let error = load(&environment).unwrap_err().to_string();
        assert!(error.contains(advice), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_seeds_file_that_holds_a_key_is_not_replaced() {
    let folder = TempDir::new().unwrap();
    let file = folder.path().join("mesh.key");
    let key = Key::generate().expose();
    fs::write(&file, &key).unwrap();
    let settings = TestNode::new("one")
        .mesh(QUICK)
        .mesh(&format!("seeds_file: '{}'", file.display()))
        .folder(&folder)
        .settings();
    let warnings = settings.warnings.concat();
    let one = Daemon::start(settings).await.unwrap();
    settle(&[&one, &member("two", &[&one], "").await]).await;
    assert_eq!(fs::read_to_string(file).unwrap(), key);
    assert!(warnings.contains("seeds_file is ignored"), "{warnings}");
}

#[test]
fn a_seeds_file_that_is_damaged_or_has_only_a_comment_is_still_used() {
    let folder = TempDir::new().unwrap();
    let file = folder.path().join("members");
    for bytes in [
        &[0; 64][..],
        b"\0\0\xff\xfehttp:/",
        b"htt",
        b"http://[fe80:",
        b"# The node fills this file.\n",
    ] {
        fs::write(&file, bytes).unwrap();
        let mesh = TestNode::new("one")
            .mesh(&format!("seeds_file: '{}'", file.display()))
            .folder(&folder)
            .settings()
            .mesh
            .unwrap();
        assert_eq!(mesh.seeds_file.as_ref(), Some(&file), "{bytes:?}");
    }
}
