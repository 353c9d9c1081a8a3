//! Tests of settings, agent files and HTTP.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod agents;
mod anything;
mod file_edit;
mod http;
mod ignored;
mod key_settings;
mod listen_host;
mod mistakes;
mod providers;
mod reference;
mod saved_text;
mod settings;
