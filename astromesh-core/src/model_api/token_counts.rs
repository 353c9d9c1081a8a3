//! The object `usage` in a response, under the names of all APIs.

use crate::api::Usage;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use std::borrow::Cow;
use std::fmt;

/// The tokens that a server reports for one request.
///
/// Servers use the names of Chat Completions, those of Responses and Messages, or Ollama's. Some write two pairs of names, and repeat
/// the numbers or fill the second pair with zeros.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TokenCounts {
    /// `prompt_tokens`, which includes the cached tokens.
    prompt: Option<u64>,
    /// `input_tokens`. Anthropic counts the next two beside it.
    input: Option<u64>,
    cache_creation: Option<u64>,
    cache_read: Option<u64>,
    /// The part of the prompt that the server had cached, under all names but Anthropic's.
    cached: Option<u64>,
    output: Option<u64>,
    /// The only count that rerankers report.
    total: Option<u64>,
    /// The uncached and the written tokens in the `timings` of llama.cpp, whose own API has no other report.
    timed_input: Option<u64>,
    timed_output: Option<u64>,
}

impl TokenCounts {
    /// Reads an object with token counts. Fields that are no counts are ignored, and other JSON has no counts.
    pub fn read(usage: &Value) -> Self {
        Self::deserialize(usage).unwrap_or_default()
    }

    /// The counts of an object that has only this field.
    pub fn of_field(name: &str, value: &Value) -> Self {
        let mut counts = Self::default();
        counts.add_field(name, value);
        counts
    }

    fn add_field(&mut self, name: &str, value: &Value) {
        let (count, value) = match name {
            "prompt_tokens" | "prompt_eval_count" => (&mut self.prompt, value),
            "input_tokens" => (&mut self.input, value),
            "cache_creation_input_tokens" => (&mut self.cache_creation, value),
            "cache_read_input_tokens" => (&mut self.cache_read, value),
            "prompt_tokens_details" | "input_tokens_details" => {
                (&mut self.cached, &value["cached_tokens"])
            }
            // The names of Ollama, of the `timings` of llama.cpp, and of DeepSeek.
            "prompt_eval_cached_count" | "cache_n" | "prompt_cache_hit_tokens" => {
                (&mut self.cached, value)
            }
            "completion_tokens" | "output_tokens" | "eval_count" => (&mut self.output, value),
            "total_tokens" => (&mut self.total, value),
            "prompt_n" => (&mut self.timed_input, value),
            "predicted_n" => (&mut self.timed_output, value),
            _ => return,
        };
        *count = number(value).max(*count);
    }

    /// Whether the server has reported nothing.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Adds a later report of the same stream. It replaces the counts that it has, but servers write 0 for those that they do not repeat.
    pub fn update(&mut self, later: Self) {
        let latest = |earlier: Option<u64>, later| match later {
            None | Some(0) => earlier.or(later),
            _ => later,
        };
        *self = Self {
            prompt: latest(self.prompt, later.prompt),
            input: latest(self.input, later.input),
            cache_creation: latest(self.cache_creation, later.cache_creation),
            cache_read: latest(self.cache_read, later.cache_read),
            cached: latest(self.cached, later.cached),
            output: latest(self.output, later.output),
            total: latest(self.total, later.total),
            timed_input: latest(self.timed_input, later.timed_input),
            timed_output: latest(self.timed_output, later.timed_output),
        };
    }

    /// Adds the `timings` of another prompt of the same request.
    pub fn add_timings(&mut self, other: Self) {
        let add = |sum: &mut Option<u64>, count: Option<u64>| {
            if let Some(count) = count {
                *sum = Some(sum.unwrap_or_default().saturating_add(count));
            }
        };
        add(&mut self.timed_input, other.timed_input);
        add(&mut self.timed_output, other.timed_output);
        add(&mut self.cached, other.cached);
    }

    /// All tokens of the prompt, with those in the server's cache.
    pub fn input(&self) -> Option<u64> {
        let parts = [self.input, self.cache_creation, self.cache_read];
        let sum = parts.into_iter().flatten().reduce(u64::saturating_add);
        let rest = || Some(self.total?.saturating_sub(self.output.unwrap_or_default()));
        let timed = || {
            Some(
                self.timed_input?
                    .saturating_add(self.cached.unwrap_or_default()),
            )
        };
        self.prompt.max(sum).or_else(rest).or_else(timed)
    }

