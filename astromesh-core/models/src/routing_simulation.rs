//! The routing simulation, which only tests compile: people with habits, gateways and model servers, with the code that chooses a server
//! and without sockets. Nobody waits: the clock jumps to the next event.
//!
//! It measures the rules for load and caches on one node. The sweeps in `astromeshd/tests/models/` check the rules of health.

mod baseline;
mod conversation;
mod gateways;
mod ledger;
mod persons;
mod scenarios;
mod servers;
mod stalls;

use conversation::Person;
use futures_util::future::{join, join_all};
use gateways::{Policy, Simulation};
use ledger::{Ending, Question};
use scenarios::Plan;
use std::fmt::Write;
use std::future::pending;
use wait::{sample, search_size};

/// Lets all people of a scenario live, and returns their questions.
async fn simulate(plan: &Plan, policy: Policy, seed: u64) -> Vec<Question> {
    let simulation = live(plan, policy, seed, async |_| pending().await).await;
    simulation.servers.ledger.questions()
}

/// Lets all people of a scenario live, at most until `end` returns. Returns the simulation.
async fn live(
    plan: &Plan,
    policy: Policy,
    seed: u64,
    end: impl AsyncFn(&Simulation),
) -> Simulation {
    let simulation = Simulation::new(plan.gateways, &plan.servers, policy);
    let people = plan.people.iter().enumerate().map(async |(place, habit)| {
        let person = Person {
            simulation: &simulation,
            place,
            seed,
        };
        person.live(*habit).await;
    });
    tokio::select! {
        biased;
        _ = join_all(people) => {}
        () = end(&simulation) => {}
        _ = join(simulation.check_health(), simulation.servers.restart()) => {}
    }
    simulation
}

/// How much the answers cost a person in seconds. A question without a right answer costs a minute.
fn cost<'a>(questions: impl Iterator<Item = &'a Question>) -> f64 {
    let costs: Vec<_> = questions
        .filter(|question| question.ending != Ending::Stopped)
        .map(|question| match question.ending {
            Ending::Answered => question.wait(),
            _ => 60.0,
        })
        .collect();
    costs.iter().sum::<f64>() / costs.len() as f64
}

/// The limit of a scene is what an answer costs there today, and a little more.
#[tokio::test(start_paused = true)]
async fn scenes_stay_within_their_limits() {
    let mut report = String::new();
    for (plan, limit) in sample(scenarios::scenes(), 9) {
        let mut questions = Vec::new();
        for seed in 0..scenarios::runs(&plan) {
            questions.extend(simulate(&plan, Policy::Product, seed).await);
        }
        let cost = cost(questions.iter());
        // A request that breaks servers is sent once.
        let once = questions
            .iter()
            .filter(|question| question.ending == Ending::Stopped);
        let arrivals = once.map(|question| question.arrivals).max().unwrap_or(0);
        if cost > limit || arrivals > 2 {
            let line = format!(
                "{}: {cost:.2} s of {limit} s, {arrivals} servers",
                plan.name
            );
            writeln!(report, "{line}").expect("a text takes all");
        }
    }
    assert!(report.is_empty(), "\n{report}");
}

/// In some runs of the first scene, a short prompt could avoid a backlog by loading the model elsewhere. In some of the second one, a wait
/// inside Ollama could make it count as slow.
#[tokio::test(start_paused = true)]
async fn the_cost_causes_no_needless_loads() {
    for (name, limit) in [("slow server", 0.25), ("titles", 3.9)] {
        let (plan, _) = scenarios::scenes()
            .find(|(plan, _)| plan.name == name)
            .expect("a scene");
        let mut questions = Vec::new();
        for seed in 0..6 {
            questions.extend(simulate(&plan, Policy::Product, seed).await);
        }
        let cost = cost(questions.iter());
        assert!(cost <= limit, "{name}: {cost:.2} s of {limit} s");
    }
}

#[tokio::test(start_paused = true)]
async fn few_people_are_better_off_with_the_plainest_policy() {
    // One run says little about a person. With four, the number for all scenarios still depends on the seeds: it is between 7 and 12.
    let (count, seeds, most) = search_size((1, 4, 1), (20, 8, 9));
    let mut better = Vec::new();
    for plan in scenarios::rare(count) {
        let (mut product, mut plainest) = (Vec::new(), Vec::new());
        for seed in 0..seeds {
            product.extend(simulate(&plan, Policy::Product, seed).await);
            plainest.extend(simulate(&plan, Policy::Plainest, seed).await);
        }
        for (person, habit) in plan.people.iter().enumerate() {
            let of_person = |question: &&Question| question.person == person;
            let costs = [&product, &plainest].map(|all| cost(all.iter().filter(of_person)));
            if costs[0] > costs[1] + 1.0 {
                better.push(format!("{} {habit:?} {costs:.1?}", plan.name));
            }
        }
    }
    assert!(better.len() <= most, "{better:#?}");
}
