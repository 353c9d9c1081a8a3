//! The APIs of model servers. Each is one [row] of a table. The other modules know the formats of these APIs, and the programs that serve
//! them. [`chat_completions`], [`messages`], [`responses`] and [`ollama`] each write and recognise the events of one API.

pub mod answer_outcome;
pub mod answer_reader;
pub mod answer_status;
pub mod batch_file;
pub mod chat_completions;
pub mod error_reason;
pub mod generated_text;
mod markers;
pub mod messages;
pub mod model_servers;
pub mod ollama;
pub mod responses;
pub mod row;
pub mod server_error;
mod table;
pub mod token_counts;

pub use table::ModelApi;

use hyper::Method;
use row::{Completion, Dialect, TextRow, Work};

/// The beginning of an answer that broke off, as far as the client has it. In the extensions of a request it asks for the rest, and in those
/// of a response it says that this is the rest.
#[derive(Clone, Debug)]
pub struct SentText(pub String);

impl ModelApi {
    /// The API at `path`, which may be one of its other paths.
    pub fn at(path: &str) -> Option<Self> {
        let has_path = |api: &Self| api.path() == path || api.row().other_paths.contains(&path);
        Self::ALL.into_iter().find(has_path)
    }

    /// Its usual path.
    pub const fn path(self) -> &'static str {
        self.row().path
    }

    /// Whether it only reads, so that its requests have no body.
    pub fn only_reads(self) -> bool {
        self.row().method == Method::GET
    }

    /// The API that the same path means for servers other than llama.cpp.
    pub fn for_other_servers(self) -> Option<Self> {
        Self::at(self.row().for_other_servers?)
    }

    /// Whether it is Ollama's own API.
    pub fn is_ollama(self) -> bool {
        self.row().dialect == Dialect::Ollama
    }

    /// Whether the model answers. Some servers count tokens even if all their models hang.
    pub fn runs_model(self) -> bool {
        self.row().work != Work::Lookup
    }

    /// Whether the answer has vectors that stand for texts.
    pub fn makes_vectors(self) -> bool {
        self.row().work == Work::Vectors
    }

    /// The rest of its row, if it generates text.
    pub fn text(self) -> Option<&'static TextRow> {
        self.row().text.as_ref()
    }

    /// What completes its answers, if it generates text.
    pub fn completion(self) -> Option<Completion> {
        self.text().map(|text| text.completion)
    }

    /// Whether its requests follow the prompt caches of the servers.
    pub fn is_cache_aware(self) -> bool {
        self.text().is_some_and(|text| text.cache_aware)
    }
}