    /// The tokens of the prompt that the server had in its cache. `None` if it does not report them.
    pub fn cached(&self) -> Option<u64> {
        Some(self.cached.max(self.cache_read)?.min(self.input()?))
    }

    /// All tokens of the answer.
    pub fn output(&self) -> Option<u64> {
        self.output.or(self.timed_output)
    }
}

/// Reads an object field by field. Each node on the way of an answer does that, so it builds no map.
impl<'de> Deserialize<'de> for TokenCounts {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(CountsVisitor)
    }
}

struct CountsVisitor;

/// The name of a field. It is copied only if it has escapes.
#[derive(Deserialize)]
#[serde(transparent)]
struct FieldName<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de> Visitor<'de> for CountsVisitor {
    type Value = TokenCounts;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with token counts")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<TokenCounts, A::Error> {
        let mut counts = TokenCounts::default();
        while let Some((FieldName(name), value)) = fields.next_entry::<_, Value>()? {
            counts.add_field(&name, &value);
        }
        Ok(counts)
    }
}

impl From<TokenCounts> for Usage {
    fn from(counts: TokenCounts) -> Self {
        let prompt_tokens = counts.input().unwrap_or_default();
        let completion_tokens = counts.output().unwrap_or_default();
        let sum = prompt_tokens.saturating_add(completion_tokens);
        Self {
            prompt_tokens,
            completion_tokens,
            total_tokens: counts.total.unwrap_or_default().max(sum),
        }
    }
}

/// A count. Some languages write every number with a fraction, as in `12.0`.
fn number(value: &Value) -> Option<u64> {
    let rounded = || Some(value.as_f64().filter(|number| *number >= 0.0)?.round() as u64);
    value.as_u64().or_else(rounded)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn counts(usage: &Value) -> (Option<u64>, Option<u64>) {
        let counts = TokenCounts::read(usage);
        (counts.input(), counts.output())
    }

    #[test]
    fn each_token_counts_once_under_any_names() {
        for usage in [
            json!({"prompt_tokens": 90, "completion_tokens": 5}),
            json!({"input_tokens": 90, "output_tokens": 5}),
            json!({"prompt_eval_count": 90, "eval_count": 5}),
            json!({"prompt_tokens": 90, "completion_tokens": 5, "input_tokens": 90, "output_tokens": 5}),
            json!({"prompt_tokens": 90, "completion_tokens": 5, "input_tokens": 0, "output_tokens": 0}),
            json!({"prompt_tokens": 0, "completion_tokens": null, "input_tokens": 90, "output_tokens": 5}),
            json!({"prompt_tokens": 90.0, "completion_tokens": 5.0, "total_tokens": -1, "input_tokens": {}}),
            json!({"total_tokens": 95, "completion_tokens": 5}),
            json!({"input_tokens": 4, "cache_creation_input_tokens": 6, "cache_read_input_tokens": 80, "output_tokens": 5}),
            json!({"prompt_tokens": 90, "cache_read_input_tokens": 80, "completion_tokens": 5}),
        ] {
            assert_eq!(counts(&usage), (Some(90), Some(5)), "{usage}");
        }
        for usage in [json!(null), json!(7), json!([1]), json!({"seconds": 3})] {
            assert!(TokenCounts::read(&usage).is_empty(), "{usage}");
        }
    }

    #[test]
    fn a_later_report_keeps_the_counts_that_it_does_not_repeat() {
        let first = json!({"input_tokens": 10, "cache_read_input_tokens": 80, "output_tokens": 1});
        for later in [
            json!({"output_tokens": 5}),
            json!({"input_tokens": 0, "output_tokens": 5}),
            json!({"input_tokens": 10, "output_tokens": 5}),
        ] {
            let mut counts = TokenCounts::read(&first);
            counts.update(TokenCounts::read(&later));
            let usage = Usage::from(counts);
            let found = [usage.prompt_tokens, usage.completion_tokens];
            assert_eq!((found, usage.total_tokens), ([90, 5], 95), "{later}");
        }
    }
}
