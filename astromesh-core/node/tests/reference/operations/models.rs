//! The operations that follow the APIs of OpenAI, Anthropic and Ollama. They name only what a node adds.

use crate::reference::bodies::{ModelForm, ModelRequest};
use crate::reference::operation::{
    ANYTHING, Api, BYTES, EVENTS, ErrorFormat, Group, JSON, OBJECT, Operation, TEXT, operation,
};
use crate::reference::schemas::{SchemaOf, read, written};
use astromesh_core::api::{Deleted, Model, ModelList, PullProgress, PullRequest};
use astromesh_core::model_api::ModelApi;
use astromesh_core::model_api::batch_file::ENDPOINTS;
use astromesh_core::model_api::row::{Dialect, Stream};
use serde_json::json;

const OPENAI: Api = Api {
    name: "OpenAI",
    url: "https://platform.openai.com/docs/api-reference",
    errors: ErrorFormat::OpenAi,
};

const ANTHROPIC: Api = Api {
    name: "Anthropic",
    url: "https://docs.anthropic.com/en/api/messages",
    errors: ErrorFormat::Anthropic,
};

const OLLAMA: Api = Api {
    name: "Ollama",
    url: "https://docs.ollama.com/api",
    errors: ErrorFormat::Ollama,
};

/// Calls that OpenAI does not have, and that servers with its API have added.
const VLLM: Api = Api {
    name: "vLLM",
    url: "https://docs.vllm.ai",
    errors: ErrorFormat::OpenAi,
};

const LLAMA_CPP: Api = Api {
    name: "llama.cpp",
    url: "https://github.com/ggml-org/llama.cpp/tree/master/tools/server",
    errors: ErrorFormat::OpenAi,
};

const SPEECH_SERVERS: Api = Api {
    name: "Kokoro-FastAPI",
    url: "https://github.com/remsky/Kokoro-FastAPI",
    errors: ErrorFormat::OpenAi,
};

const FORM: &str = "multipart/form-data";
const LINES: &str = "application/x-ndjson";

type Answer = &'static [(&'static str, SchemaOf)];

const ANY: Answer = &[(JSON, ANYTHING)];
const WHOLE: Answer = &[(JSON, OBJECT)];
const WHOLE_OR_EVENTS: Answer = &[(JSON, OBJECT), (EVENTS, ANYTHING)];
const ANY_OR_EVENTS: Answer = &[(JSON, ANYTHING), (EVENTS, ANYTHING)];
const WHOLE_OR_LINES: Answer = &[(JSON, OBJECT), (LINES, ANYTHING)];
const TRANSCRIPT: Answer = &[(JSON, OBJECT), ("text/*", TEXT)];
const AUDIO: Answer = &[
    ("application/octet-stream", BYTES),
    ("audio/*", BYTES),
    (EVENTS, ANYTHING),
];

/// A request that goes to a model server.
fn forwarded(operation: Operation, api: Api, answer: Answer) -> Operation {
    operation
        .follows(api)
        .headers(
            &[
                "X-Request-Id",
                "X-Astromesh-Provider",
                "X-Astromesh-Explain",
                "X-Session-Affinity",
                "X-OpenWebUI-User-Name",
            ],
            &[
                "X-Request-Id",
                "X-Astromesh-Node",
                "X-Astromesh-Routed-To",
                "X-Astromesh-Inference-Node",
                "X-Astromesh-Provider",
                "X-Astromesh-Attempts",
                "X-Astromesh-Queue-Ms",
                "X-Astromesh-Overhead-Ms",
                "X-Astromesh-Explain",
            ],
        )
        .responds(200, "The response of the model server.", answer)
}

/// The operations of a model API, one for each of its paths.
fn of_api(api: ModelApi) -> Vec<Operation> {
    let (id, summary, origin) = description(api);
    let mut operations = vec![at_path(api, api.path(), id, summary, origin)];
    for path in api.row().other_paths {
        let (id, summary) = match *path {
            "/v2/rerank" => (
                "rerank_v2",
                "The same as `/v1/rerank`, for clients of Cohere",
            ),
            "/rerank" => (
                "rerank_unversioned",
                "The same as `/v1/rerank`, for clients of Infinity",
            ),
            "/v1/reranking" => (
                "reranking",
                "The same as `/v1/rerank`, for clients of llama.cpp",
            ),
            "/reranking" => ("reranking_unversioned", "The same without `/v1`"),
            _ => panic!("{path} needs a description"),
        };
        operations.push(at_path(api, path, id, summary, origin));
    }
    operations
}

