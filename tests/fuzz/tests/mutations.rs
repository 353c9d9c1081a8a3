//! Runs the fuzz targets with a fixed number of mutated inputs, which are the same in each run.
//!
//! This finds fewer mistakes than libFuzzer, but does not need it.

use maia::Rng;
use std::panic;

/// Texts that have a special meaning in some of the formats.
const TOKENS: [&str; 16] = [
    "\n",
    "\"",
    "{",
    "}",
    "[]",
    "null",
    "-1",
    "1e999",
    "0x7f",
    "::",
    "127.",
    "localhost",
    "true",
    "\u{fffd}",
    ": ",
    "\\u0000",
];

#[test]
fn decoded_messages_do_not_change_when_encoded_again() {
    run_mutations("decode", 400_000);
}

#[test]
fn gossip_can_be_merged_in_any_order() {
    run_mutations("merge", 30_000);
}

#[test]
fn a_mesh_with_faults_keeps_its_invariants() {
    run_mutations("operations", 400);
}

#[test]
fn settings_are_valid_or_cause_an_error() {
    run_mutations("settings", 10_000);
}

#[test]
fn forbidden_addresses_are_found_in_every_spelling() {
    run_mutations("address", 300_000);
}

#[test]
fn the_http_client_reads_what_hyper_reads() {
    run_mutations("http_client", 20_000);
}

#[test]
fn events_do_not_depend_on_how_their_stream_is_split() {
    run_mutations("event_stream", 10_000);
}

#[test]
fn the_fields_of_a_form_are_found() {
    run_mutations("form", 20_000);
}

#[test]
fn each_row_of_a_table_gets_its_answer() {
    run_mutations("table", 5_000);
}

#[test]
fn requests_to_models_are_read_as_serde_json_reads_them() {
    run_mutations("model_request", 40_000);
}

/// Runs the target `name` with its first inputs and with `count` mutations of them, or a twentieth of these without the variable `EXHAUSTIVE`.
fn run_mutations(name: &str, count: usize) {
    let count = wait::search_size(count / 20, count);
    let (_, target) = fuzz::TARGETS
        .into_iter()
        .find(|(other, _)| *other == name)
        .expect("the target exists");
    let seeds = fuzz::seeds::for_target(name).expect("the files can be read");
    assert!(!seeds.is_empty());
    let mut rng = Rng::from_seed(6);
    for seed in &seeds {
        run_input(target, seed);
    }
    for _ in 0..count {
        let mut input = seeds[rng.below(seeds.len())].clone();
        for _ in 0..=rng.below(4) {
            mutate(&mut input, &seeds, &mut rng);
        }
        run_input(target, &input);
    }
}

/// Prints the input if the target panics.
fn run_input(target: fuzz::Target, input: &[u8]) {
    let outcome = panic::catch_unwind(|| target(input));
    assert!(
        outcome.is_ok(),
        "the target panicked with the input b\"{}\"",
        input.escape_ascii()
    );
}

fn mutate(input: &mut Vec<u8>, seeds: &[Vec<u8>], rng: &mut Rng) {
    let place = rng.below(input.len() + 1);
    match rng.below(6) {
        0 => input.insert(place, rng.draw() as u8),
        1 if place < input.len() => input[place] = rng.draw() as u8,
        2 if place < input.len() => input[place] ^= 1 << rng.below(8),
        3 => drop(input.drain(place..(place + rng.below(8)).min(input.len()))),
        4 => drop(input.splice(place..place, TOKENS[rng.below(TOKENS.len())].bytes())),
        _ => {
            let other = &seeds[rng.below(seeds.len())];
            input.truncate(place);
            input.extend_from_slice(&other[rng.below(other.len() + 1)..]);
        }
    }
}
