//! YAML as plain values, for programs that edit a configuration. Only this package depends on the parser.

use serde_json::Value;

/// Reads a YAML document.
///
/// # Errors
/// Where and why the text is not valid.
pub fn parse(text: &str) -> Result<Value, String> {
    super::yaml_depth::check(text)?;
    serde_yaml::from_str(text).map_err(|error| error.to_string())
}

/// Writes a value as a YAML document.
///
/// # Errors
/// Why YAML cannot hold the value.
pub fn to_text(value: &Value) -> Result<String, String> {
    serde_yaml::to_string(value).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    #[test]
    fn deep_nesting_is_refused_as_in_any_configuration() {
        let text = "[".repeat(2_000);
        let expected = super::super::yaml_depth::check(&text).expect_err("it is too deep");
        assert_eq!(super::parse(&text), Err(expected));
    }
}