#[rustfmt::skip]
fn description(api: ModelApi) -> (&'static str, &'static str, Api) {
    use ModelApi::*;
    match api {
        ChatCompletions => ("create_chat_completion", "Chat with a model, or with `agent/NAME`", OPENAI),
        Responses => ("create_response", "Create a response, also in the background", OPENAI),
        Completions => ("create_completion", "Complete a text", OPENAI),
        Embeddings => ("create_embeddings", "Create embeddings", OPENAI),
        Rerank => ("rerank", "Rank documents for a query", VLLM),
        Speech => ("create_speech", "Turn text into speech", OPENAI),
        Voices => ("list_voices", "List the voices of a speech server", SPEECH_SERVERS),
        SpeechModels => ("list_speech_models", "List the models of a speech server", SPEECH_SERVERS),
        Transcriptions => ("create_transcription", "Transcribe a recording", OPENAI),
        Translations => ("create_translation", "Translate a recording into English", OPENAI),
        Images => ("create_image", "Generate an image", OPENAI),
        ImageEdits => ("edit_image", "Edit an image", OPENAI),
        ImageVariations => ("create_image_variation", "Vary an image", OPENAI),
        Messages => ("create_message", "Chat with a model", ANTHROPIC),
        CountTokens => ("count_tokens", "Count the tokens of a request", ANTHROPIC),
        OllamaChat => ("ollama_chat", "Chat with a model", OLLAMA),
        OllamaGenerate => ("ollama_generate", "Complete a text", OLLAMA),
        OllamaEmbed => ("ollama_embed", "Create embeddings", OLLAMA),
        OllamaEmbeddings => ("ollama_embeddings", "Create an embedding, for older clients", OLLAMA),
        OllamaShow => ("ollama_show", "Describe a model", OLLAMA),
        Compact => ("compact_response", "Shorten a long conversation", OPENAI),
        LlamaCompletion => ("llama_completion", "Complete a text", LLAMA_CPP),
        LlamaCompletions => ("llama_completions", "The same for llama.cpp, and `/v1/completions` for other servers", LLAMA_CPP),
        LlamaEmbeddings => ("llama_embeddings", "The embeddings of llama.cpp, and `/v1/embeddings` for other servers", LLAMA_CPP),
        Infill => ("infill", "Complete a text between a prefix and a suffix", LLAMA_CPP),
        Tokenize => ("tokenize", "Turn a text into tokens", LLAMA_CPP),
        Detokenize => ("detokenize", "Turn tokens into a text", LLAMA_CPP),
        ApplyTemplate => ("apply_template", "Turn a chat into a prompt", LLAMA_CPP),
        Props => ("get_properties", "Get the settings of a server, without the folders of its files", LLAMA_CPP),
        InputTokens => ("count_input_tokens", "Count the tokens of a request for a response", OPENAI),
        LlamaEmbedding => ("llama_embedding", "Create embeddings in the format of llama.cpp", LLAMA_CPP),
        SystemOne => ("system_one", "Ask a decision model typed questions about a state", LLAMA_CPP),
        Decisions => ("create_decision", "Ask a decision model typed questions about an input", OPENAI),
    }
}

fn at_path(
    api: ModelApi,
    path: &str,
    id: &'static str,
    summary: &'static str,
    origin: Api,
) -> Operation {
    use ModelApi::*;
    let answer = match (api, api.row().stream) {
        (Speech, _) => AUDIO,
        (Transcriptions | Translations, _) => TRANSCRIPT,
        (LlamaCompletion | LlamaCompletions, _) => ANY_OR_EVENTS,
        (LlamaEmbeddings | LlamaEmbedding, _) => ANY,
        _ if api.only_reads() => ANY,
        (_, Stream::None) => WHOLE,
        (_, Stream::Lines) => WHOLE_OR_LINES,
        (_, Stream::Events | Stream::Responses | Stream::Messages) => WHOLE_OR_EVENTS,
    };
    let request = format!("{} {path}", api.row().method).leak();
    let operation = forwarded(operation(request, id, summary), origin, answer);
    let messages = json!([{"role": "user", "content": "hello"}]);
    match api {
        _ if api.only_reads() => operation.in_query("model", "Selects the server that has this model.", json!({"type": "string"})),
        Transcriptions | Translations | ImageEdits | ImageVariations => operation.takes_as(FORM, read::<ModelForm>),
        ChatCompletions => operation.takes::<ModelRequest>().example(json!({"model": "echo", "messages": messages})),
        Messages => operation.takes::<ModelRequest>().example(json!({"model": "echo", "max_tokens": 16, "messages": messages})),
        Responses => operation
            .takes::<ModelRequest>()
            .about("With `background`, the mesh stores the request, and any node returns the response later.")
            .see("guides/batches.md#background-requests")
            .example(json!({"model": "echo", "input": "hello"})),
        _ => operation.takes::<ModelRequest>(),
    }
}

