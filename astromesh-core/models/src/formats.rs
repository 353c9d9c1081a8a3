//! Requests to models, their answers and errors, and the names of models. Nothing here does I/O with a server.

pub(crate) mod answer;
pub(crate) mod api_format;
pub(crate) mod names;
pub(crate) mod request;
pub(crate) mod software;
