//! The scenarios: some in which one thing happens, random ones with faults, and random ones as most are.

use super::persons::Habit::{self, *};
use super::servers::Kind::*;
use super::servers::Line;
use super::servers::Trait::*;
use maia::Rng;

/// The servers and the people of a scenario.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) name: String,
    pub(super) gateways: usize,
    pub(super) servers: Vec<Line>,
    pub(super) people: Vec<Habit>,
}

const A: &[&str] = &["a"];
const B: &[&str] = &["b"];
const AB: &[&str] = &["a", "b"];
const AE: &[&str] = &["a", "e"];
const AN: &[&str] = &["a", "n"];
const AS: &[&str] = &["a", "s"];
const ABS: &[&str] = &["a", "b", "s"];
const ALL: &[&str] = &["a", "b", "e", "s"];
const TAGGED: &[&str] = &["a:8b", "b"];

const LLAMA: Line = (LlamaCpp, A, Healthy);
const PAID: Line = (Paid, ABS, Healthy);
const ROUTER: Line = (Paid, &["a", "b", "v/a"], Healthy);
const TWO: &[Line] = &[LLAMA; 2];
const CHATS: &[Habit] = &[Chat; 8];
const MIXED: &[Habit] = &[Codex, Codex, Chat, Chat];

/// A scenario in which one thing happens: its name, the gateways, the servers, the people, and what an answer may cost them.
type Scene = (&'static str, usize, &'static [Line], &'static [Habit], f64);

#[rustfmt::skip] // a line for each scenario
const SCENES: &[Scene] = &[
    ("chats", 1, TWO, CHATS, 1.9),
    ("chats, 2 gateways", 2, TWO, CHATS, 1.8),
    ("examples first", 1, TWO, &[Aider; 8], 2.7),
    ("tools", 1, TWO, &[Codex; 6], 1.3),
    ("tools, 2 gateways", 2, TWO, &[Codex; 6], 2.7),
    ("tools, many", 1, &[(Vllm, A, Healthy); 2], &[Codex; 24], 0.9),
    ("subagents", 1, TWO, &[ClaudeCode; 4], 2.7),
    ("a script", 1, TWO, &[Script, Chat, Chat], 5.2),
    ("a flood, LM Studio", 1, &[(Silent(2), A, Healthy)], &[Flood, Chat, Chat], 10.3),
    ("a flood, unknown", 1, &[(Unknown, A, Healthy)], &[Flood, Chat, Chat], 2.1),
    ("a flood, Ollama", 1, &[(Ollama(2), A, Healthy)], &[Flood, Chat, Chat], 7.6),
    ("a flood, 4 at once", 1, &[(Ollama(2), A, Parallel)], &[Flood, Chat, Chat], 5.6),
    ("chats, 4 at once", 1, &[(Ollama(2), A, Parallel)], CHATS, 10.7),
    ("unequal servers", 1, &[(Vllm, A, Healthy), (Ollama(2), A, Healthy)], CHATS, 0.2),
    ("a night", 1, TWO, &[Night, Chat, Codex], 1.2),
    ("other models", 1, &[(LlamaCpp, B, Healthy), (Ollama(1), A, Healthy)], &[Script], 24.8),
    ("titles", 1, &[(Ollama(1), AB, Healthy); 2], &[OpenWebUi; 4], 4.5),
    ("titles, silent", 1, &[(Silent(1), AB, Healthy); 2], &[OpenWebUi; 4], 2.4),
    ("errors", 1, &[LLAMA, (LlamaCpp, A, Errors)], CHATS, 3.7),
    ("hangs", 1, &[LLAMA, (LlamaCpp, A, Hangs)], &[Impatient, Impatient, Chat, Codex], 4.1),
    ("hangs, silent", 1, &[(Silent(2), A, Healthy), (Silent(2), A, Hangs)], &[Impatient, Impatient, Chat, Codex], 4.2),
    ("hangs, Ollama", 1, &[(Ollama(2), A, Healthy), (Ollama(2), A, Hangs)], &[Impatient, Impatient, Chat, Codex], 9.7),
    ("stalls", 1, &[(Vllm, A, Healthy), (Vllm, A, Stalls)], &[Script, Chat, Chat, Codex], 3.9),
    ("stalls, llama.cpp", 1, &[LLAMA, (LlamaCpp, A, Stalls)], &[Chat, Chat, Chat, Codex], 7.1),
    ("buffers", 1, &[(Vllm, A, Buffers), (Ollama(2), A, Buffers)], MIXED, 0.3),
    ("long prefills", 1, &[(LlamaCpp, A, Prefills); 2], MIXED, 7.0),
    ("small context", 1, &[LLAMA, (Vllm, A, Context)], MIXED, 0.6),
    ("rate limit", 1, &[LLAMA, (Vllm, A, RateLimit)], MIXED, 0.7),
    ("crashes", 1, &[LLAMA; 4], &[Chat, Chat, Chat, Chat, Chat, Chat, Deadly], 0.8),
    ("crashes, busy", 1, &[LLAMA; 4], &[Script, Chat, Chat, Deadly], 1.4),
    ("stop", 1, TWO, &[Stop, Chat, Chat, Codex], 0.5),
    ("stop, paid", 1, &[LLAMA, PAID], &[Stop, Chat, Chat], 0.3),
    ("light", 1, &[(Ollama(2), AS, Healthy)], &[Night, Chat, Chat, Light], 18.3),
    ("light, 2 servers", 1, &[(Ollama(2), AS, Healthy); 2], &[Night, Codex, Chat, Chat, Light], 8.2),
    ("light, last prompts", 1, &[(Ollama(2), AS, Forgets); 2], &[Night, Codex, Chat, Chat, Light], 9.9),
    ("one Ollama", 1, &[(Ollama(1), AB, Healthy)], &[Night, Chat, OpenWebUi], 27.4),
    ("Ollama, paid", 1, &[(Ollama(1), ABS, Healthy), PAID], &[OpenWebUi, Codex, Light, OtherChat], 27.4),
    ("paid first", 1, &[PAID, (Ollama(2), ABS, Healthy)], &[OpenWebUi, Codex, Light], 0.3),
    ("slow errors", 1, &[LLAMA, (LlamaCpp, A, Sometimes)], &[Chat, Chat, Chat, Codex], 1.3),
    ("slow errors, always", 1, &[LLAMA, (LlamaCpp, A, Always)], &[Chat, Chat, Chat, Codex], 1.6),
    ("slow errors, paid", 1, &[(LlamaCpp, A, Sometimes), PAID], &[Chat, Chat, Codex], 1.8),
    ("sleeps", 1, &[LLAMA, (LlamaCpp, A, Sleeps)], &[Chat, Chat, Chat, Codex], 1.7),
    ("forbids", 1, &[(Vllm, AB, Forbids), LLAMA, PAID], &[Chat, Chat, Codex, OtherChat], 0.3),
    ("full", 1, &[LLAMA, (LlamaCpp, A, Full)], &[Chat, Chat, Chat, Codex, Codex], 0.4),
    ("tagged", 1, &[(Ollama(2), TAGGED, Later), LLAMA], &[TaggedChat, Chat], 8.3),
    ("variant", 1, &[LLAMA, ROUTER], &[VariantChat, Chat], 0.1),
    ("variant, Ollama", 1, &[(Ollama(2), AB, Healthy), ROUTER], &[VariantChat, Chat], 0.5),
    ("pictures", 1, &[(Vllm, A, Context), PAID], &[Codex, Picture], 0.6),
    ("pictures, free", 1, &[LLAMA, (Vllm, A, Context)], &[Codex, Codex, Picture, Picture], 0.6),
    ("documents", 1, &[(Ollama(2), AE, Healthy)], &[Index, Search, Chat], 5.1),
    ("documents, 2 servers", 1, &[(Ollama(2), AE, Healthy); 2], &[Index, Search, Chat, Codex], 2.3),
    ("slow server", 1, &[LLAMA, (Ollama(2), A, Slow)], &[Chat, Codex], 0.4),
    ("restart", 1, &[LLAMA, (Ollama(2), A, Restarts)], &[Chat, Chat, Codex], 1.0),
    ("restart, alone", 1, &[(Ollama(2), A, Restarts)], &[Chat], 17.3),
    ("new model", 1, &[(Ollama(2), AN, NewModel), LLAMA], &[NewChat, Chat], 0.5),
    ("new model, paid", 1, &[PAID, (Ollama(2), AN, NewModel)], &[NewChat, Chat], 0.5),
];

/// The servers of random scenarios with faults.
const SERVERS: [Line; 24] = [
    LLAMA,
    LLAMA,
    (LlamaCpp, B, Healthy),
    (LlamaCpp, A, Errors),
    (LlamaCpp, A, Sometimes),
    (LlamaCpp, A, Sleeps),
    (Vllm, A, Healthy),
    (Vllm, B, Healthy),
    (Vllm, A, Context),
    (Vllm, A, RateLimit),
    (Vllm, AB, Forbids),
    (LlamaCpp, A, Full),
    (Ollama(1), AB, Healthy),
    (Ollama(2), ABS, Healthy),
    (Ollama(1), ABS, Healthy),
    (Ollama(2), ABS, Sometimes),
    (Ollama(1), AB, Context),
    (Ollama(2), TAGGED, Healthy),
    (Silent(1), ABS, Healthy),
    (Silent(2), ABS, Healthy),
    (Silent(2), ABS, Sleeps),
    (Ollama(2), ABS, Later),
    PAID,
    PAID,
];

/// The people in them.
const PEOPLE: [Habit; 16] = [
    Chat, Chat, Chat, OtherChat, Aider, Codex, Codex, ClaudeCode, OpenWebUi, OpenWebUi, Impatient,
    Stop, Stop, Light, Light, Night,
];

/// The scenes, each with its limit.
pub(super) fn scenes() -> impl Iterator<Item = (Plan, f64)> {
    SCENES
        .iter()
        .map(|(name, gateways, servers, people, limit)| {
            let plan = Plan {
                name: (*name).to_owned(),
                gateways: *gateways,
                servers: servers.to_vec(),
                people: people.to_vec(),
            };
            (plan, *limit)
        })
}

/// How many runs of a scene are judged together. Where a single request can wait for minutes at an Ollama that hangs, one run is off by
/// 1.2 s on average, and any change of the order of events decides which way.
pub(super) fn runs(scene: &Plan) -> u64 {
    match scene.name.as_str() {
        "hangs, Ollama" => 30,
        // Single runs cost between 5.6 and 7.9 s.
        "long prefills" => 12,
        // Single runs cost between 0.2 and 0.5 s.
        "full" => 12,
        _ => 1,
    }
}

/// Random scenarios with several people. Most have a fault.
pub(super) fn rare(count: u64) -> impl Iterator<Item = Plan> {
    (0..count).map(|scenario| {
        let mut rng = Rng::from_seed(scenario);
        let (servers, people) = (2 + rng.below(3), 3 + rng.below(4));
        let gateways = 1 + rng.below(2);
        Plan {
            name: format!("rare {scenario}"),
            gateways,
            servers: rng.sample(SERVERS.to_vec(), servers),
            people: rng.sample(PEOPLE.to_vec(), people),
        }
    })
}

/// What people have at home: mostly an Ollama or LM Studio, some with a second machine or a paid service.
const USUAL_SERVERS: [Line; 14] = [
    (Ollama(2), ALL, Healthy),
    (Ollama(2), ALL, Healthy),
    (Ollama(2), ALL, Healthy),
    (Ollama(2), ALL, Slow),
    (Ollama(1), ALL, Healthy),
    (Ollama(1), ALL, Slow),
    (Silent(2), ALL, Healthy),
    (Silent(2), ALL, Healthy),
    (Silent(1), ALL, Healthy),
    (Silent(1), ALL, Slow),
    LLAMA,
    (Vllm, A, Healthy),
    (Paid, ALL, Healthy),
    (Paid, ALL, Healthy),
];

/// What happens in one home of eight.
const USUAL_FAULTS: [super::servers::Trait; 6] =
    [Sleeps, Restarts, Later, Sometimes, Context, Hangs];

const USUAL_PEOPLE: [Habit; 20] = [
    Chat, Chat, Chat, Chat, OtherChat, OpenWebUi, OpenWebUi, OpenWebUi, Codex, Codex, Codex,
    ClaudeCode, Aider, Picture, Light, Search, Index, Stop, Impatient, Night,
];

/// Scenarios as most are: one or two people, one or two servers, and seldom a fault.
pub(super) fn usual(count: u64) -> impl Iterator<Item = Plan> {
    (0..count).map(|scenario| {
        let mut rng = Rng::from_seed(1_000_000 + scenario);
        let servers = [1, 1, 1, 2, 2, 3][rng.below(6)];
        let people = [1, 1, 1, 1, 1, 2, 2, 2, 3, 4][rng.below(10)];
        let gateways = [1, 1, 2][rng.below(3)];
        let mut servers = rng.sample(USUAL_SERVERS.to_vec(), servers);
        let place = rng.below(servers.len());
        let fault = USUAL_FAULTS[rng.below(USUAL_FAULTS.len())];
        if rng.below(8) == 0 && servers[place].0 != Paid {
            servers[place].2 = fault;
        }
        // People want what there is.
        let is_there = |model: &&str| servers.iter().any(|(_, models, _)| models.contains(model));
        let can_live = |habit: &Habit| habit.models().iter().all(&is_there);
        let habits = USUAL_PEOPLE.into_iter().filter(can_live).collect();
        Plan {
            name: format!("home {scenario}"),
            gateways,
            people: rng.sample(habits, people),
            servers,
        }
    })
}
