//! Names of tools that all model servers and MCP clients accept: 1 to 64 of the characters `A-Z a-z 0-9 _ -`. One other name
//! makes many of them reject the whole request.

use astromesh_core::identity::session_id::hash;
use std::collections::BTreeMap;

const MAX_BYTES: usize = 64;

/// Returns a valid name for each of these different names, in the same order. Valid ones stay. In the others, `_` replaces each
/// character that is not allowed. If the result is too long, or stands for several names, it ends with a hash.
pub(crate) fn valid_names(names: &[&str]) -> Vec<String> {
    let plain_names: Vec<String> = names.iter().map(|name| plain(name)).collect();
    let mut uses = BTreeMap::new();
    for name in &plain_names {
        *uses.entry(name.as_str()).or_insert(0) += 1;
    }
    let valid = names.iter().zip(&plain_names).map(|(name, plain)| {
        let is_clear = uses[plain.as_str()] == 1 && name.chars().count() <= MAX_BYTES;
        match name == plain || is_clear {
            true => plain.clone(),
            false => with_hash(name),
        }
    });
    valid.collect()
}

/// Returns which of `names` a model or a client means by `called`: the name itself, or any valid name that it has or had. A
/// valid name can change when another tool appears, and old ones remain in the history of sessions.
pub(crate) fn find(names: &[&str], called: &str) -> Option<usize> {
    let position = |is_meant: &dyn Fn(&str) -> bool| names.iter().position(|name| is_meant(name));
    position(&|name| name == called)
        .or_else(|| position(&|name| with_hash(name) == called))
        .or_else(|| position(&|name| plain(name) == called))
}

/// Returns which of `names`, in the order of the request, a model server means in an error. Google and Anthropic name the place:
/// `tools[0].function_declarations[3].parameters` or `tools.3.custom.input_schema`. OpenAI names the function.
pub(crate) fn find_in_error(names: &[&str], error: &str) -> Option<usize> {
    let place = |list: &str| {
        let mut places = error.split(list).skip(1);
        places.find_map(|rest| {
            let digits = rest.strip_prefix(['[', '.'])?;
            let digits = digits.split(|c: char| !c.is_ascii_digit()).next()?;
            digits.parse().ok().filter(|place| *place < names.len())
        })
    };
    let mut words = error.split(|c| !is_allowed(c));
    place("function_declarations")
        .or_else(|| place("tools"))
        .or_else(|| words.find_map(|word| names.iter().position(|name| *name == word)))
}

/// The name with `_` for each character that is not allowed, and without what is too long. Several names can become the same.
fn plain(name: &str) -> String {
    let characters = name.chars().map(|c| if is_allowed(c) { c } else { '_' });
    characters.take(MAX_BYTES).collect()
}

fn is_allowed(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '_' | '-')
}

fn with_hash(name: &str) -> String {
    let end = format!("_{:08x}", hash(name, 0) >> 32);
    let mut text = plain(name);
    text.truncate(MAX_BYTES - end.len());
    text + &end
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_is_valid_and_leads_back() {
        let long = "tickets.".to_owned() + &"search_".repeat(12);
        let longer = long.clone() + "again";
        let names = [
            "helper", "sales.eu", "sales_us", "sales:us", "sales.us", "größe", &long, &longer,
        ];
        let valid = valid_names(&names);
        assert_eq!(valid[..3], ["helper", "sales_eu", "sales_us"]);
        for (index, name) in valid.iter().enumerate() {
            assert!(name.len() <= MAX_BYTES && plain(name) == *name, "{name}");
            for called in [name, &with_hash(names[index]), names[index]] {
                assert_eq!(find(&names, called), Some(index), "{called}");
            }
        }
        assert_eq!(find(&names, &long[..MAX_BYTES].replace('.', "_")), Some(6));
        assert_eq!(find(&names, "nobody"), None);
    }

    #[test]
    fn errors_of_model_servers_name_a_tool_or_its_place() {
        let names = ["type", "t_good", "t_bad", "t"];
        for (error, expected) in [
            (
                "Invalid schema for function 't_bad': 'type' is missing",
                Some(2),
            ),
            (
                "invalid JSON schema for tool t, tools[3].function.parameters: x",
                Some(3),
            ),
            (
                "tools.1.custom.input_schema: JSON schema is invalid",
                Some(1),
            ),
            (
                "Unknown name \"t\" at 'request.tools[0].function_declarations[2].parameters'",
                Some(2),
            ),
            ("too many tools: tools[400] is one of them", None),
            ("Unrecognized request argument supplied: seed", None),
        ] {
            assert_eq!(find_in_error(&names, error), expected, "{error}");
        }
    }
}
