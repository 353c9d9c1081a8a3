//! Compresses the OpenAPI document for `src/api/openapi.rs`. It shrinks to less than an eighth, and the container image has a limit of size.

use std::error::Error;
use std::path::Path;
use std::{env, fs};

/// `tests/reference.rs` generates the file and fails if it is stale, so the daemon does not contain the generator.
const DOCUMENT: &str = "../../docs/openapi.json";

const BEST_COMPRESSION: u8 = 9;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={DOCUMENT}");
    let document =
        fs::read(DOCUMENT).map_err(|error| format!("cannot read {DOCUMENT}: {error}"))?;
    let compressed = miniz_oxide::deflate::compress_to_vec(&document, BEST_COMPRESSION);
    let folder = env::var_os("OUT_DIR").ok_or("OUT_DIR is not set: run this with cargo")?;
    fs::write(Path::new(&folder).join("openapi.json.deflate"), compressed)?;
    Ok(())
}
