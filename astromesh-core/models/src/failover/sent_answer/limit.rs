//! An answer that has used its whole token limit lacks only its last events. They have the tokens of the prompt, which only a server can
//! count, and servers reject a limit of 0. So the next server writes one surplus token, which the client does not get.

use super::SentAnswer;
use super::follow::has_value;
use astromesh_core::model_api::responses::is_end_of_response;
use serde_json::{Value, json};

/// Where each API has the reason of the end, and its word for the token limit.
const REASONS: [(&str, &str); 4] = [
    ("/choices/0/finish_reason", "length"),
    ("/delta/stop_reason", "max_tokens"),
    ("/done_reason", "length"),
    ("/stop_type", "limit"),
];

impl SentAnswer {
    /// Whether the client had all tokens of its limit at the last failover.
    pub(super) fn is_at_limit(&self) -> bool {
        self.seam
            .as_ref()
            .is_some_and(|seam| seam.surplus.is_some())
    }

    /// Removes the `text` of the surplus token. A server that sends more ignores the limit, so the client then gets both texts.
    pub(super) fn hold_surplus(&mut self, text: &mut String) {
        let Some(seam) = self.seam.as_mut().filter(|_| !text.is_empty()) else {
            return;
        };
        match seam.surplus.take() {
            Some(surplus) if surplus.is_empty() => seam.surplus = Some(std::mem::take(text)),
            Some(surplus) => {
                self.tokens += 1;
                text.insert_str(0, &surplus);
            }
            None => {}
        }
    }

    /// Gives the limit as the reason of the end, if the surplus token was no text: it may have ended the answer, or begun a tool call.
    pub(super) fn end_at_limit(&self, event: &mut Value) {
        if self.seam.as_ref().and_then(|seam| seam.surplus.as_deref()) != Some("") {
            return;
        }
        for (path, limit) in REASONS {
            if let Some(reason) = event.pointer_mut(path).filter(|it| has_value(it)) {
                *reason = limit.into();
            }
        }
        if is_end_of_response(event) && event["response"]["status"] == "completed" {
            event["type"] = "response.incomplete".into();
            event["response"]["status"] = "incomplete".into();
            event["response"]["incomplete_details"] = json!({"reason": "max_output_tokens"});
        }
    }
}