/// The operations of the table of model APIs: those of Ollama's own API, or all others.
fn of_table(is_ollama: bool) -> Vec<Operation> {
    let apis = ModelApi::ALL.into_iter();
    apis.filter(|api| (api.row().dialect == Dialect::Ollama) == is_ollama)
        .flat_map(of_api)
        .collect()
}

fn listing(operation: Operation) -> Operation {
    operation
        .about("The response suits the clients of OpenAI and of Anthropic. With the header `anthropic-version`, errors have Anthropic's format.")
        .follows(OPENAI)
        .errors_as(ErrorFormat::OpenAiOrAnthropic)
}

pub(super) fn models() -> Group {
    let mut operations = vec![
        listing(operation(
            "GET /v1/models",
            "list_models",
            "List the models of all nodes",
        ))
        .returns::<ModelList>(
            "The models. A client that may run agents also gets these, as `agent/NAME`.",
        ),
        listing(operation(
            "GET /v1/models/{model}",
            "get_model",
            "Describe a model",
        ))
        .in_path(
            "model",
            "The name of the model. It may contain slashes.",
            "echo",
        )
        .returns::<Model>("The model."),
    ];
    operations.extend(of_table(false));
    Group {
        tag: "models",
        title: "Models",
        description: "The node forwards each request to a model server that has the model and speaks the API. It does not translate between APIs.",
        operations,
    }
}

/// A request that the node answers for the whole mesh.
fn of_mesh(operation: Operation) -> Operation {
    operation
        .follows(OLLAMA)
        .responds(200, "As from Ollama.", WHOLE)
}

fn managing(operation: Operation) -> Operation {
    operation
        .follows(OLLAMA)
        .see("guides/models.md#model-replicas")
}

fn of_blob(operation: Operation) -> Operation {
    operation
        .follows(OLLAMA)
        .in_path("digest", "The SHA-256 of the file.", "sha256:00")
}

pub(super) fn ollama() -> Group {
    let mut operations = of_table(true);
    operations.extend([
        of_mesh(operation(
            "GET /api/tags",
            "ollama_list",
            "List the models of all Ollama servers",
        )),
        of_mesh(operation(
            "GET /api/ps",
            "ollama_ps",
            "List the models that are in memory",
        )),
        of_mesh(operation(
            "GET /api/version",
            "ollama_version",
            "Get the version of Ollama",
        )),
        managing(operation(
            "POST /api/pull",
            "ollama_pull",
            "Download a model to one or more machines",
        ))
        .takes::<PullRequest>()
        .example(json!({"model": "qwen3:8b", "copies": 2}))
        .responds(
            200,
            "A `PullProgress` on each line, or only the last one.",
            &[(JSON, written::<PullProgress>), (LINES, ANYTHING)],
        ),
        managing(operation(
            "POST /api/copy",
            "ollama_copy",
            "Give a model another name on all machines that have it",
        ))
        .takes_as(JSON, OBJECT)
        .example(json!({"source": "qwen3:8b", "destination": "fast"}))
        .responds(200, "The model has both names.", &[]),
        managing(operation(
            "DELETE /api/delete",
            "ollama_delete",
            "Delete a model, and the replicas that the mesh has made",
        ))
        .takes_as(JSON, OBJECT)
        .example(json!({"model": "qwen3:8b"}))
        .responds(200, "The model is deleted.", &[]),
        operation(
            "POST /api/create",
            "ollama_create",
            "Create a model on the Ollama server of this node",
        )
        .follows(OLLAMA)
        .takes_as(JSON, OBJECT)
        .responds(200, "The response of the model server.", WHOLE_OR_LINES),
        of_blob(operation(
            "HEAD /api/blobs/{digest}",
            "ollama_check_blob",
            "Check whether that server has a file",
        ))
        .responds(200, "The server has the file.", &[]),
        of_blob(operation(
            "POST /api/blobs/{digest}",
            "ollama_push_blob",
            "Upload a file to that server",
        ))
        .takes_as("application/octet-stream", BYTES)
        .responds(200, "The server had the file already.", &[])
        .responds(201, "The server has stored the file.", &[]),
    ]);
    Group {
        tag: "ollama",
        title: "Ollama",
        description: "To the clients of Ollama, the mesh looks like one Ollama server.",
        operations,
    }
}

