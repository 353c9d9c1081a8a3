//! The table of model APIs. Routes, the reference and the tests of outcomes are derived from it, so an API that is only passed on needs
//! nothing but its [`Row`].

use super::row::ServerType::{Anthropic, Compatible, Ollama, OpenAi};
use super::row::{Completion, Dialect, Probe, Row, Stream, TextRow, Tokens, Work};
use hyper::Method;
use serde::Deserialize;

/// Makes the enum of the APIs from their names in settings and their rows.
macro_rules! model_apis {
    ($($(#[$about:meta])* $api:ident = $name:literal { $($field:ident: $value:expr,)* })*) => {
        /// An API for requests to models.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
        #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
        pub enum ModelApi {
            $($(#[$about])* #[serde(rename = $name)] $api,)*
        }

        impl ModelApi {
            /// All APIs.
            pub const ALL: [Self; [$($name),*].len()] = [$(Self::$api),*];

            /// Its name in settings and between nodes: `chat/completions`.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$api => $name,)*
                }
            }

            /// All that a node knows of it.
            pub const fn row(self) -> &'static Row {
                static ROWS: [Row; ModelApi::ALL.len()] = [$(Row { $($field: $value),* }),*];
                &ROWS[self as usize]
            }
        }
    };
}

const CHAT_PROBE: &str = r#"{"messages": [{"role": "user", "content": "Hi"}], "max_tokens": 1}"#;
/// This API allows no lower limit.
const RESPONSE_PROBE: &str = r#"{"input": "Hi", "max_output_tokens": 16, "store": false}"#;
const OLLAMA_CHAT_PROBE: &str =
    r#"{"messages": [{"role": "user", "content": "Hi"}], "options": {"num_predict": 1}}"#;
const LLAMA_PROBE: &str = r#"{"prompt": "Hi", "n_predict": 1}"#;

model_apis! {
    /// OpenAI's Chat Completions.
    ChatCompletions = "chat/completions" {
        method: Method::POST, path: "/v1/chat/completions", other_paths: &[], dialect: Dialect::OpenAi,
        offered_by: &[OpenAi, Compatible, Anthropic, Ollama], is_extension: false, for_other_servers: None,
        needs_model: true, operation: "chat", work: Work::Generation,
        stream: Stream::Events, keep_alive: true, tokens: Tokens::UsageOnRequest,
        text: Some(TextRow {
            completion: Completion::FinishReason, cache_aware: true, failover: true,
            stall_probe: Probe { path: "/v1/chat/completions", body: CHAT_PROBE },
        }),
    }

    /// OpenAI's Responses.
    Responses = "responses" {
        method: Method::POST, path: "/v1/responses", other_paths: &[], dialect: Dialect::OpenAi,
        offered_by: &[OpenAi, Compatible, Ollama], is_extension: false, for_other_servers: None,
        needs_model: true, operation: "chat", work: Work::Generation,
        stream: Stream::Responses, keep_alive: true, tokens: Tokens::Usage,
        text: Some(TextRow {
            completion: Completion::ResponseEvent, cache_aware: true, failover: true,
            stall_probe: Probe { path: "/v1/responses", body: RESPONSE_PROBE },
        }),
    }

    /// OpenAI's older Completions.
    Completions = "completions" {
        method: Method::POST, path: "/v1/completions", other_paths: &[], dialect: Dialect::OpenAi,
        offered_by: &[OpenAi, Compatible, Ollama], is_extension: false, for_other_servers: None,
        needs_model: true, operation: "text_completion", work: Work::Generation,
        stream: Stream::Events, keep_alive: true, tokens: Tokens::UsageOnRequest,
        text: Some(TextRow {
            completion: Completion::FinishReason, cache_aware: true, failover: true,
            stall_probe: Probe { path: "/v1/completions", body: r#"{"prompt": "Hi", "max_tokens": 1}"# },
        }),
    }

    /// OpenAI's Embeddings.
    Embeddings = "embeddings" {
        method: Method::POST, path: "/v1/embeddings", other_paths: &[], dialect: Dialect::OpenAi,
        offered_by: &[OpenAi, Compatible, Ollama], is_extension: false, for_other_servers: None,
        needs_model: true, operation: "embeddings", work: Work::Vectors,
        stream: Stream::None, keep_alive: false, tokens: Tokens::Usage,
        text: None,
    }

    /// Rerank, as vLLM, llama.cpp and Jina serve it.
    Rerank = "rerank" {
        method: Method::POST, path: "/v1/rerank", other_paths: &["/v2/rerank", "/rerank", "/v1/reranking", "/reranking"], dialect: Dialect::OpenAi,
        offered_by: &[Compatible], is_extension: false, for_other_servers: None,
        needs_model: false, operation: "rerank", work: Work::Scores,
        stream: Stream::None, keep_alive: false, tokens: Tokens::Usage,
        text: None,
    }

    /// OpenAI's speech from text.
    Speech = "audio/speech" {
        method: Method::POST, path: "/v1/audio/speech", other_paths: &[], dialect: Dialect::OpenAi,
        offered_by: &[OpenAi, Compatible, Ollama], is_extension: false, for_other_servers: None,
        needs_model: true, operation: "speech", work: Work::Generation,
        stream: Stream::Events, keep_alive: true, tokens: Tokens::Usage,
        text: None,
    }

    /// The voices of a server for speech, as Kokoro-FastAPI, vLLM and others list them.
    Voices = "audio/voices" {
        method: Method::GET, path: "/v1/audio/voices", other_paths: &[], dialect: Dialect::OpenAi,
        offered_by: &[Compatible], is_extension: false, for_other_servers: None,
        needs_model: false, operation: "speech", work: Work::Lookup,
        stream: Stream::None, keep_alive: false, tokens: Tokens::None,
        text: None,
    }

    /// The models of a server for speech, as Open WebUI asks for them.
    SpeechModels = "audio/models" {
        method: Method::GET, path: "/v1/audio/models", other_paths: &[], dialect: Dialect::OpenAi,
        offered_by: &[Compatible], is_extension: false, for_other_servers: None,
        needs_model: false, operation: "speech", work: Work::Lookup,
        stream: Stream::None, keep_alive: false, tokens: Tokens::None,
        text: None,
    }

    /// OpenAI's text from recordings.
    Transcriptions = "audio/transcriptions" {
        method: Method::POST, path: "/v1/audio/transcriptions", other_paths: &[], dialect: Dialect::OpenAi,
        offered_by: &[OpenAi, Compatible, Ollama], is_extension: false, for_other_servers: None,
        needs_model: true, operation: "transcription", work: Work::Generation,
        stream: Stream::Events, keep_alive: true, tokens: Tokens::Usage,
        text: None,
    }

    /// OpenAI's English text from recordings in other languages.
    Translations = "audio/translations" {
        method: Method::POST, path: "/v1/audio/translations", other_paths: &[], dialect: Dialect::OpenAi,
        offered_by: &[OpenAi, Compatible, Ollama], is_extension: false, for_other_servers: None,
        needs_model: true, operation: "transcription", work: Work::Generation,
        stream: Stream::Events, keep_alive: true, tokens: Tokens::Usage,
        text: None,
    }

    /// OpenAI's pictures from text.
    Images = "images/generations" {
        method: Method::POST, path: "/v1/images/generations", other_paths: &[], dialect: Dialect::OpenAi,
        offered_by: &[OpenAi, Compatible], is_extension: false, for_other_servers: None,
        needs_model: false, operation: "image", work: Work::Generation,
        stream: Stream::Events, keep_alive: true, tokens: Tokens::Usage,
        text: None,
    }

    /// OpenAI's changes of pictures.
    ImageEdits = "images/edits" {
        method: Method::POST, path: "/v1/images/edits", other_paths: &[], dialect: Dialect::OpenAi,
        offered_by: &[OpenAi, Compatible], is_extension: false, for_other_servers: None,
        needs_model: false, operation: "image", work: Work::Generation,
        stream: Stream::Events, keep_alive: true, tokens: Tokens::Usage,
        text: None,
    }

    /// OpenAI's variations of a picture.
    ImageVariations = "images/variations" {
        method: Method::POST, path: "/v1/images/variations", other_paths: &[], dialect: Dialect::OpenAi,
        offered_by: &[OpenAi, Compatible], is_extension: false, for_other_servers: None,
        needs_model: false, operation: "image", work: Work::Generation,
        stream: Stream::None, keep_alive: false, tokens: Tokens::Usage,
        text: None,
    }

    /// Anthropic's Messages.
    Messages = "messages" {
        method: Method::POST, path: "/v1/messages", other_paths: &[], dialect: Dialect::Anthropic,
        offered_by: &[Compatible, Anthropic, Ollama], is_extension: false, for_other_servers: None,
        needs_model: true, operation: "chat", work: Work::Generation,
        stream: Stream::Messages, keep_alive: true, tokens: Tokens::Usage,
        text: Some(TextRow {
            completion: Completion::StopReason, cache_aware: true, failover: true,
            stall_probe: Probe { path: "/v1/messages", body: CHAT_PROBE },
        }),
    }

    /// Anthropic's count of the tokens of a message.
    CountTokens = "messages/count_tokens" {
        method: Method::POST, path: "/v1/messages/count_tokens", other_paths: &[], dialect: Dialect::Anthropic,
        offered_by: &[Compatible, Anthropic], is_extension: false, for_other_servers: None,
        needs_model: true, operation: "count_tokens", work: Work::Lookup,
        stream: Stream::None, keep_alive: false, tokens: Tokens::None,
        text: None,
    }

    /// Ollama's own chat.
    OllamaChat = "api/chat" {
        method: Method::POST, path: "/api/chat", other_paths: &[], dialect: Dialect::Ollama,
        offered_by: &[Ollama], is_extension: false, for_other_servers: None,
        needs_model: true, operation: "chat", work: Work::Generation,
        stream: Stream::Lines, keep_alive: false, tokens: Tokens::EvalCounts,
        text: Some(TextRow {
            completion: Completion::DoneFlag, cache_aware: true, failover: true,
            stall_probe: Probe { path: "/api/chat", body: OLLAMA_CHAT_PROBE },
        }),
    }

    /// Ollama's completions.
    OllamaGenerate = "api/generate" {
        method: Method::POST, path: "/api/generate", other_paths: &[], dialect: Dialect::Ollama,
        offered_by: &[Ollama], is_extension: false, for_other_servers: None,
        needs_model: true, operation: "text_completion", work: Work::Generation,
        stream: Stream::Lines, keep_alive: false, tokens: Tokens::EvalCounts,
        text: Some(TextRow {
            completion: Completion::DoneFlag, cache_aware: true, failover: true,
            stall_probe: Probe { path: "/api/generate", body: r#"{"prompt": "Hi", "options": {"num_predict": 1}}"# },
        }),
    }

    /// Ollama's embeddings.
    OllamaEmbed = "api/embed" {
        method: Method::POST, path: "/api/embed", other_paths: &[], dialect: Dialect::Ollama,
        offered_by: &[Ollama], is_extension: false, for_other_servers: None,
        needs_model: true, operation: "embeddings", work: Work::Vectors,
        stream: Stream::None, keep_alive: false, tokens: Tokens::EvalCounts,
        text: None,
    }

    /// Its older embeddings.
    OllamaEmbeddings = "api/embeddings" {
        method: Method::POST, path: "/api/embeddings", other_paths: &[], dialect: Dialect::Ollama,
        offered_by: &[Ollama], is_extension: false, for_other_servers: None,
        needs_model: true, operation: "embeddings", work: Work::Vectors,
        stream: Stream::None, keep_alive: false, tokens: Tokens::None,
        text: None,
    }

    /// What Ollama knows of a model.
    OllamaShow = "api/show" {
        method: Method::POST, path: "/api/show", other_paths: &[], dialect: Dialect::Ollama,
        offered_by: &[Ollama], is_extension: false, for_other_servers: None,
        needs_model: true, operation: "show", work: Work::Lookup,
        stream: Stream::None, keep_alive: false, tokens: Tokens::None,
        text: None,
    }

    /// OpenAI's compaction of a long conversation.
    Compact = "responses/compact" {
        method: Method::POST, path: "/v1/responses/compact", other_paths: &[], dialect: Dialect::OpenAi,
        offered_by: &[OpenAi, Compatible, Ollama], is_extension: true, for_other_servers: None,
        needs_model: true, operation: "compact", work: Work::Generation,
        stream: Stream::None, keep_alive: false, tokens: Tokens::Usage,
        text: None,
    }

    /// llama.cpp's own completion.
    LlamaCompletion = "completion" {
        method: Method::POST, path: "/completion", other_paths: &[], dialect: Dialect::OpenAi,
        offered_by: &[Compatible], is_extension: true, for_other_servers: None,
        needs_model: true, operation: "text_completion", work: Work::Generation,
        stream: Stream::Events, keep_alive: true, tokens: Tokens::Timings,
        text: Some(TextRow {
            completion: Completion::StopFlag, cache_aware: false, failover: true,
            stall_probe: Probe { path: "/completion", body: LLAMA_PROBE },
        }),
    }

    /// The same at `/completions`.
    LlamaCompletions = "llama.cpp/completions" {
        method: Method::POST, path: "/completions", other_paths: &[], dialect: Dialect::OpenAi,
        offered_by: &[Compatible], is_extension: true, for_other_servers: Some("/v1/completions"),
        needs_model: true, operation: "text_completion", work: Work::Generation,
        stream: Stream::Events, keep_alive: true, tokens: Tokens::Timings,
        text: Some(TextRow {
            completion: Completion::StopFlag, cache_aware: false, failover: true,
            stall_probe: Probe { path: "/completions", body: LLAMA_PROBE },
        }),
    }

    /// llama.cpp's own embeddings, at `/embeddings`.
    LlamaEmbeddings = "llama.cpp/embeddings" {
        method: Method::POST, path: "/embeddings", other_paths: &[], dialect: Dialect::OpenAi,
        offered_by: &[Compatible], is_extension: true, for_other_servers: Some("/v1/embeddings"),
        needs_model: true, operation: "embeddings", work: Work::Vectors,
        stream: Stream::None, keep_alive: false, tokens: Tokens::None,
        text: None,
    }

    /// llama.cpp's completion between a prefix and a suffix.
    Infill = "infill" {
        method: Method::POST, path: "/infill", other_paths: &[], dialect: Dialect::OpenAi,
        offered_by: &[Compatible], is_extension: true, for_other_servers: None,
        needs_model: true, operation: "text_completion", work: Work::Generation,
        stream: Stream::Events, keep_alive: true, tokens: Tokens::Timings,
        text: Some(TextRow {
            completion: Completion::StopFlag, cache_aware: false, failover: true,
            stall_probe: Probe { path: "/completion", body: LLAMA_PROBE },
        }),
    }

    /// The tokens of a text, from llama.cpp or vLLM.
    Tokenize = "tokenize" {
        method: Method::POST, path: "/tokenize", other_paths: &[], dialect: Dialect::OpenAi,
        offered_by: &[Compatible], is_extension: true, for_other_servers: None,
        needs_model: true, operation: "tokenize", work: Work::Lookup,
        stream: Stream::None, keep_alive: false, tokens: Tokens::None,
        text: None,
    }

    /// The text of tokens.
    Detokenize = "detokenize" {
        method: Method::POST, path: "/detokenize", other_paths: &[], dialect: Dialect::OpenAi,
        offered_by: &[Compatible], is_extension: true, for_other_servers: None,
        needs_model: true, operation: "detokenize", work: Work::Lookup,
        stream: Stream::None, keep_alive: false, tokens: Tokens::None,
        text: None,
    }

    /// The prompt that llama.cpp makes of a chat.
    ApplyTemplate = "apply-template" {
        method: Method::POST, path: "/apply-template", other_paths: &[], dialect: Dialect::OpenAi,
        offered_by: &[Compatible], is_extension: true, for_other_servers: None,
        needs_model: true, operation: "apply_template", work: Work::Lookup,
        stream: Stream::None, keep_alive: false, tokens: Tokens::None,
        text: None,
    }

    /// The settings of llama.cpp.
    Props = "props" {
        method: Method::GET, path: "/props", other_paths: &[], dialect: Dialect::OpenAi,
        offered_by: &[Compatible], is_extension: true, for_other_servers: None,
        needs_model: true, operation: "show", work: Work::Lookup,
        stream: Stream::None, keep_alive: false, tokens: Tokens::None,
        text: None,
    }

    /// OpenAI's count of the tokens of a request for a response.
    InputTokens = "responses/input_tokens" {
        method: Method::POST, path: "/v1/responses/input_tokens", other_paths: &[], dialect: Dialect::OpenAi,
        offered_by: &[OpenAi, Compatible], is_extension: true, for_other_servers: None,
        needs_model: true, operation: "count_tokens", work: Work::Lookup,
        stream: Stream::None, keep_alive: false, tokens: Tokens::None,
        text: None,
    }

    /// llama.cpp's own embeddings at their older path, which no other server has.
    LlamaEmbedding = "embedding" {
        method: Method::POST, path: "/embedding", other_paths: &[], dialect: Dialect::OpenAi,
        offered_by: &[Compatible], is_extension: true, for_other_servers: None,
        needs_model: true, operation: "embeddings", work: Work::Vectors,
        stream: Stream::None, keep_alive: false, tokens: Tokens::None,
        text: None,
    }

    /// Typed questions to a decision model, as Ollama, llama.cpp, vLLM and SGLang serve them.
    SystemOne = "systemone" {
        method: Method::POST, path: "/v1/systemone", other_paths: &[], dialect: Dialect::OpenAi,
        offered_by: &[Compatible, Ollama], is_extension: true, for_other_servers: None,
        needs_model: true, operation: "decision", work: Work::Scores,
        stream: Stream::None, keep_alive: false, tokens: Tokens::Usage,
        text: None,
    }

    /// OpenAI's Decisions: typed questions to a decision model.
    Decisions = "decisions" {
        method: Method::POST, path: "/v1/decisions", other_paths: &[], dialect: Dialect::OpenAi,
        offered_by: &[OpenAi, Compatible], is_extension: true, for_other_servers: None,
        needs_model: true, operation: "decision", work: Work::Scores,
        stream: Stream::None, keep_alive: false, tokens: Tokens::Usage,
        text: None,
    }
}
