//! Keys and secrets. They are in variables or in files of their own, never in `runtime.yaml`, and no error shows them.

use super::layers::Environment;
use crate::config::config_file::ConfigFile;
use crate::config::error::ConfigError;
use maia::Invalid;
use secrecy::SecretString;
use std::path::Path;

/// Reads the secret in `variable`, or in the file that `{variable}_FILE` names.
pub(super) fn secret(
    environment: &Environment,
    variable: &str,
) -> Result<Option<SecretString>, ConfigError> {
    let file_variable = format!("{variable}_FILE");
    match (environment.get(variable), environment.get(&file_variable)) {
        (None, None) => Ok(None),
        (Some(_), Some(_)) => {
            let reason = format!("{file_variable} is set too; unset one of them");
            Err(ConfigError::new(variable, reason))
        }
        (Some(value), None) => check(variable, value).map(Some),
        (None, Some(path)) => secret_in(environment, Path::new(path), &file_variable).map(Some),
    }
}

impl Environment {
    /// Reads the secret in `variable`, or in the file that `{variable}_FILE` names.
    ///
    /// # Errors
    /// Neither is set, both are, or the secret is not visible ASCII.
    pub fn secret(&self, variable: &str) -> Result<SecretString, ConfigError> {
        let not_set =
            || ConfigError::new(variable, format!("neither it nor {variable}_FILE is set"));
        secret(self, variable)?.ok_or_else(not_set)
    }
}

/// Reads the secret in the variable that the file names at `key`.
pub(super) fn named_secret(
    file: &ConfigFile,
    key: &str,
    variable: &str,
    environment: &Environment,
) -> Result<SecretString, ConfigError> {
    let variable = file.parse(key, variable, variable_name)?;
    let not_set = || {
        file.error(
            key,
            format!("neither {variable} nor {variable}_FILE is set"),
        )
    };
    secret(environment, &variable)?.ok_or_else(not_set)
}

/// Reads the secret in the file that the setting `place` names.
pub(super) fn secret_in(
    environment: &Environment,
    path: &Path,
    place: &str,
) -> Result<SecretString, ConfigError> {
    let text = environment
        .files
        .read(path)
        .map_err(|error| error.named_by(place))?;
    check(place, &text)
}

fn check(place: &str, text: &str) -> Result<SecretString, ConfigError> {
    let text = text.trim();
    if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        let reason = "expected a key of visible ASCII characters without spaces";
        return Err(ConfigError::new(place, reason));
    }
    Ok(SecretString::from(text))
}

/// People write the key itself here by mistake, so the error does not show the text.
pub(crate) fn variable_name(text: &str) -> Result<String, Invalid> {
    let allowed = |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b'_';
    if text.bytes().all(allowed) && text.starts_with(|first: char| !first.is_ascii_digit()) {
        return Ok(text.to_owned());
    }
    let reason = "expected the name of a variable, such as OPENAI_API_KEY, not the key itself";
    Err(Invalid::new("variable", reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_in_place_of_a_variable_is_not_shown() {
        for value in ["sk-secret", "sk_lower", "", "1KEY"] {
            let error = variable_name(value).expect_err(value);
            assert!(!error.reason().contains("sk"), "{error}");
        }
        assert!(variable_name("MY_KEY_2").is_ok());
    }
}
