//! A changed setting leaves the rest of a file as its owner wrote it.

use astromesh_core::config::file_edit::FileEdit;
use astromesh_core::config::yaml;
use serde_json::json;
use std::fs;

/// Sets the name of the mesh. Returns the new text, and the copy of the old one if there is a copy.
fn renamed(text: &str) -> (String, Option<String>) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("runtime.yaml");
    fs::write(&path, text).unwrap();
    let mut edit = FileEdit::read(&path).unwrap();
    edit.set("mesh", "name", &json!("new")).unwrap();
    edit.write().unwrap();
    let copy = fs::read_to_string(path.with_extension("yaml.old"));
    (fs::read_to_string(path).unwrap(), copy.ok())
}

#[test]
fn only_the_line_of_the_setting_changes() {
    const START: &str = "# mine\nmetadata:\n  name: full\nspec:\n  mesh:";
    for (before, after) in [
        (" {name: new}\n", " {name: new}\n"),
        ("\n    name: old # why\n", "\n    name: \"new\" # why\n"),
        (
            "\n\n# on\n      enabled: true\n",
            "\n      name: \"new\"\n\n# on\n      enabled: true\n",
        ),
    ] {
        for ending in ["\n", "\r\n"] {
            let file = |rest| format!("{START}{rest}").replace('\n', ending);
            assert_eq!(renamed(&file(before)), (file(after), None));
        }
    }
}

#[test]
fn another_layout_keeps_its_settings_and_gets_a_copy() {
    for text in [
        "spec: {find_servers: true, mesh: {name: old}} # why\n",
        "spec:\n  find_servers: true\n",
    ] {
        let (changed, copy) = renamed(text);
        let expected = json!({"spec": {"find_servers": true, "mesh": {"name": "new"}}});
        assert_eq!(yaml::parse(&changed), Ok(expected));
        assert_eq!(copy.as_deref(), Some(text));
    }
}
