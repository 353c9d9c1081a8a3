//! Tests of the examples.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod embed;
mod own_rules;
mod simulate;
mod without_network;

use std::env;
use std::path::PathBuf;

/// The path of an example. Cargo builds them with the tests, into `examples` in one of the folders above this program.
fn example(name: &str) -> PathBuf {
    let tests = env::current_exe().expect("it has a path");
    let file = format!("examples/{name}{}", env::consts::EXE_SUFFIX);
    let mut places = tests.ancestors().map(|folder| folder.join(&file));
    let found = places.find(|place| place.is_file());
    found.expect("`cargo build --examples` has built it")
}
