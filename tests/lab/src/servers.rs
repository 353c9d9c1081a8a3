//! Stand-ins for model servers. What is learned about a real server goes into one of them, so that all tests get it.
//!
//! | A test needs | It takes |
//! | --- | --- |
//! | a response that it chooses | [`scripted`] |
//! | the same, with the lists and the errors of Ollama, vLLM, OpenAI or another vendor | [`vendors`] |
//! | each error that real servers are known to send | [`known_errors`] |
//! | a response that breaks off, hangs or is no valid HTTP | [`raw`] |
//! | a stream in any API that is cut at a chosen place, and a server that continues it | [`known_text`] |
//! | slots, answers that take time, models that load, and stalls | [`engine`] |
//! | Ollama's API that pulls, pushes and deletes models | [`Ollama`](crate::Ollama) |
//!
//! Scripts use `tests/lab/model_server.py`, which also runs in containers that have only Python.

pub mod engine;
pub mod known_errors;
pub mod known_text;
pub mod raw;
pub mod scripted;
pub mod shared_context;
pub mod vendors;