/// The node accepts fewer purposes than OpenAI.
const UPLOAD: SchemaOf = |_| {
    let properties = json!({
        "file": {"type": "string", "format": "binary"},
        "purpose": {"type": "string", "enum": ["batch"]},
        "expires_after[seconds]": {"type": "integer", "minimum": 0},
    });
    json!({"type": "object", "properties": properties, "required": ["file", "purpose"]})
};

/// The node has its own list of endpoints.
const NEW_BATCH: SchemaOf = |_| {
    let expiry =
        json!({"type": "object", "properties": {"seconds": {"type": "integer", "minimum": 0}}});
    let properties = json!({
        "input_file_id": {"type": "string"},
        "endpoint": {"type": "string", "enum": ENDPOINTS},
        "output_expires_after": expiry,
    });
    json!({"type": "object", "properties": properties, "required": ["input_file_id", "endpoint"]})
};

fn stored(operation: Operation) -> Operation {
    let operation = operation
        .follows(OPENAI)
        .responds(200, "As from OpenAI.", WHOLE);
    match operation.path.contains("{id}") {
        true => operation.in_path("id", "The id that the mesh has returned.", "unknown"),
        false => operation,
    }
}

fn paged(operation: Operation) -> Operation {
    stored(operation)
        .in_query(
            "limit",
            "The most items in the response.",
            json!({"type": "integer", "minimum": 0}),
        )
        .in_query(
            "after",
            "The id after which the page begins.",
            json!({"type": "string"}),
        )
        .in_query(
            "order",
            "`asc` lists the oldest item first.",
            json!({"type": "string", "enum": ["asc", "desc"]}),
        )
}

fn deleting(operation: Operation) -> Operation {
    stored(operation).returns::<Deleted>("It is deleted.")
}

pub(super) fn batches() -> Group {
    let operations = vec![
        stored(operation("POST /v1/files", "upload_file", "Upload the input file of a batch")).takes_as(FORM, UPLOAD),
        paged(operation("GET /v1/files", "list_files", "List the files of the client"))
            .in_query("purpose", "Lists only the files with this purpose.", json!({"type": "string"})),
        stored(operation("GET /v1/files/{id}", "get_file", "Describe a file")),
        stored(operation("GET /v1/files/{id}/content", "download_file", "Download a file"))
            .responds(200, "The content of the file.", &[("application/octet-stream", BYTES)]),
        deleting(operation("DELETE /v1/files/{id}", "delete_file", "Delete a file")),
        stored(operation("POST /v1/batches", "create_batch", "Start a batch"))
            .see("guides/batches.md#openais-batch-api")
            .takes_as(JSON, NEW_BATCH)
            .example(json!({"input_file_id": "file-1", "endpoint": "/v1/chat/completions", "completion_window": "24h"})),
        paged(operation("GET /v1/batches", "list_batches", "List the batches of the client")),
        stored(operation("GET /v1/batches/{id}", "get_batch", "Get the state of a batch")),
        stored(operation("POST /v1/batches/{id}/cancel", "cancel_batch", "Stop a batch")),
        deleting(operation("DELETE /v1/batches/{id}", "delete_batch", "Delete a batch and its result files"))
            .about("OpenAI does not have this call."),
        stored(operation("GET /v1/responses/{id}", "get_response", "Get a background response, or resume its stream"))
            .see("guides/batches.md#resume-a-stream")
            .in_query("stream", "Whether the response is a stream of events.", json!({"type": "boolean"}))
            .in_query("starting_after", "The sequence number of the last event that the client has.", json!({"type": "integer", "minimum": 0}))
            .responds(200, "As from OpenAI.", WHOLE_OR_EVENTS),
        stored(operation("POST /v1/responses/{id}/cancel", "cancel_response", "Stop a background response")),
        deleting(operation("DELETE /v1/responses/{id}", "delete_response", "Delete a background response")),
    ];
    Group {
        tag: "batches",
        title: "Batches and background responses",
        description: "The mesh stores and runs these itself, so any node answers for them. A client sees only its own.",
        operations,
    }
}
