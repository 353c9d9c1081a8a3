//! The text of an input file, in the encoding that it has or that the user names.

use astromesh_core::model_api::batch_file::{self, NOT_UTF8};
use encoding_rs::Encoding;

/// The text of a file, and how it was saved.
#[derive(Debug)]
pub struct FileText {
    pub(super) text: String,
    /// Whether the output needs a byte order mark. Excel reads UTF-8 only with one.
    pub(super) has_mark: bool,
}

impl FileText {
    /// Decodes a file. Without the name of an encoding, it must be UTF-8 or UTF-16.
    ///
    /// # Errors
    /// A message that follows the name of the file.
    pub fn decode(bytes: &[u8], encoding: Option<&str>) -> Result<Self, String> {
        let Some(name) = encoding else {
            let text = batch_file::decode(bytes).map_err(|mut why| {
                if why.ends_with(NOT_UTF8) {
                    why += ", or name its own, such as --encoding windows-1252";
                }
                why
            })?;
            let has_mark = Encoding::for_bom(bytes).is_some();
            return Ok(Self { text, has_mark });
        };
        batch_file::refuse_workbook(bytes)?;
        let encoding = Encoding::for_label(name.as_bytes());
        let encoding = encoding.ok_or_else(|| format!("--encoding: {name} is not known"))?;
        let (text, _, has_errors) = encoding.decode(bytes);
        if has_errors {
            return Err(format!("is not written in {name}"));
        }
        Ok(Self {
            text: batch_file::decode(text.as_bytes())?,
            has_mark: true,
        })
    }
}
