//! What never changes about a list: whose it is, when it ends, and what its client wants.

use astromesh_core::clock;
use astromesh_core::identity::client_name::{ClientName, MachineTag};
use astromesh_core::model_api::batch_file::LineError;
use maia::UnixTime;
use maia::jobs::{KeeperId, ListId, Terms};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// How long a list is kept.
const KEPT_FOR: Duration = Duration::from_secs(31 * 24 * 60 * 60);

/// The head of a list.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Head {
    pub(crate) terms: Terms,
    /// Others do not see the list.
    pub(crate) owner: ClientName,
    /// The key of the owner's machine, if the owner is a machine whose name another one may have too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) machine: Option<MachineTag>,
    /// In unix seconds.
    pub(crate) created: u64,
    /// The number of the last tombstone that its first node knew then. Only later ones delete it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) last_tombstone: Option<u64>,
    pub(crate) kind: Kind,
    /// Whether its client is a program on this machine, which may use all model servers here. A replica never has this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_local: bool,
}

/// What a list is for its client.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    /// A file without lines to run.
    File {
        name: String,
        purpose: String,
        bytes: u64,
    },
    Batch {
        input_file: String,
        endpoint: String,
        /// What the client has asked for. The end of the list does not depend on it.
        window: String,
        metadata: Option<Map<String, Value>>,
        /// Why no line is run.
        errors: Vec<LineError>,
        /// How long the output file and the error file are kept after the batch has ended.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        output_seconds: Option<u64>,
    },
    /// One request whose client does not wait.
    Response { model: String },
    /// A run of an agent whose client does not wait.
    Run {
        agent: String,
        /// The text of the [`SessionOwner`](astromesh_core::identity::session_owner::SessionOwner).
        session_owner: Option<String>,
        /// The headers of the client's request that affect a run.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        headers: BTreeMap<String, String>,
    },
}

/// The current time, in unix seconds.
pub(crate) fn now() -> u64 {
    wall().unix_millis() / 1_000
}

/// The current time.
pub(crate) fn wall() -> UnixTime {
    let millis = clock::unix_time().as_millis();
    UnixTime::from_unix_millis(u64::try_from(millis).unwrap_or(u64::MAX))
}

impl Head {
    /// The head of a list that a client makes now.
    pub(crate) fn new(
        owner: ClientName,
        lines: u32,
        keepers: Vec<KeeperId>,
        kept_for: Option<Duration>,
        kind: Kind,
    ) -> Self {
        let kept_for = kept_for.map_or(KEPT_FOR, |time| time.min(KEPT_FOR));
        let created_millis = wall().unix_millis();
        let millis = created_millis + kept_for.as_secs() * 1_000;
        Self {
            terms: Terms {
                lines,
                ends: UnixTime::from_unix_millis(millis),
                keepers,
            },
            owner,
            machine: None,
            created: created_millis / 1_000,
            last_tombstone: None,
            kind,
            is_local: false,
        }
    }

    /// Removes the texts that the client has sent. A deleted list keeps its head until its end date.
    pub(crate) fn erase_texts(&mut self) {
        match &mut self.kind {
            Kind::File { name, .. } => name.clear(),
            Kind::Batch {
                metadata, errors, ..
            } => (*metadata, *errors) = (None, Vec::new()),
            Kind::Response { .. } => {}
            Kind::Run {
                session_owner,
                headers,
                ..
            } => (*session_owner, *headers) = (None, BTreeMap::new()),
        }
    }

    /// The head of a deleted list that this machine has never had, or whose client is forgotten.
    pub(crate) fn of_deleted(terms: Terms) -> Self {
        Self {
            terms,
            owner: ClientName::default(),
            machine: None,
            created: 0,
            last_tombstone: None,
            is_local: false,
            kind: Kind::File {
                name: String::new(),
                purpose: String::new(),
                bytes: 0,
            },
        }
    }

    /// When the list ends, in unix seconds.
    pub(crate) fn ends(&self) -> u64 {
        self.terms.ends.unix_millis() / 1_000
    }

    /// When it was made, in unix milliseconds. It is kept for whole seconds, so its end has the same fraction of a second.
    pub(crate) fn created_millis(&self) -> u64 {
        let fraction = self.terms.ends.unix_millis() % 1_000;
        self.created.saturating_mul(1_000).saturating_add(fraction)
    }

    pub(crate) fn is_run(&self) -> bool {
        matches!(self.kind, Kind::Run { .. })
    }

    /// Whether its file can have this length.
    pub(crate) fn fits_length(&self, length: u64) -> bool {
        !matches!(self.kind, Kind::File { bytes, .. } if bytes != length)
    }

    /// The id of the list, as clients know it.
    pub(crate) fn public_id(&self, id: ListId) -> PublicId {
        match self.kind {
            Kind::File { .. } => PublicId::File(id),
            Kind::Batch { .. } => PublicId::Batch(id),
            Kind::Response { .. } => PublicId::Response(id),
            Kind::Run { .. } => PublicId::Run(id),
        }
    }
}

/// What an id of a client means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PublicId {
    File(ListId),
    Batch(ListId),
    Response(ListId),
    Run(ListId),
    /// The results of a batch: the good ones, or the failures.
    Results {
        batch: ListId,
        are_failures: bool,
    },
}

impl PublicId {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let number = |digits: &str| {
            let is_valid = digits.len() == 32 && digits.bytes().all(|it| it.is_ascii_hexdigit());
            let number = is_valid.then(|| u128::from_str_radix(digits, 16).ok());
            number.flatten().map(ListId)
        };
        if let Some(digits) = text.strip_prefix("batch_") {
            return number(digits).map(Self::Batch);
        }
        if let Some(digits) = text.strip_prefix("resp_") {
            return number(digits).map(Self::Response);
        }
        if let Some(digits) = text.strip_prefix("run_") {
            return number(digits).map(Self::Run);
        }
        let rest = text.strip_prefix("file-")?;
        for (name, are_failures) in [("output-", false), ("errors-", true)] {
            if let Some(digits) = rest.strip_prefix(name) {
                let batch = number(digits)?;
                return Some(Self::Results {
                    batch,
                    are_failures,
                });
            }
        }
        number(rest).map(Self::File)
    }

    /// The id of the file with the results of a batch.
    pub(crate) fn of_results(batch: ListId, are_failures: bool) -> String {
        let name = if are_failures { "errors" } else { "output" };
        format!("file-{name}-{:032x}", batch.0)
    }

    pub(crate) fn list(self) -> ListId {
        match self {
            Self::File(list) | Self::Batch(list) | Self::Response(list) | Self::Run(list) => list,
            Self::Results { batch, .. } => batch,
        }
    }

    /// The path below which a client finds it.
    pub(crate) fn path(self) -> &'static str {
        match self {
            Self::File(_) | Self::Results { .. } => "files",
            Self::Batch(_) => "batches",
            Self::Response(_) => "responses",
            Self::Run(_) => "runs",
        }
    }
}

impl fmt::Display for PublicId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let prefix = match *self {
            Self::File(_) => "file-",
            Self::Batch(_) => "batch_",
            Self::Response(_) => "resp_",
            Self::Run(_) => "run_",
            Self::Results {
                batch,
                are_failures,
            } => return f.write_str(&Self::of_results(batch, are_failures)),
        };
        write!(f, "{prefix}{:032x}", self.list().0)
    }
}
