//! The bodies that many routes share: errors, and plain success.

use serde::{Deserialize, Serialize};

/// The body of every error response.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Trouble {
    /// The cause, and what to do about it.
    pub detail: String,
}

/// An error for clients of any API. Those of model APIs only show `error.message`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CommonError {
    /// The cause, and what to do about it.
    pub detail: String,
    /// The same for clients of OpenAI and Anthropic.
    pub error: ErrorMessage,
}

/// The part of an error that clients of OpenAI and Anthropic show.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ErrorMessage {
    /// The same text as `detail`.
    pub message: String,
}

/// The response to a call that has nothing to report but its success.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Done {
    /// `ok`
    pub status: String,
}

impl Default for Done {
    fn default() -> Self {
        let status = "ok".to_owned();
        Self { status }
    }
}

/// The response to the deletion of a background run, a background response, a batch or a file.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Deleted {
    /// Its id.
    pub id: String,
    /// `run`, `response`, `batch` or `file`.
    pub object: String,
    /// Always `true`.
    pub deleted: bool,
}
