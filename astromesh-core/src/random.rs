//! The random numbers behind the choices of a node. They all come from here, so a test can decide
//! them with a seed. Keys and other secrets do not come from here.

use maia::Rng;
use std::cell::RefCell;
use uuid::{Builder, Uuid};

thread_local! {
    /// The source of all numbers after [`seed_thread`].
    static SEEDED: RefCell<Option<Rng>> = const { RefCell::new(None) };
}

/// Returns a new generator, for choices such as the next peer or one of two equal servers.
#[expect(clippy::disallowed_methods, reason = "here chance enters the node")]
pub fn rng() -> Rng {
    seeded_rng().unwrap_or_else(Rng::random)
}

/// Returns a UUID of version 4, for an id that decides an order or a placement.
pub fn uuid() -> Uuid {
    let Some(mut rng) = seeded_rng() else {
        return Uuid::new_v4();
    };
    let bits = (u128::from(rng.draw()) << 64) | u128::from(rng.draw());
    Builder::from_random_bytes(bits.to_be_bytes()).into_uuid()
}

/// For tests: from now on, `seed` decides what [`rng`] and [`uuid()`] return on this thread.
pub fn seed_thread(seed: u64) {
    SEEDED.set(Some(Rng::from_seed(seed)));
}

fn seeded_rng() -> Option<Rng> {
    SEEDED.with_borrow_mut(|seeded| Some(Rng::from_seed(seeded.as_mut()?.draw())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_decides_the_numbers_of_its_thread_only() {
        let draw = |seed| {
            seed_thread(seed);
            (uuid(), rng().draw())
        };
        assert_eq!(draw(7), draw(7));
        assert_ne!(draw(7), draw(8));
        assert_ne!(uuid(), uuid());
        let elsewhere = || {
            seed_thread(7);
            std::thread::spawn(uuid).join().expect("it does not panic")
        };
        assert_ne!(elsewhere(), elsewhere());
    }
}
