//! The events with which servers refuse a request or its answer after the status 200, and errors that only resemble them.
//!
//! The fields are those of LiteLLM 1.115 (`sse_error_payload`, `build_stream_error_items`, `responses_stream_errors.py`), of OpenAI's
//! SDK 3.77 (`ResponseError`, `ResponseErrorEvent`), and of public reports about LM Studio and Groq.

use super::events::write;
use astromesh_core::model_api::ModelApi::{self, Messages, Responses};
use serde_json::{Value, json};

/// One form of such an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// A guardrail of LiteLLM.
    Guardrail,
    /// The same with words that refusals of size have too.
    GuardrailScore,
    /// The same with the status 403.
    GuardrailForbids,
    /// LiteLLM forwards the 400 of its provider.
    Forwarded,
    /// OpenAI's moderation of a prompt.
    InvalidPrompt,
    /// OpenAI's moderation of an answer.
    Policy,
    OpenAiSize,
    LmStudioSize,
    /// LM Studio names no kind of error.
    LmStudioTemplate,
    OpenAiRateLimit,
    /// LiteLLM gives its 408 the type of an invalid request.
    LiteLlmTimeout,
    /// Older releases of vLLM give each exception the status 400.
    VllmException,
    /// Groq cannot parse the tool call that its model has generated.
    GroqToolCall,
}

impl Refusal {
    /// The forms that no other server may overrule.
    pub const OF_CONTENT: [Self; 6] = [
        Self::Guardrail,
        Self::GuardrailScore,
        Self::GuardrailForbids,
        Self::Forwarded,
        Self::InvalidPrompt,
        Self::Policy,
    ];
    /// The ones among them that name a guardrail or a policy. They are final even before any output.
    pub const BLOCKS: [Self; 4] = [
        Self::Guardrail,
        Self::GuardrailScore,
        Self::GuardrailForbids,
        Self::Policy,
    ];
    pub const OF_SIZE: [Self; 2] = [Self::OpenAiSize, Self::LmStudioSize];
    /// The forms that do not clearly blame the request.
    pub const UNCLEAR: [Self; 5] = [
        Self::LmStudioTemplate,
        Self::OpenAiRateLimit,
        Self::LiteLlmTimeout,
        Self::VllmException,
        Self::GroqToolCall,
    ];

    pub fn message(self) -> &'static str {
        match self {
            Self::Guardrail | Self::GuardrailForbids => "This tool is not allowed.",
            Self::GuardrailScore => "The risk of a leaked token exceeds the threshold.",
            Self::Forwarded | Self::InvalidPrompt | Self::Policy => "This text was flagged.",
            Self::OpenAiSize => "The input exceeds the context window.",
            Self::LmStudioSize => "Context size has been exceeded.",
            Self::LmStudioTemplate => "Error rendering prompt with jinja template",
            Self::OpenAiRateLimit => "Too many tokens in this minute.",
            Self::LiteLlmTimeout => "The provider did not answer.",
            Self::VllmException => "EngineCore encountered an issue.",
            Self::GroqToolCall => "Failed to call a function.",
        }
    }

    /// The event in a stream of this API, after `number` other ones.
    pub fn event(self, api: ModelApi, number: usize) -> String {
        const INVALID: &str = "invalid_request_error";
        let message = self.message();
        let error = |kind: &str, code: Value| {
            let error = json!({"message": message, "type": kind, "param": null, "code": code});
            match api {
                Messages => json!({"type": "error", "error": error}),
                Responses => json!({"type": "error", "sequence_number": number, "error": error}),
                _ => json!({ "error": error }),
            }
        };
        let guardrail = |kind: &str, status: &str| match api {
            Messages => error("guardrail_error", Value::Null),
            Responses => error("guardrail_error", status.into()),
            _ => {
                let mut event = error(kind, status.into());
                event["error"]["provider_specific_fields"] = json!({"guardrail_name": "rules"});
                event
            }
        };
        let with_code = |code: &str| {
            if api != Responses {
                return error(INVALID, code.into());
            }
            let response = json!({"id": "cut", "status": "failed", "error": {"code": code, "message": message}});
            json!({"type": "response.failed", "sequence_number": number, "response": response})
        };
        let event = match self {
            Self::Guardrail | Self::GuardrailScore => guardrail(INVALID, "400"),
            Self::GuardrailForbids => guardrail("permission_error", "403"),
            Self::Forwarded if api == Responses => with_code(INVALID),
            Self::Forwarded => error(INVALID, "400".into()),
            Self::InvalidPrompt if api == Responses => {
                json!({"type": "error", "sequence_number": number, "code": "invalid_prompt", "message": message})
            }
            Self::InvalidPrompt => with_code("invalid_prompt"),
            Self::Policy => with_code("misalignment_policy_violation"),
            Self::OpenAiSize => with_code("context_length_exceeded"),
            Self::OpenAiRateLimit => with_code("rate_limit_exceeded"),
            Self::LiteLlmTimeout => error(INVALID, "408".into()),
            Self::VllmException => error("BadRequestError", 400.into()),
            Self::GroqToolCall => {
                let mut event = error(INVALID, "tool_use_failed".into());
                event["error"]["failed_generation"] = "<function=".into();
                event
            }
            Self::LmStudioSize | Self::LmStudioTemplate => {
                let event = json!({"error": {"message": message}, "message": message});
                return format!("event: error\n{}", write(api, &event));
            }
        };
        write(api, &event)
    }
}
