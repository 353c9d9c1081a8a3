//! The APIs of model servers: their paths and their names in settings. The modules below know the formats of these APIs, and the
//! programs that serve them.

pub mod answer_outcome;
pub mod answer_reader;
pub mod answer_status;
pub mod batch_file;
pub mod error_reason;
pub mod model_servers;
pub mod size_refusal;
pub mod token_counts;

use serde::Deserialize;

/// An API for requests to models.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum ModelApi {
    /// OpenAI's Chat Completions.
    #[serde(rename = "chat/completions")]
    ChatCompletions,
    /// OpenAI's Responses.
    Responses,
    /// OpenAI's older Completions.
    Completions,
    /// OpenAI's Embeddings.
    Embeddings,
    /// Rerank, as vLLM, llama.cpp and Jina serve it.
    Rerank,
    /// OpenAI's speech from text.
    #[serde(rename = "audio/speech")]
    Speech,
    /// The voices of a server for speech, as Kokoro-FastAPI, vLLM and others list them.
    #[serde(rename = "audio/voices")]
    Voices,
    /// The models of a server for speech, as Open WebUI asks for them.
    #[serde(rename = "audio/models")]
    SpeechModels,
    /// OpenAI's text from recordings.
    #[serde(rename = "audio/transcriptions")]
    Transcriptions,
    /// OpenAI's English text from recordings in other languages.
    #[serde(rename = "audio/translations")]
    Translations,
    /// OpenAI's pictures from text.
    #[serde(rename = "images/generations")]
    Images,
    /// OpenAI's changes of pictures.
    #[serde(rename = "images/edits")]
    ImageEdits,
    /// OpenAI's variations of a picture.
    #[serde(rename = "images/variations")]
    ImageVariations,
    /// Anthropic's Messages.
    Messages,
    /// Anthropic's count of the tokens of a message.
    #[serde(rename = "messages/count_tokens")]
    CountTokens,
    /// Ollama's own chat.
    #[serde(rename = "api/chat")]
    OllamaChat,
    /// Ollama's completions.
    #[serde(rename = "api/generate")]
    OllamaGenerate,
    /// Ollama's embeddings.
    #[serde(rename = "api/embed")]
    OllamaEmbed,
    /// Its older embeddings.
    #[serde(rename = "api/embeddings")]
    OllamaEmbeddings,
    /// What Ollama knows of a model.
    #[serde(rename = "api/show")]
    OllamaShow,
    /// OpenAI's compaction of a long conversation.
    #[serde(rename = "responses/compact")]
    Compact,
    /// llama.cpp's own completion.
    #[serde(rename = "completion")]
    LlamaCompletion,
    /// The same at `/completions`.
    #[serde(rename = "llama.cpp/completions")]
    LlamaCompletions,
    /// llama.cpp's own embeddings, at `/embeddings`.
    #[serde(rename = "llama.cpp/embeddings")]
    LlamaEmbeddings,
    /// llama.cpp's completion between a prefix and a suffix.
    Infill,
    /// The tokens of a text, from llama.cpp or vLLM.
    Tokenize,
    /// The text of tokens.
    Detokenize,
    /// The prompt that llama.cpp makes of a chat.
    #[serde(rename = "apply-template")]
    ApplyTemplate,
    /// The settings of llama.cpp.
    Props,
}

/// Parts of the messages by which model servers say that a request is too long, in lower case.
const TOO_LONG: [&str; 15] = [
    "context length",
    "context size",
    "context window",
    "context_length",
    "input length",
    "input token",
    "max length",
    "maximum context",
    "model length",
    "prompt length",
    "reduce the length",
    "token limit",
    "too large for model",
    "too long",
    "too many tokens",
];

/// Whether the message of an error says that the request is too long for the model.
pub fn is_too_long(message: &str) -> bool {
    let message = message.to_lowercase();
    // Such as `Invalid 'tools[3].function.description': string too long`.
    let is_about_tool = message.contains("tools[");
    !is_about_tool && TOO_LONG.iter().any(|part| message.contains(part))
}

/// The beginning of an answer that broke off, as far as the client has it. In the extensions of a request it asks for the rest, and in those
/// of a response it says that this is the rest.
#[derive(Clone, Debug)]
pub struct SentText(pub String);

