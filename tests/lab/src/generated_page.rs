//! Pages in `docs/` with parts that tests generate from the code.

use std::fs;
use std::path::Path;

/// Checks that the generated parts of `docs/{name}` are current, and returns the page. With the variable `UPDATE_DOCS`, it writes them.
///
/// Each of `parts` is a name and a text. In the page, the text stands between the lines `<!-- generated: NAME -->` and `<!-- end -->`.
pub fn check_generated_page(name: &str, parts: &[(&str, String)]) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../docs")
        .join(name);
    let page = fs::read_to_string(&path).unwrap();
    let mut expected = page.clone();
    for (part, text) in parts {
        let marker = format!("<!-- generated: {part} -->\n");
        let found = expected.split_once(&marker);
        let found = found.and_then(|(before, rest)| Some((before, rest.split_once(END)?.1)));
        let (before, after) = found.unwrap_or_else(|| panic!("docs/{name} lacks {marker}"));
        expected = format!("{before}{marker}\n{}\n\n{END}{after}", text.trim());
    }
    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::write(path, &expected).unwrap();
        return expected;
    }
    let mut lines = page.lines().zip(expected.lines());
    let difference = lines.find(|(line, expected)| line != expected);
    assert!(
        page == expected,
        "docs/{name} is out of date: run UPDATE_DOCS=1 cargo test reference. The first line that differs: {difference:#?}"
    );
    page
}

const END: &str = "<!-- end -->\n";
