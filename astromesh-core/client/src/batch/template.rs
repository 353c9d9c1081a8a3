//! The prompt for each row of a table, with the names of columns in braces.
//!
//! Prompts often show JSON or code, so braces around anything but a name stay as they are. `{{` and `}}` give one brace.

use std::borrow::Cow;

/// A prompt with the names of columns in braces.
#[derive(Debug)]
pub struct Template(Vec<Part>);

#[derive(Debug, PartialEq, Eq)]
enum Part {
    Text(String),
    /// What stands in a pair of braces. If it is no [word](is_word) and no column has this name, it is text.
    Braced(String),
}

/// Whether a text can only be meant as the name of a column, such as `name` or `unit price`.
pub(super) fn is_word(text: &str) -> bool {
    let is_allowed = |letter: char| letter.is_alphanumeric() || matches!(letter, '_' | '-' | ' ');
    text.chars().all(is_allowed) && text.chars().any(char::is_alphanumeric)
}

impl Template {
    /// Reads a prompt such as `Translate {name}`.
    ///
    /// # Errors
    /// If it names no column.
    pub fn read(prompt: &str) -> Result<Self, String> {
        let (mut parts, mut text, mut rest) = (Vec::new(), String::new(), prompt);
        // For each open brace of the text, whether it is doubled. The `}}` that ends nested JSON closes two single ones.
        let mut open = Vec::new();
        while let Some(place) = rest.find(['{', '}']) {
            text += &rest[..place];
            rest = &rest[place..];
            let length = if rest.starts_with("{{") {
                open.push(true);
                2
            } else if rest.starts_with('}') {
                let may_be_doubled = open.pop().unwrap_or(true);
                1 + usize::from(may_be_doubled && rest.starts_with("}}"))
            } else if let Some(name) = braced(rest) {
                parts.push(Part::Text(std::mem::take(&mut text)));
                parts.push(Part::Braced(name.to_owned()));
                rest = &rest[name.len() + 2..];
                continue;
            } else {
                open.push(false);
                1
            };
            text += &rest[..1];
            rest = &rest[length..];
        }
        if open.last() == Some(&false) && text.ends_with('{') && is_word(rest) {
            return Err(format!("{{{rest} has no closing brace"));
        }
        if parts.is_empty() {
            let why = "expected the name of a column in braces, as in 'Translate {name}'";
            return Err(why.to_owned());
        }
        parts.push(Part::Text(text + rest));
        Ok(Self(parts))
    }

    /// All that may be the name of a column.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|part| match part {
            Part::Braced(name) => Some(name.as_str()),
            Part::Text(_) => None,
        })
    }

    /// The prompt for a row. `cells` has an item for each of the [names](Self::names): `None` if it is no column.
    pub(super) fn fill<'a>(&'a self, mut cells: impl Iterator<Item = Option<&'a str>>) -> String {
        let parts = self.0.iter().map(|part| match part {
            Part::Text(text) => Cow::from(text),
            Part::Braced(name) => match cells.next().flatten() {
                Some(cell) => cell.into(),
                None => format!("{{{name}}}").into(),
            },
        });
        parts.collect()
    }
}

/// The text between the opening brace at the beginning and its closing one, if it has no other braces and is not blank.
fn braced(text: &str) -> Option<&str> {
    let text = text.strip_prefix('{')?;
    let (name, after) = text.split_at(text.find(['{', '}'])?);
    (after.starts_with('}') && !name.trim().is_empty()).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn braces_around_anything_but_a_word_stay() {
        for (prompt, expected) in [
            (r#"As {"de": "…"}: {n}"#, r#"As {"de": "…"}: X"#),
            (r#"As {{"de": "…"}}: {n}"#, r#"As {"de": "…"}: X"#),
            (r#"{"a": {"b": {n}}}"#, r#"{"a": {"b": X}}"#),
            (r#"{"a": {"b": {}}} {n}"#, r#"{"a": {"b": {}}} X"#),
            (r#"{{"a": {{"b": 1}}}} {n}"#, r#"{"a": {"b": 1}} X"#),
            ("{{n}} {{{n}}} } }} {", "{n} {X} } } {"),
        ] {
            let template = Template::read(prompt).expect(prompt);
            let cells = template.names().map(|name| is_word(name).then_some("X"));
            assert_eq!(template.fill(cells), expected);
        }
    }
}
