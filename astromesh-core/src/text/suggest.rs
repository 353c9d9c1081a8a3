//! Suggestions for misspelled names.

/// Returns `text` in quotes, on one line, with at most 60 characters.
pub(crate) fn quote(text: &str) -> String {
    format!("{:?}", text.chars().take(60).collect::<String>())
}

/// Names the setting in `known` that `word` misspells, or else all of them.
pub(crate) fn suggestion(word: &str, known: &[&str]) -> String {
    match near_miss(word, known) {
        Some(name) => format!("did you mean {name:?}?"),
        None => format!("expected one of {}", known.join(", ")),
    }
}

/// Returns the name in `known` that is within two edits of `word`, or names the variable for it.
/// Settings that only share a part, such as `key_file` and `seeds_file`, mean different things.
pub(crate) fn near_miss<'a>(word: &str, known: &[&'a str]) -> Option<&'a str> {
    const MAX_EDITS: usize = 2;
    let name = nearest(word, known)?;
    let edits = strsim::damerau_levenshtein(&word.to_ascii_lowercase(), &name.to_ascii_lowercase());
    (edits <= MAX_EDITS || name.strip_suffix("_env") == Some(word)).then_some(name)
}

/// Names the most similar name in `known`, to be added to an error; nothing if none is similar.
pub fn did_you_mean(word: &str, known: &[&str]) -> String {
    let nearest = nearest(word, known);
    nearest.map_or_else(String::new, |name| format!("; did you mean {name:?}?"))
}

/// Returns the name in `known` that is most similar to `word`.
pub(crate) fn nearest<'a>(word: &str, known: &[&'a str]) -> Option<&'a str> {
    // Names that have nothing to do with each other, such as `port` and `host`, reach 0.5.
    const SIMILAR: f64 = 0.6;
    const MAX_WORD_BYTES: usize = 256;
    // A comparison needs memory for the product of both lengths.
    if word.len() > MAX_WORD_BYTES {
        return None;
    }
    let word = word.to_ascii_lowercase();
    let similarity =
        |name: &str| strsim::normalized_damerau_levenshtein(&word, &name.to_ascii_lowercase());
    let scored = known.iter().map(|name| (similarity(name), *name));
    scored
        .filter(|(score, _)| *score >= SIMILAR)
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelled_name_finds_the_right_one() {
        let known = ["gossip_interval", "gossip_fanout", "seeds"];
        assert_eq!(nearest("gosip_interval", &known), Some("gossip_interval"));
        assert_eq!(nearest("SEED", &known), Some("seeds"));
        assert_eq!(nearest("zebra", &known), None);
    }

    #[test]
    fn a_long_text_is_not_compared() {
        let text = "a".repeat(257);
        assert_eq!(nearest(&text, &[&text[1..]]), None);
    }
}
