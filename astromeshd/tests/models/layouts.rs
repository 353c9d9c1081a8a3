//! The same two servers stand behind one node, behind two nodes, and behind a gateway with two nodes. Each scenario has one expected
//! outcome for all layouts, so that it does not matter to a client where a server is. A short list of differences has the exceptions.
//!
//! In `one_request`, a single request meets a fault. In `series`, the fault lasts, and the next requests show what the nodes have learned.
//!
//! `EXHAUSTIVE=1 cargo test --test astromeshd layouts:: -- --include-ignored --nocapture` runs all scenarios, and prints their outcomes.
//! `SCENARIO='First Whole Status(500)'` selects scenarios by a part of their names.

mod cluster;
mod one_request;
mod series;
mod servers;

use cluster::{Layout, Servers};
use std::fmt::{Debug, Display};
use tokio_rustls::TlsAcceptor;

trait Scenario: Display + Sized + 'static {
    type Outcome: Display;
    type Expected: Debug;

    const DIFFERENCES: &[Difference<Self>];

    /// All scenarios with a paid fallback, or without one.
    fn all(has_fallback: bool) -> Vec<Self>;

    async fn run(&self, servers: &Servers, layout: Layout) -> Self::Outcome;

    fn expected(&self) -> Self::Expected;

    fn is_met(expected: &Self::Expected, outcome: &Self::Outcome) -> bool;
}

/// A known exception to the rule that all layouts agree.
struct Difference<S: Scenario> {
    name: &'static str,
    /// What is expected instead, where the difference applies.
    expected: fn(&S, Layout) -> Option<S::Expected>,
}

/// Runs the scenarios that `choose` takes from all, each in each layout. With `tls`, they have a paid fallback.
async fn sweep<S: Scenario, I: Iterator<Item = (u64, S)>>(
    tls: Option<&TlsAcceptor>,
    choose: impl FnOnce(std::vec::IntoIter<(u64, S)>) -> I,
) {
    let servers = Servers::new(tls).await;
    let mut chosen: Vec<_> = (0..).zip(S::all(tls.is_some())).collect();
    match std::env::var("SCENARIO") {
        Ok(name) => chosen.retain(|(_, it)| it.to_string().contains(&name)),
        Err(_) => chosen = choose(chosen.into_iter()).collect(),
    }
    let (mut count, mut wrong) = (0, Vec::new());
    for (number, scenario) in chosen {
        for layout in Layout::ALL {
            lab::seed_scene(number);
            let outcome = scenario.run(&servers, layout).await;
            let row = format!("{scenario} | {:9} | {outcome}", format!("{layout:?}"));
            eprintln!("{row}");
            count += 1;
            if let Err(problem) = check(&scenario, layout, &outcome) {
                wrong.push(format!("{row}: {problem}"));
            }
        }
    }
    assert!(
        count > 0 && wrong.is_empty(),
        "{} of {count} outcomes are wrong:\n{}",
        wrong.len(),
        wrong.join("\n")
    );
}

fn check<S: Scenario>(scenario: &S, layout: Layout, outcome: &S::Outcome) -> Result<(), String> {
    let usual = scenario.expected();
    let mut differences = S::DIFFERENCES.iter();
    let difference = differences.find_map(|it| Some((it.name, (it.expected)(scenario, layout)?)));
    match (difference, S::is_met(&usual, outcome)) {
        (None, true) => Ok(()),
        (None, false) => Err(format!("expected {usual:?}")),
        (Some((name, _)), true) => Err(format!("the difference {name:?} no longer occurs")),
        (Some((_, expected)), false) if S::is_met(&expected, outcome) => Ok(()),
        (Some((name, expected)), false) => Err(format!("expected {expected:?}, since {name}")),
    }
}

#[test]
fn each_difference_has_a_scenario() {
    fn check<S: Scenario>() {
        let all: Vec<_> = [false, true].into_iter().flat_map(S::all).collect();
        for Difference { name, expected } in S::DIFFERENCES {
            let applies = |it| Layout::ALL.iter().any(|at| expected(it, *at).is_some());
            assert!(all.iter().any(applies), "{name}");
        }
    }
    check::<one_request::OneRequest>();
    check::<series::Series>();
}
