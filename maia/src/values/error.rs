//! The error for invalid values from callers and peers.

use std::fmt;

/// A value that is not valid for its field. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "wire", derive(serde::Serialize))]
pub struct Invalid {
    field: String,
    reason: String,
}

impl Invalid {
    /// An error for `field`. The usual form of `reason` is `expected …, found …`.
    pub fn new(field: impl Into<String>, reason: impl Into<String>) -> Self {
        Self {
            field: field.into(),
            reason: reason.into(),
        }
    }

    /// The name of the field, as in the JSON messages or in the configuration.
    pub fn field(&self) -> &str {
        &self.field
    }

    /// The reason, without the name of the field.
    pub fn reason(&self) -> &str {
        &self.reason
    }
}

impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.field, self.reason)
    }
}

impl std::error::Error for Invalid {}

/// Why a builder cannot create a node. Each variant names the field and the reason.
/// ```
/// use maia::{BuildError, Config, Identity, Instant, Rng, UnixTime, proto::Node};
///
/// let me = Identity::new("b3c1".parse()?, "billing".parse()?, "http://10.0.0.7:8000".parse()?);
/// let config = Config { gossip_fanout: 0, ..Config::default() };
/// let wall = UnixTime::from_unix_millis(1_767_225_600_000);
/// match Node::builder(config, me).build(Instant::START, wall, Rng::from_seed(7)) {
///     Err(BuildError::Config(invalid)) => assert_eq!(invalid.field(), "gossip_fanout"),
///     other => panic!("{other:?}"),
/// }
/// # Ok::<(), maia::Invalid>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BuildError {
    /// A setting of [`Config`](crate::Config) is not valid, or conflicts with another one.
    Config(Invalid),
    /// Other nodes would reject the [`Identity`](crate::Identity), for example because its address is 0.0.0.0 or its record is too large.
    /// A `Mesh` without a key also fails so at an address other than loopback, unless it trusts its network.
    Identity(Invalid),
    /// The time of day cannot be written into a record. Set the clock of the machine.
    Clock(Invalid),
}

impl fmt::Display for BuildError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Config(invalid) => write!(f, "invalid setting: {invalid}"),
            Self::Identity(invalid) => write!(f, "invalid identity: {invalid}"),
            Self::Clock(invalid) => write!(f, "invalid clock: {invalid}"),
        }
    }
}

impl std::error::Error for BuildError {}

impl From<BuildError> for Invalid {
    fn from(error: BuildError) -> Self {
        match error {
            BuildError::Config(invalid)
            | BuildError::Identity(invalid)
            | BuildError::Clock(invalid) => invalid,
        }
    }
}

/// Why the metadata of a node was not changed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MetadataError {
    /// The key is reserved or not valid, the value has control characters, or the pair does not fit.
    Invalid(Invalid),
    /// The node has stopped.
    Stopped,
}

impl fmt::Display for MetadataError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invalid(invalid) => invalid.fmt(f),
            Self::Stopped => {
                f.write_str("cannot change the metadata, because the node has stopped")
            }
        }
    }
}

impl std::error::Error for MetadataError {}

/// Quotes `text` for a message, and cuts it after 60 characters.
pub(crate) fn excerpt(text: &str) -> String {
    const LONGEST: usize = 60;
    match text.char_indices().nth(LONGEST) {
        Some((end, _)) => format!("{:?}…", &text[..end]),
        None => format!("{text:?}"),
    }
}
