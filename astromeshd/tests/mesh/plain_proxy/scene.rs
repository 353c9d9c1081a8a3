//! The machines, the requests and the events of one comparison.

use maia::Rng;
use std::fmt;
use std::time::Duration;

/// For how long the clients of a random scene send requests.
const LENGTH_MS: u64 = 20_000;

#[derive(Clone, Debug)]
pub(super) struct Scene {
    pub(super) gateways: usize,
    pub(super) has_key: bool,
    pub(super) machines: Vec<Machine>,
    pub(super) calls: Vec<Call>,
    /// In the order of their times.
    pub(super) events: Vec<(Duration, Event)>,
}

/// A model server and the server of an agent, behind one link.
#[derive(Clone, Copy, Debug)]
pub(super) struct Machine {
    pub(super) slots: usize,
    pub(super) token_gap: Duration,
    pub(super) round_trip: Duration,
    pub(super) megabits: u32,
}

/// The request of a client.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    pub(super) at: Duration,
    pub(super) gateway: usize,
    pub(super) kind: Kind,
    pub(super) prompt_bytes: usize,
    /// Prompts with the same number have the same text. Each other one is new.
    pub(super) document: Option<usize>,
    pub(super) tokens: u64,
    /// Whether each server answers it with 500.
    pub(super) is_bad: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Stream,
    WholeAnswer,
    ToolCall,
    AgentRun,
}

/// What happens to the machine with this number.
#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    Pause(usize, Duration),
    /// Its model server answers one request with this status.
    Refusal(usize, u16),
    /// A second model server takes the place of the first one.
    Reload(usize),
    /// It has been off until now.
    Join(usize),
    /// It finishes its requests, and gets no more.
    Stop(usize),
    /// Its processes are killed.
    Kill(usize),
    /// It gets another address, and nothing answers at the old one.
    Move(usize),
    /// A firewall before it forgets the idle connections.
    Forget(usize),
}

pub(super) const KINDS: [Kind; 4] = [
    Kind::Stream,
    Kind::WholeAnswer,
    Kind::ToolCall,
    Kind::AgentRun,
];

pub(super) const NEAR: Machine = Machine {
    slots: 8,
    token_gap: ms(100),
    round_trip: Duration::ZERO,
    megabits: 1_000,
};

pub(super) const CHAT: Call = Call {
    at: Duration::ZERO,
    gateway: 0,
    kind: Kind::Stream,
    prompt_bytes: 100,
    document: None,
    tokens: 10,
    is_bad: false,
};

pub(super) const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn pick<T: Copy>(rng: &mut Rng, values: &[T]) -> T {
    values[rng.below(values.len())]
}

fn time_below(rng: &mut Rng, millis: u64) -> Duration {
    ms(rng.draw() % millis)
}

impl Scene {
    /// One gateway with a key, and no requests yet.
    pub(super) fn new(machines: &[Machine]) -> Self {
        Self {
            gateways: 1,
            has_key: true,
            machines: machines.to_vec(),
            calls: Vec::new(),
            events: Vec::new(),
        }
    }

    /// Adds `count` requests like the `first` one, with a `gap` between them.
    pub(super) fn with_calls(mut self, count: u32, gap: Duration, first: Call) -> Self {
        for number in 0..count {
            let at = first.at + gap * number;
            self.calls.push(Call { at, ..first });
        }
        self
    }

    pub(super) fn with_event(mut self, at: Duration, event: Event) -> Self {
        self.events.push((at, event));
        self.events.sort_by_key(|(at, _)| *at);
        self
    }

