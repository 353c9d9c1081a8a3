//! Waits until the node of a mesh has joined.

use crate::runtimes::tokio::Mesh;
use crate::values::address::Url;
use crate::values::view::{SeedFailure, SeedView, View};
use std::fmt;
use std::time::Duration;

/// Why [`Mesh::wait_until_joined`] has given up.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum JoinError {
    /// No seed has responded in time. The seeds may be off or out of reach. The node keeps trying.
    #[non_exhaustive]
    Unreachable {
        /// The seeds, each with the result of the last attempt.
        seeds: Vec<SeedView>,
    },
    /// A seed has responded, but the node cannot join through it. For example, the seed has another key or mesh name, or a merge policy
    /// does not admit one of the two. The node keeps trying, but this usually needs other settings.
    #[non_exhaustive]
    Rejected {
        /// The address of the seed.
        seed: Url,
        /// The reason, for people.
        reason: String,
    },
    /// The node has left the mesh or has stopped.
    Stopped,
}

impl Mesh {
    /// Waits until a seed has let this node join, for at most `timeout`. [`Mesh::members`] then has the members that the seed has
    /// reported. A node without seeds starts a new mesh, and has joined at once.
    ///
    /// Spawn [`Mesh::serve`] first: the other members list this node only after it has responded to them.
    /// ```
    /// use maia::tokio::{JoinError, Mesh};
    /// use std::time::Duration;
    ///
    /// async fn start(mesh: &Mesh) -> Result<(), JoinError> {
    ///     match mesh.wait_until_joined(Duration::from_secs(5)).await {
    ///         Err(JoinError::Unreachable { .. }) => Ok(()), // this instance is the first one that runs
    ///         other => other,
    ///     }
    /// }
    /// ```
    ///
    /// # Errors
    /// If the node has not joined in that time, or has left.
    pub async fn wait_until_joined(&self, timeout: Duration) -> Result<(), JoinError> {
        let mut views = self.views();
        let decided = views.wait_for(|view| view.joined || view.left);
        match tokio::time::timeout(timeout, decided).await {
            Ok(Some(view)) if !view.left => Ok(()),
            Ok(_) => Err(JoinError::Stopped),
            Err(_) => Err(JoinError::of_seeds(&self.0.node.view())),
        }
    }
}

impl JoinError {
    fn of_seeds(view: &View) -> Self {
        let mut responding = view
            .seeds
            .iter()
            .filter(|seed| view.seed_failure(&seed.url) != Some(SeedFailure::Silent));
        let rejection = responding.find_map(|seed| {
            let reason = seed.outcome.clone()?.err()?;
            let seed = seed.url.clone();
            Some(Self::Rejected { seed, reason })
        });
        rejection.unwrap_or_else(|| Self::Unreachable {
            seeds: view.seeds.clone(),
        })
    }
}

impl fmt::Display for JoinError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable { seeds } => {
                f.write_str("cannot join the mesh, because no seed has responded")?;
                seeds.iter().try_for_each(|seed| match &seed.outcome {
                    Some(Err(reason)) => write!(f, "; {}: {reason}", seed.url),
                    _ => write!(f, "; {}: no result yet", seed.url),
                })
            }
            Self::Rejected { seed, reason } => write!(f, "cannot join through {seed}: {reason}"),
            Self::Stopped => f.write_str("the node has left the mesh or has stopped"),
        }
    }
}

impl std::error::Error for JoinError {}
