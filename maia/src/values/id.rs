//! Ids and names: text that is validated when it is created.

use crate::values::error::{Invalid, excerpt};
use std::fmt;
use std::sync::Arc;

/// Defines a text type that is cheap to clone. `$check` validates its content.
macro_rules! checked_text {
    ($(#[$doc:meta])* $name:ident, $check:path, $kind:literal) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(Arc<str>);

        impl $name {
            /// Validates `text`.
            ///
            /// # Errors
            /// If `text` is not valid. The error names this type as the field.
            pub fn new(text: &str) -> Result<Self, Invalid> {
                match $check(text) {
                    Ok(()) => Ok(Self(text.into())),
                    Err(reason) => Err(Invalid::new($kind, reason)),
                }
            }

            /// The text itself.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        text_traits! { $name, new }
    };
}

/// Implements `Display`, `Debug`, `AsRef<str>` and `FromStr` for such a type.
macro_rules! text_traits {
    ($name:ident, $parse:ident) => {
        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl std::fmt::Debug for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                std::fmt::Debug::fmt(self.as_str(), f)
            }
        }

        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                self.as_str()
            }
        }

        impl std::str::FromStr for $name {
            type Err = Invalid;

            fn from_str(text: &str) -> Result<Self, Invalid> {
                Self::$parse(text)
            }
        }
    };
}

pub(crate) use text_traits;

checked_text! {
    /// The unique id of a node: 1 to 64 characters of `[A-Za-z0-9._:-]`. Use a new id for each start, unless there is a
    /// reason to keep one. The member with the greatest id becomes the leader.
    NodeId, check_label, "node_id"
}

checked_text! {
    /// The name of a service or an agent: 1 to 64 characters of `[A-Za-z0-9._:-]`.
    Label, check_label, "label"
}

checked_text! {
    /// The name of a node, for people: 1 to 128 bytes without control characters. Not unique.
    Name, check_name, "name"
}

/// The names of the mesh that a node belongs to: `default`, unless it is given others.
///
/// Two nodes belong to the same mesh if their lists share a name. To rename a running mesh, first give each node the
/// old and the new name, and then only the new one. The order of the nodes does not matter.
/// ```
/// use maia::MeshNames;
///
/// let both: MeshNames = "default,prod".parse()?;
/// assert!(both.share_a_name(&MeshNames::default()) && both.share_a_name(&"prod".parse()?));
/// assert!(!MeshNames::default().share_a_name(&"prod".parse()?));
/// # Ok::<(), maia::Invalid>(())
/// ```
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MeshNames(Arc<[Label]>);

impl MeshNames {
    /// The maximum number of names. Each request between nodes contains the list.
    const MOST: usize = 8;

    /// Whether a node with these names and one with `others` belong to one mesh.
    pub fn share_a_name(&self, others: &Self) -> bool {
        self.0.iter().any(|name| others.0.contains(name))
    }
}

impl Default for MeshNames {
    fn default() -> Self {
        let name = Label::new("default").expect("a valid label");
        Self(Arc::new([name]))
    }
}

impl fmt::Display for MeshNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (place, name) in self.0.iter().enumerate() {
            let comma = if place == 0 { "" } else { "," };
            write!(f, "{comma}{name}")?;
        }
        Ok(())
    }
}

impl fmt::Debug for MeshNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{self}\"")
    }
}

/// Parses one to eight names that are separated by commas.
impl std::str::FromStr for MeshNames {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let invalid = |reason: String| Invalid::new("mesh name", reason);
        let names = text.split(',').map(|name| Label::new(name.trim()));
        let names: Vec<Label> = names
            .collect::<Result<_, _>>()
            .map_err(|error| invalid(error.reason().to_owned()))?;
        if names.len() > Self::MOST {
            let found = names.len();
            return Err(invalid(format!(
                "expected at most {} names, found {found}",
                Self::MOST
            )));
        }
        Ok(Self(names.into()))
    }
}

impl Label {
    /// The maximum length. Each character is one byte.
    pub(crate) const LONGEST: usize = 64;
}

/// Whether `text` has 1 to `longest` of the characters of a label.
pub(crate) fn is_label(text: &str, longest: usize) -> bool {
    let allowed = |c: char| c.is_ascii_alphanumeric() || "._:-".contains(c);
    (1..=longest).contains(&text.len()) && text.chars().all(allowed)
}

fn check_label(text: &str) -> Result<(), String> {
    const LONGEST: usize = Label::LONGEST;
    if is_label(text, LONGEST) {
        return Ok(());
    }
    Err(format!(
        "expected 1 to {LONGEST} characters of A-Z a-z 0-9 . _ : -, found {}",
        excerpt(text)
    ))
}

fn check_name(text: &str) -> Result<(), String> {
    const LONGEST: usize = 128;
    if (1..=LONGEST).contains(&text.len()) && !text.chars().any(char::is_control) {
        return Ok(());
    }
    Err(format!(
        "expected 1 to {LONGEST} bytes without control characters, found {}",
        excerpt(text)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_short_and_plain() {
        assert!(NodeId::new("e2240eb5-76ca-4cb3-a176-23748991934f").is_ok());
        for wrong in ["", "a b", "a/b", "ä", &"x".repeat(65)] {
            let error = NodeId::new(wrong).expect_err(wrong);
            assert_eq!(error.field(), "node_id");
        }
    }

    #[test]
    fn mesh_names_are_labels_with_commas_between_them() {
        let names = |text: &str| text.parse::<MeshNames>();
        assert_eq!(names(" a , b").expect("two names").to_string(), "a,b");
        for wrong in ["", "a,", "a b", "a,b,c,d,e,f,g,h,i"] {
            assert!(names(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_name_may_be_anything_that_prints() {
        assert!(Name::new("worker № 7").is_ok());
        assert!(Name::new("two\nlines").is_err());
        assert!(Name::new(&"x".repeat(129)).is_err());
    }
}
