//! Follows an answer of Anthropic's Messages, which is a list of blocks. The first block of the rest continues the open one if it is of the
//! same type. All others get the next indices.

use super::SentAnswer;
use serde_json::{Value, json};

impl SentAnswer {
    /// The event that stops the block of the earlier server, if `next` begins the rest with a block of another type, or ends a rest
    /// without any.
    pub(super) fn end_of_open_block(&mut self, next: &Value) -> Option<Value> {
        let is_boundary =
            next["type"] == "content_block_start" || next["delta"]["stop_reason"].is_string();
        let is_first = self.seam.as_ref()?.shift.is_none() && is_boundary;
        let is_other = |open: &mut Value| is_first && *open != next["content_block"]["type"];
        self.blocks.open.take_if(is_other)?;
        Some(json!({"type": "content_block_stop", "index": self.blocks.count - 1}))
    }

    /// Follows an event. Returns whether the client gets it.
    pub(super) fn follow_message(&mut self, event: &mut Value) -> bool {
        let kind = event["type"].as_str().unwrap_or_default().to_owned();
        if self.is_at_limit() && self.blocks.open.is_none() && kind.starts_with("content_block") {
            return false;
        }
        match kind.as_str() {
            "message_start" => return self.started.insert(0),
            "content_block_start" => {
                let block = &event["content_block"]["type"];
                let name = block.as_str().unwrap_or_default();
                self.has_signed_thoughts |=
                    name == "redacted_thinking" || event["content_block"]["signature"].is_string();
                self.has_call |= name.ends_with("tool_use");
                self.has_media |= !matches!(name, "text" | "thinking" | "redacted_thinking");
                if let Some(seam) = self.seam.as_mut().filter(|seam| seam.shift.is_none()) {
                    let continues = self.blocks.open.is_some();
                    seam.shift = Some(self.blocks.count - u64::from(continues));
                    if continues {
                        return false;
                    }
                }
                self.blocks.count += 1;
                self.blocks.open = Some(block.clone());
            }
            "content_block_delta" => {
                self.add(event.pointer_mut("/delta/text"));
                self.think(event.pointer_mut("/delta/thinking"));
            }
            "content_block_stop" => self.blocks.open = None,
            "message_delta" => {
                self.count(event.get_mut("usage"), "input_tokens", "output_tokens");
            }
            _ => {}
        }
        let shift = self.seam.as_ref().and_then(|seam| seam.shift);
        if let (Some(shift), Some(index)) = (shift, event["index"].as_u64()) {
            event["index"] = index.saturating_add(shift).into();
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::rest;
    use super::*;
    use astromesh_core::model_api::ModelApi;

    fn start(index: u64, kind: &str) -> Value {
        json!({"type": "content_block_start", "index": index, "content_block": {"type": kind}})
    }

    fn delta(index: u64, kind: &str, text: &str) -> Value {
        json!({"type": "content_block_delta", "index": index, "delta": {kind: text}})
    }

    fn stop(index: u64) -> Value {
        json!({"type": "content_block_stop", "index": index})
    }

    fn text(index: u64) -> Vec<Value> {
        let end = json!({"type": "message_stop"});
        vec![
            start(index, "text"),
            delta(index, "text", "One"),
            stop(index),
            end,
        ]
    }

    #[test]
    fn each_block_begins_once_and_stops_before_the_next_one() {
        let thinking = |text| vec![start(0, "thinking"), delta(0, "thinking", text)];
        let thought = |text| [thinking(text), vec![stop(0)]].concat();
        for (beginning, next, expected) in [
            (
                thinking("Hm"),
                [thought("So"), text(1)].concat(),
                [vec![delta(0, "thinking", "\n\nSo"), stop(0)], text(1)].concat(),
            ),
            (thinking("Hm"), text(0), [vec![stop(0)], text(1)].concat()),
            (thought("Hm"), text(0), text(1)),
        ] {
            assert_eq!(rest(ModelApi::Messages, &beginning, false, &next), expected);
        }
    }
}
