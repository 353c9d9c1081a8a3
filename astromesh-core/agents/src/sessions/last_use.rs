//! When a session was last used. Nodes tell each other how long ago that was, because their clocks may differ.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::sync::LazyLock;
use std::time::Duration;
use tokio::time::Instant;

/// A time in milliseconds since [`START`]. An [`Instant`] cannot be earlier than the start of the machine on each system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LastUse(i64);

static START: LazyLock<Instant> = LazyLock::new(Instant::now);

fn milliseconds(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

impl LastUse {
    pub(crate) fn now() -> Self {
        Self(milliseconds(START.elapsed()))
    }

    pub(crate) fn of_age(age: Duration) -> Self {
        Self(Self::now().0.saturating_sub(milliseconds(age)))
    }

    pub(crate) fn age(self) -> Duration {
        let age = Self::now().0.saturating_sub(self.0);
        Duration::from_millis(u64::try_from(age).unwrap_or_default())
    }
}

impl Serialize for LastUse {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        milliseconds(self.age()).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for LastUse {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let age = u64::deserialize(deserializer)?;
        Ok(Self::of_age(Duration::from_millis(age)))
    }
}
