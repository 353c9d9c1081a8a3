//! Names of models, as Ollama reads them: `HOST/NAMESPACE/MODEL:TAG`, where only the model is required. (ollama/ollama,
//! `types/model/name.go`, `ParseNameBare` and `isValidPart`)

use astromesh_core::api::check_name_length;
use astromesh_core::text::excerpt;

/// The longest part of a name but the host.
const MAX_PART: usize = 80;

const MAX_HOST: usize = 350;

/// Checks the name of a model, and returns whether it names the host from which the model comes.
///
/// # Errors
/// Says what is wrong.
pub(crate) fn check(name: &str) -> Result<bool, String> {
    check_name_length("model", name)?;
    let place = name.split_once("://").map_or(name, |(_, place)| place);
    let (path, tag) = match place.rsplit_once(':') {
        Some((path, tag)) if !tag.contains('/') => (path, tag),
        _ => (place, "latest"),
    };
    let parts: Vec<&str> = path.split('/').collect();
    let (host, rest) = match parts.as_slice() {
        [host, rest @ ..] if rest.len() == 2 => (Some(*host), rest),
        rest => (None, rest),
    };
    let is_valid = rest.len() <= 2
        && host.is_none_or(|host| is_part(host, MAX_HOST, "-_.:"))
        && rest
            .iter()
            .chain([&tag])
            .all(|part| is_part(part, MAX_PART, "-_."));
    match is_valid {
        true => Ok(host.is_some()),
        false => Err(format!(
            "{:?} is no name of a model, such as qwen3:8b",
            excerpt(name)
        )),
    }
}

fn is_part(part: &str, longest: usize, further: &str) -> bool {
    let is_letter = |c: char| c.is_ascii_alphanumeric() || c == '_';
    part.starts_with(is_letter)
        && part.len() <= longest
        && part.chars().all(|c| is_letter(c) || further.contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_models_reach_a_server() {
        for (name, has_host) in [
            ("qwen3", Some(false)),
            ("qwen3:8b", Some(false)),
            ("ana/Fox.2:latest", Some(false)),
            ("hf.co/ana/fox:Q4_K_M", Some(true)),
            ("http://127.0.0.1:5000/library/fox", Some(true)),
            ("10.0.0.1:80/library/fox:7b", Some(true)),
            ("", None),
            ("a:b:c", None),
            ("a b", None),
            ("../../etc", None),
            ("a/b/c/d", None),
            ("fox:", None),
            ("fox?x=1", None),
            (&"x".repeat(81), None),
        ] {
            assert_eq!(check(name).ok(), has_host, "{name:?}");
        }
    }
}