    pub(super) fn random(seed: u64) -> Self {
        let rng = &mut Rng::from_seed(seed);
        let count = 1 + rng.below(6);
        let token_gaps = pick(rng, &[&[100][..], &[50, 100], &[30, 60, 150, 300]]);
        let mut scene = Self::new(&[]);
        for _ in 0..count {
            scene.machines.push(Machine {
                slots: pick(rng, &[1, 2, 4, 8, 16]),
                token_gap: ms(pick(rng, token_gaps)),
                round_trip: ms(pick(rng, &[0, 0, 10, 50, 100, 200])),
                megabits: pick(rng, &[10, 100, 1_000]),
            });
        }
        scene.gateways = 1 + rng.below(3);
        scene.has_key = rng.below(4) > 0;
        for _ in 0..=rng.below(3) {
            scene.add_client(rng);
        }
        if rng.below(2) == 0 {
            // A second pause of one machine could make its first one longer than 10 s.
            for machine in 0..=rng.below(count) {
                let pause = Event::Pause(machine, time_below(rng, 10_000));
                scene = scene.with_event(time_below(rng, LENGTH_MS), pause);
            }
        }
        if rng.below(3) == 0 {
            let at = pick(rng, &scene.calls).at;
            scene = scene.with_burst(rng, at);
        }
        for machine in 0..count {
            let event = match rng.below(12) {
                0 | 1 => Event::Refusal(machine, pick(rng, &[429, 500, 503])),
                2 => Event::Reload(machine),
                3 if machine > 0 => Event::Join(machine),
                4 | 5 if machine > 0 => Event::Stop(machine),
                6 if machine > 0 => Event::Kill(machine),
                7 => Event::Move(machine),
                8 => Event::Forget(machine),
                _ => continue,
            };
            let at = time_below(rng, LENGTH_MS);
            scene = scene
                .with_event(at, event)
                .with_circumstances(rng, at, event);
        }
        if rng.below(4) == 0 {
            for call in &mut scene.calls {
                call.is_bad = rng.below(10) == 0;
            }
        }
        scene
    }

    /// Adds many short requests at once.
    fn with_burst(self, rng: &mut Rng, at: Duration) -> Self {
        let like = pick(rng, &self.calls);
        let burst = Call {
            at,
            prompt_bytes: like.prompt_bytes.min(8_000),
            tokens: 10,
            ..like
        };
        self.with_calls(pick(rng, &[20, 100]), Duration::ZERO, burst)
    }

    /// Often adds what makes an event hard: a queue, or a silent member.
    fn with_circumstances(self, rng: &mut Rng, at: Duration, event: Event) -> Self {
        let before = at.saturating_sub(ms(500));
        match (event, rng.below(3)) {
            (Event::Stop(_) | Event::Kill(_) | Event::Move(_), 0) => self.with_burst(rng, before),
            (Event::Stop(_), 1) if !self.has_pause() => {
                self.with_event(before, Event::Pause(0, ms(10_000)))
            }
            // They need the older connections of the pool.
            (Event::Forget(_), 0) => self.with_burst(rng, at),
            _ => self,
        }
    }

    /// When the pause of a machine ends, if it has one.
    pub(super) fn end_of_pause(&self, machine: usize) -> Option<Duration> {
        self.events.iter().find_map(|(at, event)| match event {
            Event::Pause(it, time) if *it == machine => Some(*at + *time),
            _ => None,
        })
    }

    pub(super) fn is_on_at_first(&self, machine: usize) -> bool {
        !self
            .events
            .iter()
            .any(|(_, event)| matches!(event, Event::Join(it) if *it == machine))
    }

    /// Adds requests of one kind, which take a part of what the servers can do.
    fn add_client(&mut self, rng: &mut Rng) {
        let kind = pick(rng, &KINDS);
        let prompt_bytes = pick(rng, &[100, 100, 8_000, 8_000, 50_000, 400_000]);
        let tokens = pick(rng, &[6, 20, 60]);
        let mut capacity = 0;
        for machine in &self.machines {
            capacity += machine.slots as u64 * LENGTH_MS / machine.token_gap.as_millis() as u64;
        }
        let count = capacity * pick(rng, &[10, 30, 60]) / 100 / tokens;
        let most = if prompt_bytes > 100_000 { 20 } else { 120 };
        for _ in 0..count.clamp(4, most) {
            self.calls.push(Call {
                at: time_below(rng, LENGTH_MS),
                gateway: rng.below(self.gateways),
                kind,
                prompt_bytes,
                document: None,
                tokens: tokens / 2 + rng.draw() % tokens,
                is_bad: false,
            });
        }
    }

    pub(super) fn has_pause(&self) -> bool {
        self.events
            .iter()
            .any(|(_, event)| matches!(event, Event::Pause(..)))
    }
}

impl fmt::Display for Scene {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "  {} gateways, key: {}, {:?}",
            self.gateways, self.has_key, self.events
        )?;
        for machine in &self.machines {
            writeln!(f, "  {machine:?}")?;
        }
        if self.calls.iter().any(|call| call.is_bad) {
            writeln!(f, "  some requests are bad")?;
        }
        let is_alike = |one: &Call, other: &Call| {
            one.kind == other.kind && one.prompt_bytes == other.prompt_bytes
        };
        for calls in self.calls.chunk_by(is_alike) {
            writeln!(f, "  {} like {:?}", calls.len(), calls[0])?;
        }
        Ok(())
    }
}
