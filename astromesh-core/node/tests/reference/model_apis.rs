//! Writes the tables of `docs/reference/model-apis.md` from the table of model APIs.

use super::page::{table, with_part};
use astromesh_core::model_api::ModelApi;
use astromesh_core::model_api::row::{Completion, ServerType, Tokens, Work};

pub(super) fn with_tables(page: &str) -> String {
    let page = with_part(page, "APIs", &all());
    with_part(&page, "APIs for text", &for_text())
}

fn yes_or_no(is_so: bool) -> String {
    if is_so { "yes" } else { "no" }.to_owned()
}

fn all() -> String {
    let rows = ModelApi::ALL.into_iter().map(|api| {
        let row = api.row();
        let paths = [&row.path].into_iter().chain(row.other_paths);
        let paths: Vec<_> = paths.map(|path| format!("`{path}`")).collect();
        let providers = row.offered_by.iter().map(|server| match server {
            ServerType::OpenAi => "OpenAI",
            ServerType::Compatible => "compatible",
            ServerType::Anthropic => "Anthropic",
            ServerType::Ollama => "Ollama",
        });
        let slot = match row.work {
            Work::Lookup | Work::Scores => "no",
            Work::Vectors => "for many texts",
            Work::Generation => "yes",
        };
        vec![
            format!("`{}`", api.name()),
            paths.join(", "),
            providers.collect::<Vec<_>>().join(", "),
            slot.to_owned(),
            yes_or_no(row.tokens != Tokens::None),
        ]
    });
    table(
        &[
            "name in `apis`",
            "paths",
            "providers by default",
            "takes a slot",
            "counts tokens",
        ],
        rows,
    )
}

fn for_text() -> String {
    let rows = ModelApi::ALL.into_iter().filter_map(|api| {
        let text = api.text()?;
        let (stream, whole) = match text.completion {
            Completion::FinishReason => (
                "`[DONE]`, or a `finish_reason` for each choice",
                "JSON; from Ollama, a `finish_reason` that is not null",
            ),
            Completion::ResponseEvent => ("`response.completed` or `response.incomplete`", "JSON"),
            Completion::StopReason => ("a `stop_reason`, and `message_stop`", "a `stop_reason`"),
            Completion::DoneFlag => ("`\"done\": true`", "JSON without `\"done\": false`"),
            Completion::StopFlag => (
                "a last event for each prompt",
                "JSON without `\"stop\": false`",
            ),
        };
        Some(vec![
            format!("`{}`", api.name()),
            stream.to_owned(),
            whole.to_owned(),
            yes_or_no(api.row().keep_alive),
            yes_or_no(text.cache_aware),
            yes_or_no(text.failover),
        ])
    });
    table(
        &[
            "API",
            "a complete stream has",
            "a complete whole answer has",
            "keep-alive",
            "cache-aware routing",
            "mid-stream failover",
        ],
        rows,
    )
}
