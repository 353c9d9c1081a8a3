//! Reads a code as people type and copy it: with the dashes, quotes and marks that other programs add, or with the whole command.

/// The parts of a code.
pub(super) struct TypedText {
    /// The letters and digits, in upper case.
    pub(super) letters: String,
    /// What follows the `@`, without a scheme.
    pub(super) address: Option<String>,
}

impl TypedText {
    /// Separates the parts of `text`.
    pub(super) fn new(text: &str) -> Self {
        let is_separator = |c: char| c.is_whitespace() || c == '=';
        let words: Vec<&str> = text.split(is_separator).collect();
        let flag = words.iter().rposition(|word| is_join_flag(word));
        let code = words[flag.map_or(0, |flag| flag + 1)..].join(" ");
        let (letters, address) = match code.split_once('@') {
            Some((letters, address)) => (letters, Some(clean_address(address))),
            None => (code.as_str(), None),
        };
        let letters = letters.chars().filter(|c| c.is_alphanumeric());
        let letters = letters.map(|letter| match letter.to_ascii_uppercase() {
            'O' => '0',
            'I' | 'L' => '1',
            letter => letter,
        });
        Self {
            letters: letters.collect(),
            address,
        }
    }
}

/// Whether this is `--join`. Programs on phones make one long dash of two short ones.
pub fn is_join_flag(word: &str) -> bool {
    word.contains(is_dash) && word.trim_matches(|c: char| !c.is_alphanumeric()) == "join"
}

fn is_dash(c: char) -> bool {
    matches!(c, '-' | '\u{2010}'..='\u{2015}' | '\u{2212}')
}

/// Whether a character is only a hint for writing direction or line breaks.
fn is_invisible(c: char) -> bool {
    matches!(c, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}')
}

fn clean_address(text: &str) -> String {
    let visible = text.chars().filter(|c| !is_invisible(*c));
    let address: String = visible.map(|c| if is_dash(c) { '-' } else { c }).collect();
    // An address of IPv6 may begin or end with a colon or a bracket.
    let is_part = |c: char| c.is_alphanumeric() || matches!(c, ':' | '[' | ']');
    let address = address.trim_matches(|c| !is_part(c));
    let (_, address) = address.split_once("://").unwrap_or(("", address));
    address.to_owned()
}