impl ModelApi {
    /// All APIs.
    pub const ALL: [Self; 29] = [
        Self::ChatCompletions,
        Self::Responses,
        Self::Completions,
        Self::Embeddings,
        Self::Rerank,
        Self::Speech,
        Self::Voices,
        Self::SpeechModels,
        Self::Transcriptions,
        Self::Translations,
        Self::Images,
        Self::ImageEdits,
        Self::ImageVariations,
        Self::Messages,
        Self::CountTokens,
        Self::OllamaChat,
        Self::OllamaGenerate,
        Self::OllamaEmbed,
        Self::OllamaEmbeddings,
        Self::OllamaShow,
        Self::Compact,
        Self::LlamaCompletion,
        Self::LlamaCompletions,
        Self::LlamaEmbeddings,
        Self::Infill,
        Self::Tokenize,
        Self::Detokenize,
        Self::ApplyTemplate,
        Self::Props,
    ];

    /// Its path.
    pub const fn path(self) -> &'static str {
        match self {
            Self::ChatCompletions => "/v1/chat/completions",
            Self::Responses => "/v1/responses",
            Self::Completions => "/v1/completions",
            Self::Embeddings => "/v1/embeddings",
            Self::Rerank => "/v1/rerank",
            Self::Speech => "/v1/audio/speech",
            Self::Voices => "/v1/audio/voices",
            Self::SpeechModels => "/v1/audio/models",
            Self::Transcriptions => "/v1/audio/transcriptions",
            Self::Translations => "/v1/audio/translations",
            Self::Images => "/v1/images/generations",
            Self::ImageEdits => "/v1/images/edits",
            Self::ImageVariations => "/v1/images/variations",
            Self::Messages => "/v1/messages",
            Self::CountTokens => "/v1/messages/count_tokens",
            Self::OllamaChat => "/api/chat",
            Self::OllamaGenerate => "/api/generate",
            Self::OllamaEmbed => "/api/embed",
            Self::OllamaEmbeddings => "/api/embeddings",
            Self::OllamaShow => "/api/show",
            Self::Compact => "/v1/responses/compact",
            Self::LlamaCompletion => "/completion",
            Self::LlamaCompletions => "/completions",
            Self::LlamaEmbeddings => "/embeddings",
            Self::Infill => "/infill",
            Self::Tokenize => "/tokenize",
            Self::Detokenize => "/detokenize",
            Self::ApplyTemplate => "/apply-template",
            Self::Props => "/props",
        }
    }

    /// Whether it only reads, so that its requests are `GET`.
    pub const fn only_reads(self) -> bool {
        matches!(self, Self::Voices | Self::SpeechModels | Self::Props)
    }

    /// Whether only some servers of a type have it. Each of the others has its own way to say so.
    pub fn is_extension(self) -> bool {
        self == Self::Compact || !(self.path().starts_with("/v1/") || self.is_ollama())
    }

    /// For servers other than llama.cpp, the same path means this OpenAI API.
    pub const fn for_other_servers(self) -> Option<Self> {
        match self {
            Self::LlamaCompletions => Some(Self::Completions),
            Self::LlamaEmbeddings => Some(Self::Embeddings),
            _ => None,
        }
    }

    /// The path without `/v1/` or the first slash, which is its name in settings: `chat/completions`.
    pub fn name(self) -> &'static str {
        let path = self.path();
        match self {
            Self::LlamaCompletions => "llama.cpp/completions",
            Self::LlamaEmbeddings => "llama.cpp/embeddings",
            _ => path.strip_prefix("/v1/").unwrap_or(&path[1..]),
        }
    }

    /// Whether it is Ollama's own API.
    pub fn is_ollama(self) -> bool {
        self.path().starts_with("/api/")
    }

    /// Whether the answer has vectors that stand for texts.
    pub const fn makes_vectors(self) -> bool {
        matches!(
            self,
            Self::Embeddings | Self::OllamaEmbed | Self::OllamaEmbeddings | Self::LlamaEmbeddings
        )
    }

    /// The API at `path`.
    pub fn at(path: &str) -> Option<Self> {
        let path = Self::usual_path(path);
        Self::ALL.into_iter().find(|api| api.path() == path)
    }

    /// Returns the [path](Self::path) of an API for each other path that its clients use, and any other path as it is.
    pub fn usual_path(path: &str) -> &str {
        match path {
            // Clients of Infinity and text-embeddings-inference, and those of Cohere.
            "/rerank" | "/v2/rerank" => Self::Rerank.path(),
            path => path,
        }
    }

    /// Whether it is an API of Anthropic.
    pub const fn is_anthropic(self) -> bool {
        matches!(self, Self::Messages | Self::CountTokens)
    }
}
