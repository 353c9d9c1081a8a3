//! Ages, numbers and names as reports write and sort them.

use std::borrow::Cow;

/// Returns a time span in its largest unit, rounded down: `6s`, `12m`, `3h`, `2d`.
pub fn age(seconds: f64) -> String {
    // The cast never fails: negative numbers and NaN become 0.
    let seconds = seconds as u64;
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3_600 => format!("{}m", seconds / 60),
        3_600..86_400 => format!("{}h", seconds / 3_600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// Returns `1 node`, `2 nodes`.
pub fn count(number: u64, noun: &str) -> String {
    let ending = if number == 1 { "" } else { "s" };
    format!("{number} {noun}{ending}")
}

/// Returns `text` as one word of a shell command, in quotes if it needs them. Other nodes choose their names.
pub fn shell_word(text: &str) -> Cow<'_, str> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.,:/@%+=".contains(c);
    match !text.is_empty() && text.chars().all(is_plain) {
        true => text.into(),
        false => format!("'{}'", text.replace('\'', r"'\''")).into(),
    }
}

/// Returns the sort key of a name: `box2` comes before `box10`.
pub fn by_number(name: &str) -> Vec<(String, u64)> {
    let (mut parts, mut rest) = (Vec::new(), name);
    while !rest.is_empty() {
        let text = rest.find(|c: char| c.is_ascii_digit());
        let (text, after) = rest.split_at(text.unwrap_or(rest.len()));
        let end = after.find(|c: char| !c.is_ascii_digit());
        let (number, after) = after.split_at(end.unwrap_or(after.len()));
        let number = match number {
            "" => 0,
            digits => digits.parse().unwrap_or(u64::MAX),
        };
        parts.push((text.to_owned(), number));
        rest = after;
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_is_its_largest_unit() {
        for (seconds, expected) in [
            (0.0, "0s"),
            (6.9, "6s"),
            (59.999, "59s"),
            (60.0, "1m"),
            (725.0, "12m"),
            (3_599.0, "59m"),
            (3_600.0, "1h"),
            (86_399.0, "23h"),
            (86_400.0, "1d"),
            (190_000.0, "2d"),
            (-4.0, "0s"),
            (f64::NAN, "0s"),
            (1e300, "213503982334601d"),
        ] {
            assert_eq!(age(seconds), expected, "{seconds}");
        }
    }

    #[test]
    fn names_are_sorted_by_their_numbers() {
        let mut names = [
            "box10",
            "box2",
            "a",
            "box2-b",
            "box",
            "7",
            "box99999999999999999999",
        ];
        names.sort_by_cached_key(|name| by_number(name));
        let expected = [
            "7",
            "a",
            "box",
            "box2",
            "box2-b",
            "box10",
            "box99999999999999999999",
        ];
        assert_eq!(names, expected);
    }

    #[test]
    fn a_name_in_a_command_is_one_word() {
        for (name, word) in [
            ("worker-1", "worker-1"),
            ("http://[::1]:8000", "'http://[::1]:8000'"),
            ("my node", "'my node'"),
            ("it's; $(reboot)", r"'it'\''s; $(reboot)'"),
            ("", "''"),
        ] {
            assert_eq!(shell_word(name), word);
        }
    }

    #[test]
    fn one_of_a_thing_is_not_several() {
        assert_eq!(count(0, "node"), "0 nodes");
        assert_eq!(count(1, "node"), "1 node");
        assert_eq!(count(2, "node"), "2 nodes");
    }
}
