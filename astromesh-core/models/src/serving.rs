//! What clients and operators get of the models: answers, lists, and the servers of this machine.

mod discovery;
pub(crate) mod manage;
mod model_list;
mod ollama;
mod respond;
