//! How a machine gets a mesh and its key with a code, and where it stores them.

pub mod invitation_code;
pub mod join_request;
pub mod open_codes;
pub(crate) mod own_folder;
pub mod own_mesh;
pub(crate) mod temporary_key;
